//! The interface of each library, and one run: start the nodes, wait until they are linked, run the
//! load, and kill or stop one node.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::host::Host;
use tokio::sync::RwLock;
use tokio::time::{sleep, timeout};

use crate::load::{Figures, Ledger, Mode, WARM_UP, play};

pub const NODES: usize = 30;
/// Maximum bytes of a rival's message over limited links. It equals the longest payload of
/// rumormill. The rivals' defaults would refuse the payloads.
pub const MAX_MESSAGE: usize = 1 << 20;
/// The second of the load in which a node is killed or stopped.
const FAULT_AT: usize = 2;
/// The longest time in which nodes must find each other.
const MEETING_LIMIT: Duration = Duration::from_secs(60);
/// The time for an overlay to settle after its nodes have found each other.
const SETTLING: Duration = Duration::from_secs(2);
/// The longest time after the load in which the others must notice that a node is gone.
const NOTICE_LIMIT: Duration = Duration::from_secs(60);
/// The shortest time for which the survivors are watched, in case they remove a living node: the
/// rest of the load.
const WATCH: Duration = Duration::from_secs(8);

/// A library under test, with the data that its nodes need to find each other.
pub trait Library: Send + Sync + 'static {
    type Node: Node;

    /// Starts a node on the current runtime. It joins the nodes that were started before.
    fn start(self: Arc<Self>, inbox: Inbox) -> impl Future<Output = Self::Node> + Send;
}

/// A node of a library.
pub trait Node: Send + Sync + 'static {
    /// True if the node has as many links as its library wants.
    fn is_linked(&self) -> impl Future<Output = bool> + Send;

    /// Publishes a payload to all nodes.
    fn publish(&self, payload: Vec<u8>) -> impl Future<Output = ()> + Send;

    /// The number of nodes to which it sends messages. It is the same for all nodes if a library
    /// has no links.
    fn links(&self) -> impl Future<Output = usize> + Send {
        async { 0 }
    }

    /// The address of this node and the nodes that it counts as alive. `None` if the library only
    /// has neighbours.
    fn members(&self) -> impl Future<Output = Option<Members>> + Send {
        async { None }
    }
}

/// The members as one node sees them.
pub struct Members {
    pub me: SocketAddr,
    pub alive: HashSet<SocketAddr>,
}

/// Receives the payloads that a node delivers.
#[derive(Clone)]
pub struct Inbox {
    node: usize,
    ledger: Arc<Ledger>,
}

impl Inbox {
    /// Called with each payload that another node published.
    pub fn received(&self, payload: &[u8]) {
        self.ledger.received(self.node, payload);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Killed,
    Hung,
}

/// Further measurements: the seconds until each survivor counts the victim as gone, and the number
/// of living nodes that some survivor counts as gone. Not a number if the library has no such
/// information.
#[derive(Clone, Copy)]
pub struct Notice {
    pub seconds: f64,
    pub wronged: f64,
}

impl Notice {
    const UNKNOWN: Self = Self { seconds: f64::NAN, wronged: f64::NAN };
}

struct Place<N> {
    host: Host,
    node: Option<Arc<N>>,
}

/// One run.
pub async fn run<L: Library>(library: L, mode: Mode, fault: Option<Fault>) -> (Figures, Notice) {
    let ledger = Arc::new(Ledger::new(NODES, WARM_UP * NODES + mode.messages()));
    let places = start(Arc::new(library), &ledger, fault.is_some()).await;
    let victim = best_linked(&places).await;
    if fault.is_some() {
        ledger.doom(victim);
    }
    let places = Arc::new(RwLock::new(places));
    let mut notice = None;
    let figures = play(
        mode,
        &ledger,
        async |node, payload| {
            let node = places.read().await[node].node.clone();
            node.expect("a dead node sends nothing").publish(payload).await;
        },
        async || 0,
        async |second| {
            if let Some(fault) = fault.filter(|_| second == FAULT_AT) {
                notice = Some(tokio::spawn(strike(places.clone(), victim, fault)));
            }
        },
    )
    .await;
    let notice = match notice {
        Some(notice) => notice.await.unwrap(),
        None => Notice::UNKNOWN,
    };
    (figures, notice)
}

/// Starts the nodes one after another and waits until all are linked.
async fn start<L: Library>(
    library: Arc<L>,
    ledger: &Arc<Ledger>,
    apart: bool,
) -> Vec<Place<L::Node>> {
    let mut places = Vec::new();
    for node in 0..NODES {
        let host = if apart { Host::alone() } else { Host::shared() };
        let inbox = Inbox { node, ledger: ledger.clone() };
        let node = host.run(library.clone().start(inbox)).await;
        places.push(Place { host, node: Some(Arc::new(node)) });
    }
    let all_linked = async {
        for node in places.iter().flat_map(|place| &place.node) {
            while !node.is_linked().await {
                sleep(Duration::from_millis(20)).await;
            }
        }
    };
    timeout(MEETING_LIMIT, all_linked).await.expect("the nodes did not find each other");
    sleep(SETTLING).await;
    places
}

/// The first of the nodes with the most links. Without links it is the first node, through which
/// the others joined.
async fn best_linked<N: Node>(places: &[Place<N>]) -> usize {
    let mut best = (0, 0);
    for (number, node) in places.iter().flat_map(|place| &place.node).enumerate() {
        let links = node.links().await;
        if links > best.1 {
            best = (number, links);
        }
    }
    best.0
}

/// Kills or stops the victim and watches the survivors' member lists.
async fn strike<N: Node>(
    places: Arc<RwLock<Vec<Place<N>>>>,
    victim: usize,
    fault: Fault,
) -> Notice {
    let mut all = places.write().await;
    let node = all[victim].node.take().unwrap();
    let gone = node.members().await.map(|members| members.me);
    let survivors: Vec<Arc<N>> = all.iter().flat_map(|place| place.node.clone()).collect();
    let struck = Instant::now();
    match fault {
        Fault::Killed => all[victim].host.kill().await,
        Fault::Hung => {
            all[victim].host.hang();
            // The sockets of a stopped node stay open. They would close with the last handle.
            std::mem::forget(node.clone());
        }
    }
    drop((node, all));
    let Some(gone) = gone else { return Notice::UNKNOWN };
    let noticing = tokio::spawn(timeout(NOTICE_LIMIT, until_gone(survivors.clone(), gone, struck)));
    let mut wronged = BTreeSet::new();
    while !noticing.is_finished() || struck.elapsed() < WATCH {
        wronged.extend(not_counted(&survivors).await);
        sleep(Duration::from_millis(500)).await;
    }
    let seconds = noticing.await.unwrap().unwrap_or(f64::INFINITY);
    Notice { seconds, wronged: wronged.len() as f64 }
}

/// Returns the seconds until no survivor counts this address as alive. The survivors are read one
/// after another, which costs them little.
async fn until_gone<N: Node>(survivors: Vec<Arc<N>>, gone: SocketAddr, struck: Instant) -> f64 {
    for node in survivors {
        while node.members().await.is_some_and(|members| members.alive.contains(&gone)) {
            sleep(Duration::from_millis(10)).await;
        }
    }
    struck.elapsed().as_secs_f64()
}

/// The survivors that some other survivor does not count as alive.
async fn not_counted<N: Node>(survivors: &[Arc<N>]) -> Vec<SocketAddr> {
    let (mut living, mut views) = (Vec::new(), Vec::new());
    for node in survivors {
        if let Some(members) = node.members().await {
            living.push(members.me);
            views.push(members.alive);
        }
    }
    living.retain(|one| views.iter().any(|view| !view.contains(one)));
    living
}
