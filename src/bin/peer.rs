//! The program `peer`.

mod allocator;

fn main() -> std::process::ExitCode {
    allocator::configure();
    rumormill::cli::peer_main()
}
