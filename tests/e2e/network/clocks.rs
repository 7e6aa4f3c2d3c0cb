//! Real processes whose wall clocks differ: no message is lost, and both sides log the difference.

use std::fs;

use crate::harness::Network;
use crate::support::require::{faketime, require};

#[test]
fn processes_with_skewed_clocks_receive_all_messages_and_log_the_skew() {
    require!(Faketime);
    let mut network = Network::with_three_seeds();
    let options = ["--gossip-interval", "200ms", "--gossip-count", "3"];
    let mut peers = network.start_peers(2, &options);
    for clock in ["+10m", "-90m", "+20h"] {
        network.env = vec![
            ("LD_PRELOAD", faketime().to_owned()),
            ("FAKETIME", clock.to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        peers.push(network.start_peer(&options));
    }
    network.wait_for("all messages of all at all", |log| {
        let heard = |peer| log.messages_at(peer).len();
        peers.iter().all(|peer| heard(*peer) == 3 * peers.len()).then_some(())
    });
    for (peer, sign) in [(peers[2], '+'), (peers[3], '-'), (peers[4], '+')] {
        network.wait_for("a word on a clock", |log| {
            let told = |line: &&crate::harness::log::Line| line.value("offset").starts_with(sign);
            log.about(peer, "clock skew").find(told).map(drop)
        });
    }
    let suspected = network.log.events("suspected").count();
    assert_eq!(suspected, 0, "a clock is no reason to suspect anybody");
}

#[test]
fn a_peer_that_boots_in_1970_joins_once_its_clock_is_set() {
    require!(Faketime);
    let (mut network, peers) = Network::with_peers(2, &["--gossip-count", "0"]);
    let board = peers[1];
    network.kill(board);
    let clock = network.path("clock");
    fs::write(&clock, "@1970-01-01 00:00:09\n").unwrap();
    network.env = vec![
        ("LD_PRELOAD", faketime().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap().to_owned()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
    ];
    network.start_peer_on(board, &["--gossip-count", "0"]);
    let is_its_own = |line: &&crate::harness::log::Line| line.addr == board;
    network
        .wait_for("a refusal", |log| log.events("registration denied").find(is_its_own).map(drop));
    let before = network.log.events("registered").filter(is_its_own).count();
    // A time service corrects the clock.
    fs::write(&clock, "+0\n").unwrap();
    network.wait_for("the board as a member", |log| {
        let registered = log.events("registered").filter(is_its_own).count();
        (log.events("clock set").any(|line| line.addr == board) && registered >= before + 2)
            .then_some(())
    });
}
