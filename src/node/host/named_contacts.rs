//! Looks up the host names of a peer without seeds, for as long as it runs. No event reports a new
//! DNS record.

use std::time::Duration;

use crate::node::library::handle::{Handle, Stopped};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Backoff;
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::config::Membership;
use crate::proto::peer::PeerMachine;

/// Initial and maximum pause between two lookups. Peers that start together appear in DNS one by
/// one.
const LOOK_AGAIN: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };

/// Passes the addresses of each host name to the peer, until it has stopped.
pub(in crate::node) fn follow_names(peer: &Handle<PeerMachine>, membership: &Membership) {
    let Membership::Open(contacts) = membership else { return };
    for name in contacts.iter().filter(|contact| contact.is_of_name()) {
        tokio::spawn(follow(peer.clone(), *name));
    }
}

/// Looks up one name again and again, with growing pauses.
async fn follow(peer: Handle<PeerMachine>, name: Addr) -> Result<(), Stopped> {
    let mut round: u32 = 0;
    loop {
        // A failed lookup sends no command, so a name server that is down changes nothing.
        let found = peer.platform().transport.look_up(name).await;
        let addresses = found.ok().map(|sockets| sockets.into_iter().map(Addr::from).collect());
        let resolved = addresses.map(|addresses| PeerCommand::Resolved { name, addresses });
        peer.command(|_| resolved).await?;

        tokio::time::sleep(LOOK_AGAIN.after(round)).await;
        round = round.saturating_add(1);
    }
}
