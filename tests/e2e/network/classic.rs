//! Runs the greps of docs/classic.md on the log of a real network.

use std::process::Command;

use crate::harness::Network;

const PAGE: &str = include_str!("../../../docs/classic.md");

/// The words in the log of each step.
fn words_of_the_steps() -> Vec<&'static str> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("The steps")).unwrap();
    let cells = section.lines().filter_map(|row| row.strip_prefix('|')?.split('|').nth(2));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

/// The code blocks that read the log, or what was made from it.
fn scripts() -> Vec<&'static str> {
    let blocks = PAGE.split("```sh\n").filter_map(|rest| Some(rest.split_once("```")?.0));
    blocks.filter(|block| block.starts_with("grep") || block.starts_with("awk")).collect()
}

fn output_of(network: &Network, script: &str) -> String {
    let mut shell = Command::new("sh");
    let output = shell.args(["-ec", script]).current_dir(network.path("")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{script}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_greps_of_the_classic_page_find_each_step() {
    let options = ["--log-level", "debug", "--ping-interval", "200ms"];
    let (mut network, peers) = Network::with_peers(4, &options);
    network.wait_for_overlay(&peers);
    let [death, degrees, exponent] = scripts()[..] else { panic!("{:?}", scripts()) };
    let histogram = output_of(&network, degrees);
    assert_eq!(histogram.split_whitespace().collect::<Vec<_>>(), ["4", "3"]);
    // That is 1 + 1 / ln(3 / 2.5).
    assert!(output_of(&network, exponent).starts_with("6.48"));

    network.kill(peers[3]);
    let words = words_of_the_steps();
    assert_eq!(words.len(), 17, "{words:?}");
    for words in words {
        network
            .wait_for(words, |log| log.lines().iter().find(|it| it.raw.contains(words)).map(drop));
        assert_ne!(output_of(&network, &format!("grep '{words}' outputfile.txt")), "");
    }
    let story = output_of(&network, death);
    assert!(story.contains("Dead Node:") && story.contains("dead-node committed"), "{story}");
}
