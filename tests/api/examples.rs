//! Runs the short examples with their own tests, and checks that README shows one of them.

#[path = "../../examples/cache.rs"]
mod cache;
#[path = "../../examples/hello.rs"]
mod hello;
#[path = "../../examples/inventory.rs"]
mod inventory;
#[allow(dead_code, reason = "its `main` reads the arguments")]
#[path = "../../examples/job.rs"]
mod job;

#[test]
fn the_program_of_readme_runs() {
    let program = include_str!("../../examples/hello.rs").replace("pub async", "async");
    assert!(include_str!("../../README.md").contains(program.split_once("\n\n").unwrap().1));
    hello::main().unwrap();
}

#[test]
fn the_sharded_cache_answers() {
    cache::main().unwrap();
}

#[test]
#[ignore = "deep suite"]
fn the_inventory_runs() {
    inventory::main().unwrap();
}
