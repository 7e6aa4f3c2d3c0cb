//! A new peer fetches the messages from before its start.

use std::time::Duration;

use rumormill::internals::proto::machine::commands::PeerCommand;

use super::deployment::{Deployment, Listing};

#[test]
fn a_newcomer_gets_each_earlier_message_once() {
    for number in 0..24 {
        // Fresh messages are compared later, from a whole second on.
        let mut net = Deployment::new(number, 3, Listing::Addresses, 8);
        net.run_for(Duration::from_millis(number / 3 * 125));
        for token in 0..10 {
            for peer in &net.peers {
                net.world.command(*peer, PeerCommand::Publish { token, payload: "early".into() });
            }
        }
        net.run_for(Duration::from_millis([5_000, 500, 100][number as usize % 3]));

        let newcomer = net.add_peer(&[]);
        net.run_for(Duration::from_secs(5));
        let peer = net.world.nodes[newcomer].peer().unwrap();
        assert!(peer.neighbours().len() >= 3, "number {number}");
        assert_eq!(
            (peer.counters().received, peer.counters().duplicates),
            (80, 0),
            "number {number}"
        );
    }
}
