//! Runs the short examples, and checks that README shows one of them.

#[path = "../../examples/cache.rs"]
mod cache;
#[path = "../../examples/hello.rs"]
mod hello;
#[allow(dead_code, reason = "its `main` reads the arguments")]
#[path = "../../examples/job.rs"]
mod job;

use rumormill::{Network, Seed, SeedConfig, Setup, bind};

use crate::support::wait::until_async;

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

#[tokio::test]
async fn the_job_of_a_leader_runs() {
    let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let seed = listener.local_addr().unwrap().into();
    let _seed =
        Seed::start(listener, SeedConfig::new(seed, Network::new("rumormill", [seed]))).unwrap();
    (0..2).for_each(|_| drop(tokio::spawn(job::run(vec![seed.to_string()]))));
    let store = Setup::at("127.0.0.1:0").seeds([seed]).peer().await.unwrap().store();
    let runs = async || store.get_as::<u64>("runs").await.unwrap_or_default();
    until_async("three runs", runs, |runs| *runs >= Some(3)).await;
}
