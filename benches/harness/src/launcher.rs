//! The folder of a network, and the commands that start its seeds and peers.

use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::command::clean_command;
use crate::ports::Reserved;
use crate::running::output;

/// The name of the file with the seeds.
pub const CONFIG: &str = "c";
/// The name of the file with [`Launch::key`].
const KEY_FILE: &str = "key";

/// The settings that all seeds and peers of a network share.
#[derive(Clone, Default)]
pub struct Launch {
    /// The folder with `seed` and `peer`. The tests leave it empty, and name each program by its path.
    pub programs: PathBuf,
    /// The parent of the network's folder. A benchmark needs one on a disk, and `/tmp` may be in memory.
    pub scratch: PathBuf,
    /// A command that runs each process, or nothing.
    pub wrapper: &'static [&'static str],
    pub options: &'static [&'static str],
    /// The text of the network's key file.
    pub key: Option<String>,
}

/// The [`Launch`] of the programs that cargo has built for the calling benchmark.
#[macro_export]
macro_rules! this_build {
    () => {
        $crate::Launch::new(
            std::path::Path::new(env!("CARGO_BIN_EXE_peer")).parent().unwrap(),
            env!("CARGO_TARGET_TMPDIR"),
        )
    };
}

impl Launch {
    pub fn new(programs: impl AsRef<Path>, scratch: impl Into<PathBuf>) -> Self {
        let programs = programs.as_ref().canonicalize().expect("a folder with seed and peer");
        Self { programs, scratch: scratch.into(), ..Self::default() }
    }

    pub fn with_key(self) -> Self {
        Self { key: Some(generate_key(&self.programs.join("peer"))), ..self }
    }
}

/// Makes the commands of one network, which all run in one temporary folder.
///
/// The folder has CONFIG, the key, the shared log and the data of all processes. A drop removes it and frees the
/// reserved ports, so the processes have to end first.
pub struct Launcher {
    launch: Launch,
    seeds: Vec<SocketAddr>,
    folder: tempfile::TempDir,
    reserved: Vec<Reserved>,
}

impl Launcher {
    /// Makes the folder with CONFIG and the key. In a network without seeds each peer needs `--peers`.
    pub fn new(launch: Launch, seeds: &[SocketAddr]) -> Self {
        let folder = tempfile::tempdir_in(&launch.scratch).unwrap();
        let launcher = Self { launch, seeds: seeds.to_vec(), folder, reserved: Vec::new() };

        launcher.write_config(seeds);
        if let Some(key) = &launcher.launch.key {
            launcher.write_as(KEY_FILE, key, 0o600);
        }
        launcher
    }

    // Addresses.

    /// An address that no other program gets while this launcher exists.
    pub fn reserve(&mut self, ip: Ipv4Addr) -> SocketAddr {
        self.reserved.push_mut(Reserved::on(ip)).addr
    }

    /// Reserves the address of another seed, which CONFIG does not list yet.
    pub fn reserve_seed(&mut self, ip: Ipv4Addr) -> SocketAddr {
        let seed = self.reserve(ip);
        self.seeds.push(seed);
        seed
    }

    pub fn seed_addresses(&self) -> &[SocketAddr] {
        &self.seeds
    }

    /// The address of a seed. Rising numbers give each seed in turn.
    pub fn seed_address(&self, number: usize) -> SocketAddr {
        self.seeds[number % self.seeds.len()]
    }

    // Commands.

    /// A [`clean_command`] that runs in the folder, has no input, and discards its stdout. `wrapper` is a command
    /// that runs the program, such as `ip netns exec NAME`, or nothing.
    pub fn wrapped(&self, wrapper: &[&str], program: impl AsRef<OsStr>) -> Command {
        let mut words = wrapper.iter().map(OsStr::new).chain([program.as_ref()]);
        let mut command = clean_command(words.next().unwrap());
        command.args(words).current_dir(self.root()).stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// The command of the seed or the peer at an address. The caller may append options.
    pub fn node_command(&self, wrapper: &[&str], program: &str, addr: SocketAddr) -> Command {
        let wrapper = [wrapper, self.launch.wrapper].concat();
        let mut command = self.wrapped(&wrapper, self.launch.programs.join(program));
        command.args(self.node_arguments(addr));
        command
    }

    /// The first arguments of a seed or a peer, such as `127.0.0.1 5000 c --key-file key`.
    pub fn node_arguments(&self, addr: SocketAddr) -> Vec<String> {
        let (ip, port) = (addr.ip().to_string(), addr.port().to_string());
        let mut arguments = vec![ip.as_str(), &port];
        if !self.seeds.is_empty() {
            arguments.push(CONFIG);
        }
        if self.launch.key.is_some() {
            arguments.extend(["--key-file", KEY_FILE]);
        }
        arguments.extend(self.launch.options);
        arguments.into_iter().map(str::to_owned).collect()
    }

    // Files.

    pub fn root(&self) -> &Path {
        self.folder.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// The data directory of the `seed` or the `peer` at an address.
    pub fn data(&self, role: &str, addr: SocketAddr) -> PathBuf {
        self.path(&format!("data/{role}-{}-{}", addr.ip(), addr.port()))
    }

    /// The shared log so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("outputfile.txt")).unwrap_or_default()
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Writes a file with these permissions, such as a key or a script.
    #[cfg_attr(windows, expect(unused_variables, reason = "Windows has no such permissions"))]
    pub fn write_as(&self, name: &str, text: &str, mode: u32) {
        self.write(name, text);
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
    }

    pub fn write_config(&self, seeds: &[SocketAddr]) {
        self.write(CONFIG, &seeds.iter().map(|seed| format!("{seed}\n")).collect::<String>());
    }
}

/// A new key, as `--generate-key` of this `peer` program prints it.
pub fn generate_key(peer: &Path) -> String {
    let output = output(clean_command(peer).arg("--generate-key"));
    assert!(output.status.success() && output.stderr.is_empty());
    let key = String::from_utf8(output.stdout).unwrap();
    assert!(key.trim_end().len() == 64 && key.ends_with('\n'), "{key:?}");
    key
}
