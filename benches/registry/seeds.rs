//! Runs seed processes in a folder of their own.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rumormill::net::secure::NetworkKey;
use rumormill::proto::machine::network::{DEFAULT_NETWORK, Network};

pub struct Seeds {
    pub network: Network,
    dir: tempfile::TempDir,
    addrs: Vec<SocketAddr>,
    running: Vec<Option<Child>>,
    options: Vec<&'static str>,
}

impl Seeds {
    pub fn start(count: usize) -> Self {
        Self::start_with(count, None)
    }

    /// Starts seeds whose links are encrypted if there is a key.
    pub fn start_with(count: usize, key: Option<&NetworkKey>) -> Self {
        let mut seeds = Self::prepare(count);
        if let Some(key) = key {
            let file = seeds.dir.path().join("key");
            fs::write(&file, key.line()).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
            seeds.options = vec!["--key-file", "key"];
        }
        (0..count).for_each(|place| seeds.run(place));
        seeds.wait_until_connected(count * (count - 1));
        seeds
    }

    /// Prepares seeds without starting them.
    pub fn prepare(count: usize) -> Self {
        // This folder is on a disk; /tmp may be in memory.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let held: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let mut addrs: Vec<SocketAddr> = held.iter().map(|l| l.local_addr().unwrap()).collect();
        addrs.sort();
        drop(held);
        let text: String = addrs.iter().map(|addr| format!("{addr}\n")).collect();
        fs::write(dir.path().join("config.txt"), text).unwrap();
        let network = Network::new(DEFAULT_NETWORK, addrs.iter().copied().map(Into::into));
        Self {
            network,
            dir,
            addrs,
            running: (0..count).map(|_| None).collect(),
            options: Vec::new(),
        }
    }

    pub fn addr(&self, place: usize) -> SocketAddr {
        self.addrs[place % self.addrs.len()]
    }

    /// The folder in which all of them run, with their CONFIG as `config.txt`.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// The registry folder of one seed.
    pub fn data(&self, place: usize) -> PathBuf {
        let addr = self.addr(place);
        self.dir.path().join(format!("data/seed-{}-{}", addr.ip(), addr.port()))
    }

    pub fn run(&mut self, place: usize) {
        let addr = self.addr(place);
        let child = Command::new(env!("CARGO_BIN_EXE_seed"))
            .args([&addr.ip().to_string(), &addr.port().to_string(), "config.txt"])
            .args(&self.options)
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        self.running[place] = Some(child.unwrap());
    }

    pub fn kill(&mut self, place: usize) {
        if let Some(mut child) = self.running[place].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub fn pid(&self, place: usize) -> u32 {
        self.running[place].as_ref().unwrap().id()
    }

    /// The number of lines that all seeds have logged.
    pub fn log_lines(&self) -> u64 {
        let log = fs::read_to_string(self.dir.path().join("outputfile.txt"));
        log.unwrap_or_default().lines().count() as u64
    }

    pub fn wait_until_connected(&self, lines: usize) {
        let start = Instant::now();
        loop {
            let log = fs::read_to_string(self.dir.path().join("outputfile.txt"));
            if log.unwrap_or_default().matches(" seed connected ").count() >= lines {
                return;
            }
            assert!(start.elapsed() < Duration::from_secs(20), "the seeds do not connect");
            // A file offers no event to wait for, so it is read repeatedly.
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        (0..self.running.len()).for_each(|place| self.kill(place));
    }
}
