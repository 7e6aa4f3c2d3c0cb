//! Runs etcd and Redis, each as one process that has a write on disk before it answers.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub struct Rival {
    pub name: &'static str,
    pub addr: SocketAddr,
    running: Child,
    _dir: tempfile::TempDir,
}

impl Rival {
    /// Starts those that are installed. Debian has them as `etcd-server` and `redis-server`.
    pub fn start_all() -> Vec<Self> {
        let held = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [etcd, raft, redis] = held.map(|listener| listener.local_addr().unwrap());
        let start_etcd = format!(
            "etcd --listen-client-urls http://{etcd} --advertise-client-urls http://{etcd} \
             --listen-peer-urls http://{raft} --initial-advertise-peer-urls http://{raft} \
             --initial-cluster default=http://{raft}"
        );
        let start_redis = format!(
            "redis-server --bind 127.0.0.1 --port {} --appendonly yes --appendfsync always",
            redis.port()
        );
        let all =
            [Self::start("etcd", etcd, &start_etcd), Self::start("Redis", redis, &start_redis)];
        all.into_iter().flatten().collect()
    }

    pub fn pid(&self) -> u32 {
        self.running.id()
    }

    fn start(name: &'static str, addr: SocketAddr, command: &str) -> Option<Self> {
        // This folder is on the same disk as those of the replicas.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut words = command.split(' ');
        let mut command = Command::new(words.next()?);
        command.args(words).current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null());
        let running = command.spawn().inspect_err(|_| println!("{name} is not installed")).ok()?;
        let (rival, start) = (Self { name, addr, running, _dir: dir }, Instant::now());
        while TcpStream::connect(addr).is_err() {
            assert!(start.elapsed() < Duration::from_secs(30), "{name} does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
        Some(rival)
    }
}

impl Drop for Rival {
    fn drop(&mut self) {
        let _ = self.running.kill();
        let _ = self.running.wait();
    }
}
