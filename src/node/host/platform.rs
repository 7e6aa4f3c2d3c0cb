//! The connections, clock, random numbers and threads of a node. Its disk is in `disk`.
//!
//! The network of a test ([`crate::testing`]) replaces them, so that a run depends only on its
//! random number. For the same reason nothing in a host may depend on the order of a hash map, an
//! unbiased `select!` or a tokio `watch` with several receivers.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::{AbortHandle, JoinError};

use super::place::Place;
use crate::clock::Clock;
use crate::net::memory::Switch;
use crate::net::transport::{InMemory, Listener, Transport};
use crate::node::timings::Timings;
use crate::proto::base::mutex::lock;

/// The default is the real machine. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Platform {
    pub transport: Transport,
    /// The times that the disk has taken for its commits.
    pub syncs: Arc<Timings>,
    simulated: Option<Arc<Simulated>>,
}

/// A machine in the network of a test.
#[derive(Debug)]
struct Simulated {
    clock: Clock,
    rng: Mutex<SmallRng>,
    place: Place,
    /// The host task of the node that was started last.
    running: Mutex<Option<AbortHandle>>,
}

impl Platform {
    pub(crate) fn simulated(switch: Switch, at: SocketAddr, clock: Clock, rng_seed: u64) -> Self {
        let rng = Mutex::new(SmallRng::seed_from_u64(rng_seed));
        let in_memory = InMemory { switch, host: at.ip() };
        Self {
            transport: Transport { in_memory: Some(in_memory), ..Transport::default() },
            syncs: Arc::default(),
            simulated: Some(Arc::new(Simulated {
                clock,
                rng,
                place: Place::default(),
                running: Mutex::default(),
            })),
        }
    }

    /// The same machine, for a node that counts its bytes from zero.
    pub(crate) fn for_new_node(&self) -> Self {
        let transport = Transport { traffic: Arc::default(), ..self.transport.clone() };
        Self { transport, syncs: Arc::default(), ..self.clone() }
    }

    /// The place of a simulated machine, which has one port and one disk.
    pub(crate) fn place(&self) -> Option<Place> {
        self.simulated.as_ref().map(|machine| machine.place.clone())
    }

    pub(crate) fn clock(&self) -> Clock {
        self.simulated.as_ref().map_or_else(Clock::start, |machine| machine.clock)
    }

    /// A random number for jitter and choices. It is no secret.
    pub(crate) fn random(&self) -> u64 {
        match &self.simulated {
            Some(machine) => lock(&machine.rng).next_u64(),
            None => crate::node::random_seed(),
        }
    }

    /// Takes a port. Also returns its address, because port 0 stands for any free one.
    pub(crate) async fn listen(&self, at: SocketAddr) -> io::Result<(Listener, SocketAddr)> {
        if let Some(InMemory { switch, .. }) = &self.transport.in_memory {
            return Ok((Listener::Memory(switch.listen(at)?), at));
        }
        let listener = crate::node::bind(at).await?;
        let at = listener.local_addr()?;
        Ok((Listener::Tcp(listener), at))
    }

    /// Runs work that may block on another thread. A simulated machine has no slow disk, and does
    /// it at once.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        if self.simulated.is_some() { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
    }

    /// Notes the task that a [`crash`](Self::crash) ends.
    pub(crate) fn set_running(&self, host: AbortHandle) {
        if let Some(machine) = &self.simulated {
            *lock(&machine.running) = Some(host);
        }
    }

    /// Ends the node of a simulated machine at once.
    pub(crate) fn crash(&self) {
        let Some(machine) = &self.simulated else { return };
        let running = lock(&machine.running).take();
        if let Some(host) = running {
            host.abort();
        }
    }
}
