//! Runs Redis as one process that has a write on disk before it answers.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub struct Redis {
    pub addr: SocketAddr,
    running: Child,
    _dir: tempfile::TempDir,
}

impl Redis {
    /// None if it is not installed. Debian has it as `redis-server`.
    pub fn start() -> Option<Self> {
        let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        // This folder is on the same disk as those of the replicas.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &addr.port().to_string()]);
        command.args(["--appendonly", "yes", "--appendfsync", "always"]);
        command.current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null());
        let running = command.spawn().inspect_err(|_| println!("Redis is not installed")).ok()?;
        let (redis, start) = (Self { addr, running, _dir: dir }, Instant::now());
        while TcpStream::connect(addr).is_err() {
            assert!(start.elapsed() < Duration::from_secs(30), "Redis does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
        Some(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.running.kill();
        let _ = self.running.wait();
    }
}
