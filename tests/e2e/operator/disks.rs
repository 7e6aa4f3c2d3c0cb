//! Full disks, damaged files, and a lack of file descriptors.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::harness::{Running, Sandbox, free_address};
use crate::support::process::{PEER, clean_command};
use crate::support::require::require;
use crate::support::wait::until;

#[test]
fn a_seed_reports_a_full_disk_and_the_fix() {
    require!(Mounts);
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("small")).unwrap();
    let line = format!(
        "exec unshare -m sh -c 'mount -t tmpfs -o size=3m tmpfs small && {}'",
        sandbox.seed_line("--data-dir small")
    );
    let mut seed = sandbox.start(&line);
    // The first record needs a larger file. Later ones may fit into the existing one.
    let votes = format!("seed {} voting from now on", sandbox.seed());
    until("it votes", || sandbox.log().contains(&votes).then_some(()));
    // Fills the rest of the disk, one byte at a time at the end.
    let small = format!("/proc/{}/root{}", seed.0.id(), sandbox.path("small").display());
    let fill = format!(
        "for size in 4096 1; do dd if=/dev/zero bs=$size oflag=append conv=notrunc of={small}/full; done"
    );
    let _ = clean_command("sh").args(["-c", &fill]).output().unwrap();
    let peers: Vec<Running> = (0..3)
        .map(|_| sandbox.start(&sandbox.node_line(PEER, free_address(), "--ephemeral")))
        .collect();
    let (code, said, _) = seed.end();
    drop(peers);
    assert_eq!(code, Some(1));
    for part in ["small", "No space left on device", "free some space", "start it again"] {
        assert!(said.contains(part), "{part:?} is not in {said:?}");
    }
    assert_eq!(said.lines().count(), 1, "{said:?}");
    let log = sandbox.log();
    let error = log.lines().find(|line| line.contains(" disk failed "));
    let error = error.unwrap_or_else(|| panic!("no line about the disk in {log}"));
    assert!(error.contains(" ERROR seed ") && error.contains("No space left"), "{error}");
}

#[test]
fn a_log_on_a_full_disk_cuts_only_its_last_line_and_is_reported_once() {
    require!(Mounts);
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("small")).unwrap();
    let line = format!(
        "exec unshare -m sh -c 'mount -t tmpfs -o size=64k tmpfs small && {}'",
        sandbox.seed_line("--ephemeral --log-file small/log")
    );
    let mut seed = sandbox.start(&line);
    let log = format!("/proc/{}/root{}/log", seed.0.id(), sandbox.path("small").display());
    let read = || fs::read_to_string(&log).unwrap_or_default();
    until("it listens", || read().contains(" listening ").then_some(()));
    // Each stranger causes a log line, until the disk is full.
    for _ in 0..1_000 {
        let mut stream = TcpStream::connect(sandbox.seed()).unwrap();
        let _ = stream.write_all(b"GET / HTTP/1.1\r\n\r\n");
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let text = read();
    assert!(text.len() > 60_000, "{} bytes: the disk is not full", text.len());
    let (whole_lines, _cut) = text.rsplit_once('\n').unwrap();
    for line in whole_lines.lines() {
        let time = line.split(' ').next().unwrap_or_default();
        assert!(chrono::DateTime::parse_from_rfc3339(time).is_ok(), "{line:?}");
        assert!(line.contains(&format!(" seed {} ", sandbox.seed())), "{line:?}");
    }
    seed.signal("TERM");
    let (code, said, _) = seed.end();
    assert_eq!(code, Some(0), "the node goes on");
    assert!(said.contains("cannot write the log") && said.lines().count() == 1, "{said:?}");
}

#[test]
fn a_file_of_zero_bytes_is_refused_as_damaged() {
    let sandbox = Sandbox::new();
    let at = free_address();
    for (dir, name, line) in [
        (sandbox.data("seed", sandbox.seed()), "registry.redb", sandbox.seed_line("")),
        (sandbox.data("peer", at), "store.redb", sandbox.node_line(PEER, at, "")),
    ] {
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(name), "").unwrap();
        let (code, said, _) = sandbox.start(&line).end();
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains(name) && said.contains("damaged"), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
        assert_eq!(fs::read(dir.join(name)).unwrap(), b"", "left as it was");
    }
}

#[test]
fn lack_of_descriptors_is_logged_once_a_minute() {
    let sandbox = Sandbox::new();
    let limited = format!("ulimit -n 24; {}", sandbox.seed_line("--ephemeral"));
    let _seed = sandbox.start(&limited);
    let listening = format!("seed {} listening", sandbox.seed());
    until("it listens", || sandbox.log().contains(&listening).then_some(()));
    let crowd: Vec<TcpStream> =
        (0..40).map(|_| TcpStream::connect(sandbox.seed()).unwrap()).collect();
    let told = || sandbox.log().lines().filter(|line| line.contains("accept failed")).count();
    until("it says so", || (told() > 0).then_some(()));
    // This test needs time to pass, and waits for no event.
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(told(), 1);
    drop(crowd);
}
