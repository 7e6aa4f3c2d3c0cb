//! `require!`, for tests that need a right or a tool that not every machine has.
//!
//! ```ignore
//! use crate::support::require::require;
//!
//! require!(Mounts, Program("nginx"));
//! ```
//!
//! With `CI=true` a missing need fails the test. Elsewhere the test returns, after a notice on the
//! terminal.

#![allow(unused_imports, unused_macros)] // not every test program has needs

use std::io::Write;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Paths at which Debian and other distributions install libfaketime.
const FAKETIME_PATHS: [&str; 4] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];

/// A right or a tool that a test needs.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// Root, with the right to run a program as another user (`setpriv`).
    Root,
    /// Mounts in a namespace of the test (`unshare -m`).
    Mounts,
    /// Network namespaces with a bridge and veth pairs (`ip`).
    Namespaces,
    /// libfaketime. [`faketime`] returns its path.
    Faketime,
    /// A program on `PATH`.
    Program(&'static str),
    /// A Python that can import this module. [`python_with`] returns it.
    Python(&'static str),
}

impl Need {
    /// Whether this machine meets the need. A right is tested by using it once.
    fn is_met(self) -> bool {
        match self {
            Self::Root => succeeds("setpriv --reuid 10001 --regid 10001 --clear-groups true"),
            Self::Mounts => succeeds("unshare -m mount -t tmpfs tmpfs /tmp"),
            Self::Namespaces => succeeds(
                "unshare -nm sh -c 'ip link add name br0 type bridge && \
                 ip link add name v0 type veth peer name v1'",
            ),
            Self::Faketime => find_faketime().is_some(),
            Self::Program(name) => is_on_path(name),
            Self::Python(module) => find_python(module).is_some(),
        }
    }

    fn description(self) -> String {
        match self {
            Self::Root => "root (run as root, with setpriv of util-linux)".into(),
            Self::Mounts => "the right to mount (run as root, with unshare of util-linux)".into(),
            Self::Namespaces => "network namespaces (run as root, with ip of iproute2)".into(),
            Self::Faketime => "libfaketime (install that package)".into(),
            Self::Program(name) => format!("the program {name} (install it on PATH)"),
            Self::Python(module) => format!("Python with {module} (install python3-{module})"),
        }
    }
}

/// Runs a shell command without input or output, and returns whether its exit code is 0.
fn succeeds(line: &str) -> bool {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    shell.status().is_ok_and(|status| status.success())
}

fn is_on_path(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| {
        let file = dir.join(format!("{name}{}", std::env::consts::EXE_SUFFIX)).metadata().ok();
        #[cfg(unix)]
        let file = file.filter(|file| file.permissions().mode() & 0o111 != 0);
        file.is_some_and(|file| file.is_file())
    })
}

/// A Python that can import this module. Debian's packages are for its own Python, which may not be
/// the first on `PATH`.
fn find_python(module: &str) -> Option<&'static str> {
    ["python3", "/usr/bin/python3"]
        .into_iter()
        .find(|python| succeeds(&format!("{python} -c 'import {module}'")))
}

/// The program for a test that starts with `require!(Python(module))`.
pub fn python_with(module: &str) -> &'static str {
    find_python(module).expect("the test starts with require!(Python(..))")
}

fn find_faketime() -> Option<&'static str> {
    FAKETIME_PATHS.into_iter().find(|library| Path::new(library).exists())
}

/// The path of libfaketime, for `LD_PRELOAD`. Call it after `require!(Faketime)`.
pub fn faketime() -> &'static str {
    find_faketime().expect("the test starts with require!(Faketime)")
}

/// Whether this machine meets all `needs`. If not, it panics with `CI=true`, and elsewhere prints a
/// notice that names `skipped`: the whole test, or the part that is left out.
#[track_caller]
pub fn available(needs: &[Need], skipped: &str) -> bool {
    let missing: Vec<String> =
        needs.iter().filter(|need| !need.is_met()).map(|need| need.description()).collect();
    if missing.is_empty() {
        return true;
    }

    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let missing = missing.join(" and ");
    let in_ci = std::env::var("CI").is_ok_and(|value| value == "true" || value == "1");
    assert!(!in_ci, "{test} needs {missing}; with CI=true nothing is skipped");

    // The test harness hides what `eprintln!` prints in a test that passes, but not a direct write.
    let notice = format!("SKIPPED {skipped}: {test} needs {missing}\n");
    std::io::stderr().write_all(notice.as_bytes()).expect("stderr is open");
    false
}

/// Prints once which tests this system leaves out.
pub fn name_omitted_tests() {
    static NOTICE: std::sync::Once = std::sync::Once::new();
    let omitted = match std::env::consts::OS {
        "linux" => return,
        "windows" => "signals, file permissions, a Unix shell or Linux's sockets",
        _ => "Linux's proc file system or its sockets",
    };

    let notice =
        format!("SKIPPED the tests that need {omitted}; run them and `cargo deep` on Linux\n");
    NOTICE.call_once(|| std::io::stderr().write_all(notice.as_bytes()).expect("stderr is open"));
}

/// Returns from the test unless this machine meets each [`Need`]. See [`available`].
macro_rules! require {
    ($($need:ident $(($name:expr))?),+ $(,)?) => {{
        use $crate::support::require::{Need, available};
        if !available(&[$(Need::$need $(($name))?),+], "the test") {
            return;
        }
    }};
}
pub(crate) use require;
