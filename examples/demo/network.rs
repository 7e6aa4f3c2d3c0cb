//! The processes of the demo and their shared log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The log, in the current directory.
pub const LOG: &str = "outputfile.txt";
/// The new name of an older log.
pub const OLD_LOG: &str = "outputfile.txt.before";
/// The whole demo takes a few seconds. After this time it fails.
const DEADLINE: Duration = Duration::from_secs(45);
/// The interval at which the log is read.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Ports that no system assigns by itself by default, so that a free one stays free until its
/// process starts. The demo cannot hold a port until then, because macOS and Windows would refuse
/// it to that process.
const PORTS: Range<u16> = 10_000..30_000;
/// Windows has no SIGTERM. There a peer leaves when the demo closes the pipe of its console.
pub const HAS_SIGNALS: bool = cfg!(unix);

/// One line of the log.
pub struct Line {
    /// Microseconds since the Unix epoch.
    pub time: i64,
    pub node: SocketAddr,
    pub event: String,
    /// The `key=value` pairs of the line.
    fields: Vec<Field>,
}

struct Field {
    key: String,
    value: String,
}

impl Line {
    /// Parses `TIME LEVEL ROLE NODE EVENT KEY=VALUE...`. Returns `None` for a line of another form.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(5, ' ');
        let time = chrono::DateTime::parse_from_rfc3339(parts.next()?).ok()?.timestamp_micros();
        let _level = parts.next()?;
        let _role = parts.next()?;
        let node = parts.next()?.parse().ok()?;
        let mut rest = parts.next()?;

        // The name of the event may have several words. These are all words without `=`.
        let mut event_words = Vec::new();
        let mut fields = Vec::new();
        while !rest.is_empty() {
            let (word, after) = next_word(rest);
            match word.split_once('=') {
                Some((key, value)) => {
                    fields.push(Field { key: key.to_owned(), value: value.replace('"', "") })
                }
                None => event_words.push(word),
            }
            rest = after;
        }

        Some(Self { time, node, event: event_words.join(" "), fields })
    }

    /// The value of a field, or an empty text if the line lacks it.
    pub fn get(&self, key: &str) -> &str {
        self.fields.iter().find(|field| field.key == key).map_or("", |field| &field.value)
    }

    /// The peer that the line is about.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.get("peer").parse().ok()
    }

    pub fn is_about(&self, event: &str, peer: SocketAddr) -> bool {
        self.event == event && self.peer() == Some(peer)
    }
}

/// Splits a text at the next space outside quotes.
fn next_word(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    for (index, character) in text.char_indices() {
        if character == '"' {
            is_quoted = !is_quoted;
        } else if character == ' ' && !is_quoted {
            let (word, rest) = text.split_at(index);
            return (word, rest.trim_start());
        }
    }
    (text, "")
}

/// A process with its name in the demo.
struct Process {
    name: String,
    child: Child,
    /// Whether the demo has signalled it, so that its end is expected.
    is_signalled: bool,
}

/// A temporary folder, which is removed in the end. The crate `tempfile` would change the features
/// of a shared dependency, and `cargo build` would then compile the library again.
struct TempFolder {
    path: PathBuf,
}

impl TempFolder {
    fn new() -> std::io::Result<Self> {
        let path =
            std::env::temp_dir().join(format!("rumormill-demo-{}-{}", std::process::id(), now()));
        fs::create_dir(&path)?;
        Ok(Self { path })
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        // A folder that cannot be removed does no harm.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// The running processes, and the log lines read so far.
pub struct Network {
    /// The start of the demo, in microseconds since the Unix epoch.
    pub began: i64,
    pub lines: Vec<Line>,
    pub seeds: Vec<SocketAddr>,
    pub peers: Vec<SocketAddr>,
    /// Whether there was an older log, which is now [`OLD_LOG`].
    pub has_renamed_log: bool,
    /// The folder for CONFIG, and for the standard error of each process.
    dir: TempFolder,
    processes: BTreeMap<SocketAddr, Process>,
    /// Number of bytes of the log that have been read.
    read_to: u64,
    /// The bytes that have been read after the last complete line.
    unparsed: Vec<u8>,
    deadline: Instant,
}

impl Network {
    /// Prepares a network, and starts no process yet. Chooses the ports, and writes the addresses
    /// of the seeds to the file that each process reads (CONFIG). An older log is moved aside,
    /// because the demo reads its events from the log.
    pub fn new(seeds: usize, peers: usize) -> Result<Self, String> {
        let has_renamed_log = match fs::rename(LOG, OLD_LOG) {
            Ok(()) => true,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
            Err(error) => return Err(format!("cannot rename {LOG} to {OLD_LOG}: {error}")),
        };

        let dir = TempFolder::new().map_err(|error| format!("no temporary folder: {error}"))?;
        let mut network = Self {
            began: now(),
            lines: Vec::new(),
            seeds: Vec::new(),
            peers: Vec::new(),
            has_renamed_log,
            dir,
            processes: BTreeMap::new(),
            read_to: 0,
            unparsed: Vec::new(),
            deadline: Instant::now() + DEADLINE,
        };

        // The seeds get the first addresses, and the peers the rest.
        network.seeds = free_addresses(seeds + peers)?;
        network.peers = network.seeds.split_off(seeds);

        let list: String = network.seeds.iter().map(|seed| format!("{seed}\n")).collect();
        fs::write(network.config(), list)
            .map_err(|error| format!("cannot write CONFIG: {error}"))?;
        Ok(network)
    }

    fn config(&self) -> PathBuf {
        self.dir.path.join("config.txt")
    }

    fn stderr_of(&self, name: &str) -> PathBuf {
        self.dir.path.join(name)
    }

    /// Starts this program again as a seed or a peer.
    pub fn start(&mut self, addr: SocketAddr, options: &[String]) -> Result<(), String> {
        let name = self.name(addr);
        let role = if self.seeds.contains(&addr) { "seed" } else { "peer" };
        let child = self
            .spawn(role, addr, options, &name)
            .map_err(|error| format!("cannot start the {role} {name}: {error}"))?;
        self.processes.insert(addr, Process { name, child, is_signalled: false });
        Ok(())
    }

    /// Runs this binary as a `seed` or `peer` at `addr`. Its stdout is discarded, because the demo
    /// reads the log file. Its stderr goes to a file called `name`, to be shown if the process
    /// fails.
    fn spawn(
        &self,
        role: &str,
        addr: SocketAddr,
        options: &[String],
        name: &str,
    ) -> std::io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args([role, &addr.ip().to_string(), &addr.port().to_string()])
            .arg(self.config())
            .args(["--ephemeral", "--log-file", LOG])
            .args(options);

        // The demo types commands into the console of a peer.
        if role == "peer" {
            command.arg("--console").stdin(Stdio::piped());
        } else {
            command.stdin(Stdio::null());
        }

        command.stdout(Stdio::null()).stderr(File::create(self.stderr_of(name))?).spawn()
    }

    /// The name of a process, such as S1 or P1. Other addresses stay as they are.
    pub fn name(&self, addr: SocketAddr) -> String {
        if let Some(index) = self.seeds.iter().position(|seed| *seed == addr) {
            format!("S{}", index + 1)
        } else if let Some(index) = self.peers.iter().position(|peer| *peer == addr) {
            format!("P{}", index + 1)
        } else {
            addr.to_string()
        }
    }

    /// Replaces the addresses in a text such as `127.0.0.1:5000,127.0.0.1:5001` by names.
    pub fn names(&self, list: &str) -> String {
        let name = |addr: &str| addr.parse().map_or(addr.to_owned(), |addr| self.name(addr));
        list.split(',').map(name).collect::<Vec<_>>().join(" and ")
    }

    pub fn pid(&self, addr: SocketAddr) -> u32 {
        self.processes.get(&addr).map_or(0, |process| process.child.id())
    }

    /// Removes the time limit of the demo.
    pub fn remove_deadline(&mut self) {
        self.deadline += Duration::from_secs(1 << 30);
    }

    /// Types a command into the console of a peer, and returns the time.
    pub fn type_command(&mut self, peer: SocketAddr, command: &str) -> Result<i64, String> {
        let name = self.name(peer);
        let process = self.processes.get_mut(&peer);
        let console = process.and_then(|process| process.child.stdin.as_mut());
        let console = console.ok_or_else(|| format!("{name} has no console"))?;

        let typed = now();
        writeln!(console, "{command}")
            .map_err(|error| format!("cannot type at {name}: {error}"))?;
        Ok(typed)
    }

    /// Kills a process with `kill -9` and returns the time.
    pub fn kill(&mut self, addr: SocketAddr) -> Result<i64, String> {
        let Some(process) = self.processes.get_mut(&addr) else { return Ok(now()) };
        process.is_signalled = true;

        let sent = now();
        process.child.kill().map_err(|error| format!("cannot kill {}: {error}", process.name))?;
        let _ = process.child.wait();
        Ok(sent)
    }

    /// Requests a peer to leave, and returns the time.
    pub fn terminate(&mut self, addr: SocketAddr) -> Result<i64, String> {
        let Some(process) = self.processes.get_mut(&addr) else { return Ok(now()) };
        process.is_signalled = true;

        let sent = now();
        if HAS_SIGNALS {
            kill("TERM", &[process.child.id()])?;
        } else {
            // The peer leaves at the end of its input.
            process.child.stdin = None;
        }
        Ok(sent)
    }

    /// The status of a process that has ended, or `None` while it runs.
    pub fn exit_status(&mut self, addr: SocketAddr) -> Option<ExitStatus> {
        self.processes.get_mut(&addr)?.child.try_wait().ok()?
    }

    /// Waits a moment and reads the new lines of the log. Returns an error if a process ended
    /// unexpectedly, or if the demo took too long. `waiting` names the awaited event for that
    /// error.
    pub async fn poll(&mut self, waiting: &str) -> Result<(), String> {
        tokio::time::sleep(POLL_INTERVAL).await;
        self.read().map_err(|error| format!("cannot read {LOG}: {error}"))?;

        // A process that ends without a signal of the demo has failed. Its standard error is in the
        // file with its name.
        for process in self.processes.values_mut().filter(|process| !process.is_signalled) {
            if let Ok(Some(status)) = process.child.try_wait() {
                let error =
                    fs::read_to_string(self.dir.path.join(&process.name)).unwrap_or_default();
                return Err(format!(
                    "{} ended by itself, {status}: {}",
                    process.name,
                    error.trim()
                ));
            }
        }

        if Instant::now() > self.deadline {
            return Err(format!("gave up after {} s, waiting for {waiting}", DEADLINE.as_secs()));
        }
        Ok(())
    }

    /// Appends the complete lines that the log has gained to `lines`. The log is missing until the
    /// first process writes.
    fn read(&mut self) -> std::io::Result<()> {
        let mut file = match File::open(LOG) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        file.seek(SeekFrom::Start(self.read_to))?;
        self.read_to += file.read_to_end(&mut self.unparsed)? as u64;

        // The last line may still be incomplete. It stays for the next call.
        let Some(end) = self.unparsed.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(());
        };
        let whole: Vec<u8> = self.unparsed.drain(..=end).collect();
        self.lines.extend(String::from_utf8_lossy(&whole).lines().filter_map(Line::parse));
        Ok(())
    }

    /// The lines with this event, in the order of the log.
    pub fn events<'a>(&'a self, event: &'a str) -> impl Iterator<Item = &'a Line> {
        self.lines.iter().filter(move |line| line.event == event)
    }

    /// The current neighbours of each peer in `among`, according to its own log lines.
    pub fn overlay(&self, among: &[SocketAddr]) -> BTreeMap<SocketAddr, BTreeSet<SocketAddr>> {
        let mut overlay: BTreeMap<_, BTreeSet<_>> =
            among.iter().map(|peer| (*peer, BTreeSet::new())).collect();

        for line in &self.lines {
            let Some(links) = overlay.get_mut(&line.node) else { continue };
            let Some(peer) = line.peer() else { continue };
            match line.event.as_str() {
                "neighbour up" => _ = links.insert(peer),
                "neighbour down" => _ = links.remove(&peer),
                _ => {}
            }
        }
        overlay
    }

    /// Kills all processes, and waits until they have ended.
    pub fn kill_all(&mut self) {
        let mut running = Vec::new();
        for process in self.processes.values_mut() {
            if matches!(process.child.try_wait(), Ok(None)) {
                running.push(process.child.id());
            }
        }

        // All processes are frozen first, so that none logs the end of another.
        if HAS_SIGNALS && !running.is_empty() {
            let _ = kill("STOP", &running);
        }

        for process in self.processes.values_mut() {
            let _ = process.child.kill();
        }
        for process in self.processes.values_mut() {
            let _ = process.child.wait();
        }
        self.processes.clear();
    }
}

impl Drop for Network {
    /// Ends all processes, even after a panic.
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// Finds free addresses in ascending order, so that names and addresses have the same order.
fn free_addresses(count: usize) -> Result<Vec<SocketAddr>, String> {
    // Two demos may run side by side, so the id of the process selects the first port to try.
    let first = std::process::id() as usize % (PORTS.len() / count) * count;
    let ports = PORTS.cycle().skip(first).take(PORTS.len());
    let all = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));

    let mut free: Vec<_> = all.filter(|addr| TcpListener::bind(addr).is_ok()).take(count).collect();
    if free.len() < count {
        return Err(format!(
            "cannot listen on {count} of the ports {PORTS:?} at 127.0.0.1; check that programs may use loopback"
        ));
    }

    free.sort();
    Ok(free)
}

/// Calls the shell's `kill`, because the standard library can only send SIGKILL.
fn kill(signal: &str, pids: &[u32]) -> Result<(), String> {
    let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
    let line = format!("kill -{signal} {}", pids.join(" "));
    match Command::new("sh").args(["-c", &line]).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{line:?} failed: {status}")),
        Err(error) => Err(format!("cannot run sh: {error}")),
    }
}

/// The present time, in microseconds since the Unix epoch.
pub fn now() -> i64 {
    chrono::Utc::now().timestamp_micros()
}

/// The time between two timestamps, or zero if they are in the wrong order.
pub fn between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later - earlier).unwrap_or_default())
}
