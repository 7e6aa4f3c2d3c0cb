//! Looks up host names, each time that one of them is dialled.
//!
//! A lookup may last longer than the dial that began it. It then continues, and the next dial gets
//! its answer. A dial lasts a second, but the system's resolver waits five seconds for a name
//! server that is down before it tries another one. If each dial ended its lookup, no lookup would
//! ever finish.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};
use std::{fs, io};

use tokio::sync::watch;

use crate::os;
use crate::proto::base::address::Addr;
use crate::proto::base::mutex::lock;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::machine::OpenError;
use crate::proto::machine::interface::OpenFailure;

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
    addresses: Result<Vec<SocketAddr>, OpenFailure>,
}

/// One lookup. Its value is None until the answer arrives.
type Lookup = watch::Receiver<Option<Answer>>;

/// Whether a dial may use this lookup: it is still in progress, or its answer is recent.
fn is_usable(lookup: &Lookup) -> bool {
    lookup.borrow().as_ref().is_none_or(|answer| answer.received.elapsed() < MAX_ANSWER_AGE)
}

/// Lookups in progress, and those whose answers no dial has taken yet.
struct Lookups {
    by_name: Mutex<SortedMap<Addr, Lookup>>,
    resolve: fn(&str, u16) -> io::Result<Vec<SocketAddr>>,
}

static LOOKUPS: Lookups = Lookups::new(resolve);

/// The names whose last addresses came from the hosts file.
static FROM_HOSTS_FILE: Mutex<SortedSet<String>> = Mutex::new(SortedSet::new());

/// Asks the system's resolver.
///
/// A name that was removed from the hosts file has no address, even if the resolver then fails. A
/// machine that takes its names from that file often has no name server.
fn resolve(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let is_in_file = is_in_hosts_file(name);
    let resolved = (name, port).to_socket_addrs().map(Iterator::collect);

    let mut from_file = lock(&FROM_HOSTS_FILE);
    match (&resolved, is_in_file) {
        (Ok(_), Ok(true)) => _ = from_file.insert(name.to_owned()),
        (Ok(_), Ok(false)) => _ = from_file.remove(name),
        (Err(_), Ok(false)) if from_file.contains(name) => return Ok(Vec::new()),
        _ => {}
    }
    resolved
}

fn is_in_hosts_file(name: &str) -> io::Result<bool> {
    let bytes = fs::read("/etc/hosts")?;
    let text = String::from_utf8_lossy(&bytes);
    let entries = text.lines().filter_map(|line| line.split('#').next());
    Ok(entries.flat_map(str::split_whitespace).any(|word| word.eq_ignore_ascii_case(name)))
}

/// Classifies the result of the system's resolver. Only an answer shows that a name has no address.
/// After any other error, such as a name server that fails or is silent, it may still have one.
fn classify(resolved: io::Result<Vec<SocketAddr>>) -> Result<Vec<SocketAddr>, OpenFailure> {
    match resolved {
        Ok(addresses) if addresses.is_empty() => Err(OpenFailure::NoSuchName),
        Ok(addresses) => Ok(addresses),
        Err(error) if os::is_name_unknown(&error) => Err(OpenFailure::NoSuchName),
        Err(_) => Err(OpenError::Unresolved.into()),
    }
}

/// The IP addresses of a process that is known by the name of its host, at least one.
///
/// # Errors
///
/// [`OpenError::Unresolved`] if the name has no address now, or was never given to this process.
/// [`OpenError::Local`] if the lookup thread cannot be spawned.
pub async fn look_up(to: Addr) -> Result<Vec<SocketAddr>, OpenError> {
    addresses_of(to).await.map_err(OpenFailure::into_error)
}

/// As [`look_up`], but fails with [`OpenFailure::NoSuchName`] if DNS has answered.
pub(crate) async fn addresses_of(to: Addr) -> Result<Vec<SocketAddr>, OpenFailure> {
    LOOKUPS.look_up(to).await
}

impl Lookups {
    const fn new(resolve: fn(&str, u16) -> io::Result<Vec<SocketAddr>>) -> Self {
        Self { by_name: Mutex::new(SortedMap::new()), resolve }
    }

    async fn look_up(&self, to: Addr) -> Result<Vec<SocketAddr>, OpenFailure> {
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
            let addresses = classify(resolve(&name, port));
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
        assert_eq!(NAMES.look_up(there).await, Err(OpenFailure::NoSuchName), "not yet");
        assert_eq!(NAMES.look_up(there).await, Ok(vec![([127, 0, 0, 1], 5000).into()]));
        assert_eq!(NAMES.look_up(there).await, Ok(vec![([127, 0, 0, 2], 5000).into()]));
        assert_eq!(NAMES.look_up(absent).await, Err(OpenFailure::NoSuchName));
        let unheard = "[100::7]:5000".parse().unwrap();
        assert_eq!(NAMES.look_up(unheard).await, Err(OpenError::Unresolved.into()));
        assert_eq!(ASKED.load(Ordering::Relaxed), 4, "what was never given is not asked for");
    }

    #[cfg(unix)]
    #[test]
    fn only_an_answer_of_dns_shows_that_a_name_has_no_address() {
        for (text, expected) in [
            ("Name or service not known", OpenFailure::NoSuchName),
            ("No address associated with hostname", OpenFailure::NoSuchName),
            ("Temporary failure in name resolution", OpenError::Unresolved.into()),
            ("Non-recoverable failure in name resolution", OpenError::Unresolved.into()),
        ] {
            let error = io::Error::other(format!("failed to lookup address information: {text}"));
            assert_eq!(classify(Err(error)), Err(expected));
        }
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
