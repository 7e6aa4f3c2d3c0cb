//! Looks up host names, each time that one of them is dialled.
//!
//! A lookup may last longer than the dial that began it. It then continues, and the next dial gets
//! its answer. A dial lasts a second, but the system's resolver waits five seconds for a name
//! server that is down before it tries another one. If each dial ended its lookup, no lookup would
//! ever finish.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::proto::base::address::Addr;
use crate::proto::base::mutex::lock;
use crate::proto::machine::OpenError;

/// Maximum number of names that are looked up at the same time, each in a thread of its own. This
/// exceeds any practical number of seeds. Any further name counts as unresolved, and is looked up
/// when it is dialled again.
const MAX_LOOKUPS: usize = 64;

/// How long a lookup result stays usable if its dial has already ended. After that, the name is
/// resolved again.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(10);

/// The answer of a lookup.
#[derive(Clone)]
struct Answer {
    received: Instant,
    addresses: Result<Vec<SocketAddr>, OpenError>,
}

/// One lookup. Its value is None until the answer arrives.
type Lookup = watch::Receiver<Option<Answer>>;

/// Whether a dial may use this lookup: it is still in progress, or its answer is recent.
fn is_usable(lookup: &Lookup) -> bool {
    lookup.borrow().as_ref().is_none_or(|answer| answer.received.elapsed() < MAX_ANSWER_AGE)
}

/// Lookups in progress, and those whose answers no dial has taken yet.
struct Lookups {
    by_name: Mutex<BTreeMap<Addr, Lookup>>,
    resolve: fn(&str, u16) -> io::Result<Vec<SocketAddr>>,
}

static LOOKUPS: Lookups = Lookups::new(resolve);

fn resolve(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    (name, port).to_socket_addrs().map(Iterator::collect)
}

/// The IP addresses of a process that is known by the name of its host, at least one.
///
/// # Errors
///
/// [`OpenError::Unresolved`] if the name has no address now, or was never given to this process.
/// [`OpenError::Local`] if the lookup thread cannot be spawned.
pub(crate) async fn look_up(to: Addr) -> Result<Vec<SocketAddr>, OpenError> {
    LOOKUPS.look_up(to).await
}

impl Lookups {
    const fn new(resolve: fn(&str, u16) -> io::Result<Vec<SocketAddr>>) -> Self {
        Self { by_name: Mutex::new(BTreeMap::new()), resolve }
    }

    async fn look_up(&self, to: Addr) -> Result<Vec<SocketAddr>, OpenError> {
        // If this future is cancelled during the wait, the answer is kept for the next dial.
        let mut lookup = self.begin(to)?;
        let answer = lookup.wait_for(Option::is_some).await;
        let answer = answer.ok().and_then(|answer| answer.clone());

        // This dial has taken the answer, so the next one looks the name up again.
        lock(&self.by_name).remove(&to);

        answer.ok_or(OpenError::Local)?.addresses
    }

    /// Begins to look up the host name `to`, unless an earlier lookup is still in progress or has a
    /// recent answer. Returns the lookup, on which the caller can wait.
    fn begin(&self, to: Addr) -> Result<Lookup, OpenError> {
        let name = to.name().ok_or(OpenError::Unresolved)?;
        let mut lookups = lock(&self.by_name);
        if let Some(lookup) = lookups.get(&to)
            && is_usable(lookup)
        {
            return Ok(lookup.clone());
        }

        // Each lookup in progress takes a thread. Beyond the limit, a name counts as unresolved.
        let in_progress = lookups.values().filter(|lookup| lookup.borrow().is_none()).count();
        if in_progress >= MAX_LOOKUPS {
            return Err(OpenError::Unresolved);
        }

        // The system's resolver blocks, and may take longer than the dial that needs it.
        let (sender, lookup) = watch::channel(None);
        let resolve = self.resolve;
        let port = to.port();
        let spawned = thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            // glibc may report a name server that fails as an unknown name, so all errors are
            // alike.
            let addresses = resolve(&name, port).ok().filter(|found| !found.is_empty());
            let addresses = addresses.ok_or(OpenError::Unresolved);
            let _ = sender.send(Some(Answer { received: Instant::now(), addresses }));
        });
        spawned.map_err(|_| OpenError::Local)?;

        lookups.insert(to, lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Condvar;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::time::timeout;

    /// Name servers that answer only when the test lets them.
    struct SlowServers(Mutex<bool>, Condvar);

    impl SlowServers {
        const fn new() -> Self {
            Self(Mutex::new(false), Condvar::new())
        }

        fn wait(&self) {
            let answers = self.0.lock().unwrap();
            drop(self.1.wait_while(answers, |answers| !*answers).unwrap());
        }

        fn answer(&self) {
            *self.0.lock().unwrap() = true;
            self.1.notify_all();
        }
    }

    fn name(name: &str) -> Addr {
        Addr::named(name, 5000).unwrap()
    }

    #[tokio::test]
    async fn a_name_is_looked_up_at_each_dial() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        static NAMES: Lookups = Lookups::new(|name, port| {
            let last = ASKED.fetch_add(1, Ordering::Relaxed);
            let ip = [127, 0, 0, u8::try_from(last).unwrap()];
            let is_known = name == "there.test" && last > 0;
            Ok(if is_known { vec![(ip, port).into()] } else { Vec::new() })
        });
        let (there, absent) = (name("there.test"), name("absent.test"));
        assert_eq!(NAMES.look_up(there).await, Err(OpenError::Unresolved), "not yet");
        assert_eq!(NAMES.look_up(there).await, Ok(vec![([127, 0, 0, 1], 5000).into()]));
        assert_eq!(NAMES.look_up(there).await, Ok(vec![([127, 0, 0, 2], 5000).into()]));
        assert_eq!(NAMES.look_up(absent).await, Err(OpenError::Unresolved));
        let unheard = "[100::7]:5000".parse().unwrap();
        assert_eq!(NAMES.look_up(unheard).await, Err(OpenError::Unresolved));
        assert_eq!(ASKED.load(Ordering::Relaxed), 4, "what was never given is not asked for");
    }

    #[tokio::test]
    async fn a_lookup_that_outlasts_a_dial_serves_the_next_one() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        static SERVERS: SlowServers = SlowServers::new();
        static SLOW: Lookups = Lookups::new(|_, port| {
            ASKED.fetch_add(1, Ordering::Relaxed);
            SERVERS.wait();
            Ok(vec![([127, 0, 0, 1], port).into()])
        });
        let slow = name("slow.test");
        for _ in 0..3 {
            let dial = timeout(Duration::from_millis(5), SLOW.look_up(slow)).await;
            assert!(dial.is_err(), "the dial was over before the lookup");
        }
        SERVERS.answer();
        assert_eq!(SLOW.look_up(slow).await, Ok(vec![([127, 0, 0, 1], 5000).into()]));
        assert_eq!(ASKED.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn concurrent_lookups_are_bounded() {
        static SERVERS: SlowServers = SlowServers::new();
        static SLOW: Lookups = Lookups::new(|_, _| {
            SERVERS.wait();
            Ok(Vec::new())
        });
        for number in 0..MAX_LOOKUPS {
            assert!(SLOW.begin(name(&format!("slow{number}.test"))).is_ok());
        }
        assert_eq!(SLOW.begin(name("one-more.test")).err(), Some(OpenError::Unresolved));
        assert!(SLOW.begin(name("slow7.test")).is_ok(), "that one is under way");
        SERVERS.answer();
    }
}
