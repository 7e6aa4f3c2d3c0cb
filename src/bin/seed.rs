//! The program `seed`.

mod allocator;

fn main() -> std::process::ExitCode {
    allocator::configure();
    rumormill::cli::seed_main()
}
