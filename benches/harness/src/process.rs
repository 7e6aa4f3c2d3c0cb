//! One process of any program.

use std::net::{SocketAddr, TcpListener};
use std::process::{Child, ChildStdin, ChildStdout, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Addresses on loopback that were free a moment ago, in ascending order.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let held: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let mut free: Vec<_> = held.iter().map(|listener| listener.local_addr().unwrap()).collect();
    free.sort();
    free
}

/// A process that is killed when it is dropped.
pub struct Process {
    command: Command,
    child: Child,
}

fn spawn(command: &mut Command) -> Child {
    let child = command.spawn();
    child.unwrap_or_else(|error| panic!("cannot run {command:?}: {error}; is it installed?"))
}

impl Process {
    pub fn start(mut command: Command) -> Self {
        Self { child: spawn(&mut command), command }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Takes the input and the output, if the command has made both of them pipes.
    pub fn take_pipes(&mut self) -> Option<(ChildStdin, ChildStdout)> {
        self.child.stdin.take().zip(self.child.stdout.take())
    }

    /// Lets all threads run on one core only.
    pub fn pin(&self, core: usize) {
        let (core, pid) = (core.to_string(), self.pid().to_string());
        let output = Command::new("taskset").args(["-a", "-p", "-c", &core, &pid]).output();
        assert!(output.unwrap().status.success(), "this needs two cores");
    }

    fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            kill(Pid::from_raw(self.pid().cast_signed()), signal).unwrap();
        }
    }

    /// Stops the process from running, and leaves its sockets open.
    pub fn hang(&mut self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Lets the process run again after [`Self::hang`].
    pub fn resume(&mut self) {
        self.signal(Signal::SIGCONT);
    }

    /// Lets the process end in order, and waits for that.
    pub fn stop(&mut self) {
        self.signal(Signal::SIGTERM);
        self.child.wait().unwrap();
    }

    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.child.wait().unwrap();
    }

    /// Runs the same command again. A process that still runs is killed first.
    pub fn restart(&mut self) {
        self.kill();
        self.child = spawn(&mut self.command);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
