//! The build script. It passes the level of optimisation to the crate, which chooses a cipher by it
//! (`net/secure/primitives.rs`).

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    println!("cargo::rustc-check-cfg=cfg(fully_optimised)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "3") {
        println!("cargo::rustc-cfg=fully_optimised");
    }
}
