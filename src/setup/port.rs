//! The port of a [`Setup`], its address, and its log.

use std::io;
use std::net::SocketAddr;

use super::{Setup, refused};
use crate::node::host::own_entry::wait_for_name;
use crate::node::{Log, NodeLog, Port, StartError};
use crate::proto::base::address::Addr;
use crate::proto::base::mutex::lock;
use crate::proto::machine::network::Network;
use crate::proto::message::Role;

impl Setup {
    /// Binds the port of a node with this role. Also returns the address to which others connect.
    pub(super) async fn listen(
        &self,
        role: Role,
        network: &Network,
    ) -> Result<(Port, Addr), StartError> {
        let log =
            Log { followed: self.log.clone(), clock: self.platform.clock(), ..Log::default() };
        // A seed's own host name may appear in DNS only after its start.
        if role == Role::Seed {
            self.wait_for_listed_names(network, &log).await;
        }

        // Without keys everybody who can connect is trusted, so that needs loopback or consent.
        let at = self.resolve(&self.listen).await?;
        let may_be_exposed = self.has_keys() || self.is_insecure;
        if !at.ip().is_loopback() && !may_be_exposed {
            return refused(format!(
                "{at} is not a loopback address; add keys(), or insecure() if everybody on that network is trusted"
            ));
        }

        let (mut port, bound) = self.bind(at).await?;
        port.log.followed = log.followed;

        // Unlike `at`, the bound address has the real port in place of port 0.
        let me = match &self.advertise {
            Some(address) => self.resolve(address).await?,
            None if at.ip().is_unspecified() => {
                return refused(format!(
                    "others cannot connect to {at}; add advertise(\"HOST:PORT\")"
                ));
            }
            None => bound,
        };

        Ok((port, me.into()))
    }

    /// Takes the port that the application has given, or binds one. Also returns its address.
    async fn bind(&self, at: SocketAddr) -> Result<(Port, SocketAddr), StartError> {
        if let Some(given) = &self.given_port {
            return match lock(given).take() {
                Some(port) => Ok((port, at)),
                None => refused(format!(
                    "an earlier start with this Setup has taken the port {at}; bind it again, and pass it to Setup::on"
                )),
            };
        }

        let (listener, bound) = self.platform.listen(at).await.or_else(|error| {
            refused(format!("cannot listen on {at}: {error}; choose another address"))
        })?;
        Ok((Port::on(self.platform.for_new_node(), listener), bound))
    }

    /// Waits until DNS knows the names at which this seed listens and which it advertises, if the
    /// seed list has them. The record of such a name may appear only after the start.
    async fn wait_for_listed_names(&self, network: &Network, log: &Log) {
        for text in [&self.listen].into_iter().chain(&self.advertise) {
            if let Ok(name) = Addr::listed(text)
                && name.is_of_name()
                && network.seeds().contains(&name)
            {
                let log = NodeLog::new(log.clone(), Role::Seed, name);
                wait_for_name(&self.platform.transport, name, &log).await;
            }
        }
    }

    /// The first address of `HOST:PORT`. IPv4 comes first, as for the programs' `localhost`.
    async fn resolve(&self, text: &str) -> Result<SocketAddr, StartError> {
        let found = self.platform.transport.resolve(text).await;
        let first = found.and_then(|all| {
            all.into_iter().min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound.into())
        });
        first.or_else(|error| {
            refused(format!(
                "{text:?} is no address: {error}; write HOST:PORT, such as 127.0.0.1:6000"
            ))
        })
    }
}
