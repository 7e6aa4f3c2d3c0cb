//! Runs the greps of docs/classic.md on the log of a real network.

use std::process::Command;

use crate::harness::Network;
use crate::support::process::PEER;
use crate::support::wait::until;

const PAGE: &str = include_str!("../../../docs/classic.md");

/// One column of the table of steps.
fn column_of_the_steps(index: usize) -> impl Iterator<Item = &'static str> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("The steps")).unwrap();
    section.lines().filter_map(move |row| row.strip_prefix('|')?.split('|').nth(index))
}

/// The words in the log of each step.
fn words_of_the_steps() -> Vec<&'static str> {
    column_of_the_steps(2).flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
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
    let [death, .., degrees, exponent] = scripts()[..] else { panic!("{:?}", scripts()) };
    let histogram = output_of(&network, degrees);
    assert_eq!(histogram.split_whitespace().collect::<Vec<_>>(), ["4", "3"]);
    // That is 1 + 1 / ln(3 / 2.5).
    assert!(output_of(&network, exponent).starts_with("6.48"));

    network.kill(peers[3]);
    let words = words_of_the_steps();
    assert_eq!(words.len(), 19, "{words:?}");
    for words in words {
        network
            .wait_for(words, |log| log.lines().iter().find(|it| it.raw.contains(words)).map(drop));
        assert_ne!(output_of(&network, &format!("grep '{words}' outputfile.txt")), "");
    }
    let story = output_of(&network, death);
    assert!(story.contains("Dead Node:") && story.contains("dead-node committed"), "{story}");
}

#[test]
fn the_classic_page_shows_a_false_accusation_and_the_copies_of_messages() {
    let options = ["--log-level", "debug", "--http", "127.0.0.1:0", "--gossip-count", "1"];
    let (mut network, peers) = Network::with_peers(4, &options);
    network.wait_for_overlay(&peers);
    network.wait_for_messages(&peers, 4);
    let [_, accusation, copies, most_copies, ..] = scripts()[..] else { panic!("{:?}", scripts()) };
    assert!(output_of(&network, copies).contains("gossip forwarded id="));
    assert_eq!(output_of(&network, most_copies), "1\n");

    let accused = peers[3].to_string();
    for (accuser, event) in [(peers[0], "dead-node report waits"), (peers[1], "dead-node rejected")]
    {
        let http = network.http_of(accuser).to_string();
        until("the accuser to know the member", || {
            let output = network.sandbox.run(PEER, &["--attach", &http, "accuse", &accused]);
            (output.stdout == format!("accused peer={accused}\n").as_bytes()).then_some(())
        });
        network.wait_for(event, |log| log.about(peers[3], event).next().map(drop));
    }

    let story = output_of(&network, accusation);
    for words in ["accused on command", "report waits", "accept=false", "dead-node rejected"] {
        assert!(story.contains(words), "{words}: {story}");
    }
    assert!(!story.contains("committed"), "{story}");
}

#[test]
fn the_table_of_steps_names_files_and_functions_that_exist() {
    let mut functions = 0;
    for cell in column_of_the_steps(3) {
        // A function comes before its file.
        let mut function = None;
        for name in cell.split('`').skip(1).step_by(2) {
            if !name.contains('/') {
                function = Some(name);
                continue;
            }

            let path = format!("{}/src/proto/{name}", env!("CARGO_MANIFEST_DIR"));
            let code = std::fs::read_to_string(&path).expect(&path);
            if let Some(function) = function.take() {
                assert!(code.contains(&format!("fn {function}(")), "{function} in {name}");
                functions += 1;
            }
        }
    }
    assert!(functions >= 3, "{functions}");
}
