//! Limits of connections, over real sockets.

use super::*;
use crate::net::handshake::over_tcp::{Opened, open};
use crate::node::Seed;
use crate::proto::machine::OpenError;
use crate::proto::machine::config::SeedConfig;
use crate::proto::seed::SeedMachine;

/// The longest wait for something that should happen.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a refused caller keeps trying.
const TRY: Duration = Duration::from_millis(200);

/// A seed with low limits of connections, and its counters.
struct TestSeed {
    me: Addr,
    network: Network,
    dropped: crate::node::host::log::Dropped,
    _seed: Seed,
}

impl TestSeed {
    async fn new(most: MaxConnections, secure: impl FnOnce(Addr) -> Option<Security>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let me = Addr::from(listener.local_addr().unwrap());
        let network = Network::new("test", [me]);
        let port = Port { most, security: secure(me), ..Port::from(listener) };
        let dropped = port.log.dropped.clone();
        let seed = Seed::start(port, SeedConfig::new(me, network.clone())).unwrap();
        Self { me, network, dropped, _seed: seed }
    }

    /// Connects in the name of the peer at that port.
    async fn call(
        &self,
        port: u16,
        purpose: Purpose,
        (within, security): (Duration, Option<&Security>),
    ) -> Result<Opened, OpenError> {
        let from = ([127, 0, 0, 1], port).into();
        let hello = self.network.hello(Role::Peer, from, 7, purpose);
        open(self.me, &hello, within, security).await.map(|(opened, _)| opened)
    }

    /// Connects in vain until the seed has counted a limit, and returns the limits. On a busy
    /// machine a caller may give up before the seed has its hello.
    async fn call_until_dropped(&self, port: u16, security: Option<&Security>) -> Vec<Limit> {
        let start = Instant::now();
        while self.dropped().is_empty() && start.elapsed() < TIMEOUT {
            let call = self.call(port, Purpose::Membership, (TRY, security)).await;
            assert_eq!(call.err(), Some(OpenError::TimedOut));
        }
        self.dropped()
    }

    fn dropped(&self) -> Vec<Limit> {
        let all = self.dropped.all().into_iter().filter(|(_, times)| *times > 0);
        all.map(|(limit, _)| limit).collect()
    }
}

#[tokio::test]
async fn at_the_limit_of_connections_a_probe_still_gets_its_answer() {
    let table = [
        (MaxConnections { of_address: 4, ..LIMITS }, Limit::OfAddress),
        (MaxConnections { in_all: 4, ..LIMITS }, Limit::Connections),
    ];
    for (most, limit) in table {
        let stage = TestSeed::new(most, |_| None).await;
        let mut held = Vec::new();
        for port in 1..=4 {
            let line = stage.call(port, Purpose::Membership, (TIMEOUT, None)).await;
            held.push(line.expect("there is room"));
        }
        assert_eq!(stage.dropped(), []);
        assert_eq!(stage.call_until_dropped(5, None).await, [limit]);
        for port in 1..=20 {
            let probe = stage.call(port, Purpose::Probe, (TIMEOUT, None)).await;
            assert!(probe.is_ok(), "{limit:?}: whoever asks whether it lives hears that it does");
        }
        held.pop();
        let again = stage.call(5, Purpose::Membership, (TIMEOUT, None)).await;
        assert!(again.is_ok(), "{limit:?}: a slot that is given back is free");
    }
}

#[tokio::test]
async fn a_seed_accepts_further_callers_only_when_its_host_has_caught_up() {
    const CALLERS: u64 = 3 * ACCEPTED_AT_ONCE;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let me = Addr::from(listener.local_addr().unwrap());
    let network = Network::new("test", [me]);
    for _ in 0..CALLERS {
        let hello = network.hello(Role::Peer, me, 7, Purpose::Membership);
        tokio::spawn(async move { drop(open(me, &hello, TIMEOUT, None).await) });
    }
    let (sender, mut inbox) = mpsc::channel::<Inbound<SeedMachine>>(1_024);
    tokio::spawn(run(listener.into(), me, network, sender));
    let (mut callers, mut unhandled) = (Vec::new(), Vec::new());
    while let Ok(Some(input)) = tokio::time::timeout(TRY, inbox.recv()).await {
        match input {
            Inbound::Incoming { .. } => callers.push(input),
            _ => unhandled.push(input),
        }
    }
    assert!(callers.len() as u64 <= ACCEPTED_AT_ONCE, "{} were accepted", callers.len());
    drop(unhandled);
    while (callers.len() as u64) < CALLERS {
        let input = tokio::time::timeout(TIMEOUT, inbox.recv()).await.unwrap().unwrap();
        if matches!(input, Inbound::Incoming { .. }) {
            callers.push(input);
        }
    }
}

/// The programs run their node on one thread.
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a queue of 1,000 connections")]
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_burst_of_callers_that_have_spoken_is_not_taken_for_silent() {
    const CALLERS: usize = 1_000;
    crate::os::allow_files();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let me = socket.local_addr().unwrap();
    let (port, mut others) = Port::shared(socket.listen(1_024).unwrap());
    for _ in 0..CALLERS {
        let mut caller = std::net::TcpStream::connect_timeout(&me, TIMEOUT).unwrap();
        std::io::Write::write_all(&mut caller, b"GET").unwrap();
    }
    let _seed = Seed::start(port, SeedConfig::new(me.into(), Network::new("test", [me.into()])));
    for served in 0..CALLERS {
        let next = tokio::time::timeout(TIMEOUT, others.recv()).await;
        assert!(matches!(next, Ok(Some(_))), "{served} were served");
    }
}

#[cfg(feature = "encryption")]
#[tokio::test]
async fn connections_per_identity_are_bounded_across_addresses() {
    use crate::net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret};
    let key = NetworkKey::fresh().unwrap();
    let process = |seed: Addr| {
        let seeds = KnownSeeds::new([(seed, None)], |_, _| Ok(()));
        Security::new(NetworkKeys::of(key.clone()), Secret::fresh().unwrap(), seeds)
    };
    let most = MaxConnections { of_identity: 4, ..LIMITS };
    let stage = TestSeed::new(most, |me| Some(process(me))).await;
    let (one, other) = (process(stage.me), process(stage.me));
    let mut held = Vec::new();
    for port in 1..=4 {
        let line = stage.call(port, Purpose::Membership, (TIMEOUT, Some(&one))).await;
        held.push(line.expect("there is room"));
    }
    assert_eq!(stage.call_until_dropped(5, Some(&one)).await, [Limit::OfIdentity]);
    assert!(stage.call(5, Purpose::Probe, (TIMEOUT, Some(&one))).await.is_ok());
    assert!(stage.call(5, Purpose::Membership, (TIMEOUT, Some(&other))).await.is_ok());
    held.pop();
    let again = stage.call(1, Purpose::Membership, (TIMEOUT, Some(&one))).await;
    assert!(again.is_ok(), "a slot that is given back is free");
}
