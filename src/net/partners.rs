//! The machines with which a node has lately had a connection that was welcomed.
//!
//! A route to a listed address proves nothing, because a default route leads anywhere. A welcome
//! shows that the network is at that address. So `--advertise auto` follows the routes to these
//! [partners](Partners).

// Only the programs choose their address.
#![cfg_attr(not(feature = "programs"), allow(dead_code))]

use std::net::IpAddr;
use std::sync::Mutex;

use crate::proto::base::mutex::lock;
use crate::proto::message::Role;

/// Maximum number of machines that are remembered. It is more than the seeds or the neighbours of
/// a usual peer.
const MAX_PARTNERS: usize = 16;

/// The latest *partners* of one node: the machines with which it has had a connection that was
/// welcomed.
#[derive(Debug)]
pub(crate) struct Partners {
    /// Nodes with another role are left out.
    role: Role,
    /// The latest is last.
    ips: Mutex<Vec<IpAddr>>,
}

impl Partners {
    pub(crate) fn with_role(role: Role) -> Self {
        Self { role, ips: Mutex::default() }
    }

    /// Notes a connection in either direction. `ip` is its other end, and `role` that of the node
    /// there.
    pub(crate) fn add(&self, role: Role, ip: IpAddr) {
        if role != self.role {
            return;
        }

        let ip = ip.to_canonical();
        let mut ips = lock(&self.ips);
        ips.retain(|known| *known != ip);
        if ips.len() == MAX_PARTNERS {
            ips.remove(0);
        }
        ips.push(ip);
    }

    pub(crate) fn ips(&self) -> Vec<IpAddr> {
        lock(&self.ips).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_machines_with_the_role_are_kept_once_each() {
        let ip = |last: u8| IpAddr::from([10, 0, 0, last]);
        let partners = Partners::with_role(Role::Seed);
        (1..=17).for_each(|last| partners.add(Role::Seed, ip(last)));
        partners.add(Role::Peer, ip(99));
        partners.add(Role::Seed, "::ffff:10.0.0.17".parse().unwrap());
        assert_eq!(partners.ips(), (2..=17).map(ip).collect::<Vec<_>>());
    }
}
