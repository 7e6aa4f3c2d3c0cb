//! The files of a replica: damaged, missing, restored, and on a full volume.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::replicas::{Replicas, ask, get, put};
use crate::harness::{Piped, Running};
use crate::support::process::clean_command;
use crate::support::require::require;
use crate::support::wait::until;

/// Starts the first replica alone, with its data in `dir`.
fn start(replicas: &mut Replicas, dir: &Path) {
    replicas.start(0, &[replicas.addrs[0]], &["--data-dir", dir.to_str().unwrap()]);
}

fn start_ready(replicas: &mut Replicas, dir: &Path) {
    start(replicas, dir);
    replicas.wait_for_view(&[0]);
}

fn keys(addr: SocketAddr) -> usize {
    get(addr, "/kvs").unwrap().1["keys"].as_array().unwrap().len()
}

/// A replica with a backup of its one key. It was killed with 100 more keys in its journal.
struct Crashed {
    replicas: Replicas,
    dir: PathBuf,
    journal: PathBuf,
    backup: Vec<u8>,
}

impl Crashed {
    fn new() -> Self {
        let mut replicas = Replicas::on_loopback(1);
        let (addr, dir) = (replicas.addrs[0], replicas.path("own"));
        start_ready(&mut replicas, &dir);
        put(addr, "first", json!(0));
        assert_eq!(replicas.stop(0, "TERM"), Some(0));
        let files = dir.join(format!("peer-{}-{}", addr.ip(), addr.port()));
        let backup = fs::read(files.join("store.redb")).unwrap();
        start_ready(&mut replicas, &dir);
        (0..100).for_each(|key| drop(put(addr, &format!("k{key}"), json!(key))));
        replicas.kill(0);
        Self { replicas, journal: files.join("store.journal"), dir, backup }
    }

    /// Checks that a start is refused with these words, and changes no journal.
    fn is_refused(&mut self, words: &str) {
        let before = fs::read(&self.journal).ok();
        start(&mut self.replicas, &self.dir);
        let (code, error) = self.replicas.network.end(self.replicas.addrs[0]);
        assert!(code == Some(1) && error.lines().count() == 1, "{code:?} {error}");
        for part in ["store.journal", words, "create an empty file"] {
            assert!(error.contains(part), "{part:?} is not in {error}");
        }
        assert_eq!(fs::read(&self.journal).ok(), before);
    }

    /// Starts with this journal. Returns the number of keys.
    fn keys_with(&mut self, journal: &[u8]) -> usize {
        fs::write(&self.journal, journal).unwrap();
        start_ready(&mut self.replicas, &self.dir);
        keys(self.replicas.addrs[0])
    }
}

#[test]
fn a_damaged_or_missing_journal_stops_the_start_and_is_kept() {
    let mut crashed = Crashed::new();
    let whole = fs::read(&crashed.journal).unwrap();
    // The second one is in the last record.
    for at in [whole.len() / 10, whole.len() - 30] {
        let mut changed = whole.clone();
        changed[at] ^= 4;
        fs::write(&crashed.journal, changed).unwrap();
        crashed.is_refused("damaged");
    }
    fs::remove_file(&crashed.journal).unwrap();
    crashed.is_refused("missing");
    assert_eq!(crashed.keys_with(&whole), 101);
    assert!(!crashed.replicas.log().contains("journal incomplete"));
}

#[test]
fn a_journal_that_ends_early_is_replayed_with_a_warning() {
    let mut crashed = Crashed::new();
    let whole = fs::read(&crashed.journal).unwrap();
    assert_eq!(crashed.keys_with(&whole[..whole.len() - 30]), 100);
    assert!(crashed.replicas.log().contains("journal incomplete"));
}

#[test]
fn a_journal_is_not_replayed_into_a_restored_database() {
    let mut crashed = Crashed::new();
    fs::write(crashed.journal.with_file_name("store.redb"), &crashed.backup).unwrap();
    crashed.is_refused("newer copy");
    assert_eq!(crashed.keys_with(b""), 1);
}

#[test]
fn restarts_do_not_prolong_a_time_to_live() {
    let mut replicas = Replicas::on_loopback(3);
    let addrs = replicas.addrs.clone();
    replicas.start_all(&[]);
    replicas.wait_for_view(&[0, 1, 2]);
    let written = ask(addrs[0], "PUT", "/kvs/token", &json!({"value": 1, "ttl": "1h"})).unwrap();
    let (since, seen) = (Instant::now(), json!({"causal-metadata": written.1["causal-metadata"]}));
    // The replicas stop cleanly, crash, and lose their disk.
    for (place, signal) in [(0, "TERM"), (1, "KILL"), (2, "KILL")] {
        assert_eq!(ask(addrs[place], "GET", "/kvs/token", &seen).unwrap().0, 200);
        replicas.stop(place, signal);
        until("time has passed", || (since.elapsed() > Duration::from_secs(1)).then_some(()));
        replicas.start(place, &addrs, if place == 2 { &["--ephemeral"] } else { &[] });
        replicas.wait_for_view(&[0, 1, 2]);
        let passed = since.elapsed();
        let (_, found) = ask(addrs[place], "GET", "/kvs/token", &seen).unwrap();
        let left = humantime::parse_duration(found["expires_in"].as_str().unwrap()).unwrap();
        let most = Duration::from_millis(3_600_500) - passed;
        assert!(found["ttl"] == "1h" && left < most && left > most / 2, "{found} after {passed:?}");
    }
}

/// A small file system in a mount namespace of its own.
pub struct SmallVolume {
    _holder: Running,
    pub path: PathBuf,
}

impl SmallVolume {
    pub fn at(dir: &Path) -> Self {
        Self::of_size(dir, 32)
    }

    fn of_size(dir: &Path, mebibytes: usize) -> Self {
        fs::create_dir(dir).unwrap();
        let mount = format!("mount -t tmpfs -o size={mebibytes}m tmpfs \"$0\" && echo && exec cat");
        let mut holder =
            Piped::console(clean_command("unshare").args(["-m", "sh", "-c", &mount]).arg(dir));
        holder.hear();
        let path = format!("/proc/{}/root{}", holder.process.0.id(), dir.display()).into();
        Self { _holder: holder.process, path }
    }

    /// Takes all free space, as another program would.
    fn fill(&self) {
        let file = fs::File::options().create(true).append(true).open(self.path.join("other"));
        let mut file = file.unwrap();
        while file.write_all(&[1; 4_096]).is_ok() {}
    }
}

#[test]
fn a_full_volume_refuses_values_and_still_starts_and_deletes() {
    require!(Mounts);
    let mut replicas = Replicas::on_loopback(1);
    let (addr, volume) = (replicas.addrs[0], SmallVolume::at(&replicas.path("small")));
    let dir = volume.path.join("data");
    start_ready(&mut replicas, &dir);
    let value = json!({"value": "x".repeat(50_000)});
    let write = |key: usize| ask(addr, "PUT", &format!("/kvs/k{key}"), &value).unwrap();
    let written = (0..).find(|key| write(*key).0 != 201).unwrap();
    let (status, refusal) = write(written + 1);
    assert!(written > 200 && (status == 507 || status == 201), "{written} keys, then {refusal}");
    let written = written + usize::from(status == 201);
    for signal in ["KILL", "TERM"] {
        volume.fill();
        replicas.stop(0, signal);
        volume.fill();
        start_ready(&mut replicas, &dir);
        assert_eq!(keys(addr), written);
        let (status, refusal) = write(written + 2);
        assert!(status == 507 && refusal["error"].as_str().unwrap().contains("Disk is full"));
    }
    for key in (0..written - 1).filter(|key| key % 3 > 0) {
        assert_eq!(ask(addr, "DELETE", &format!("/kvs/k{key}"), &Value::Null).unwrap().0, 200);
    }
    let left = keys(addr);
    until("the deletes have made room", || (write(1).0 == 201).then_some(()));
    replicas.kill(0);
    start_ready(&mut replicas, &dir);
    assert_eq!(keys(addr), left + 1);
}

#[test]
fn a_peer_whose_values_were_all_rewritten_catches_up_without_a_second_room_for_them() {
    require!(Mounts);
    const KEYS: usize = 48;
    let mut replicas = Replicas::on_loopback(2);
    let addrs = replicas.addrs.clone();

    // The volume has room for the old values, for the new ones in the journal, and for some pages.
    let volume = SmallVolume::of_size(&replicas.path("small"), 88);
    let options = ["--data-dir", volume.path.to_str().unwrap()];
    let write_all = |letter: &str| {
        let value = json!(letter.repeat(500_000));
        (0..KEYS).for_each(|key| drop(put(addrs[0], &format!("k{key}"), value.clone())));
    };
    let has_all = |letter: char| {
        let has = |key| {
            let (_, found) = get(addrs[1], &format!("/kvs/k{key}"))?;
            found["value"].as_str()?.starts_with(letter).then_some(())
        };
        until("it has the values", || has(0).and(has(KEYS - 1)));
    };

    replicas.start(0, &addrs[..1], &["--ephemeral"]);
    replicas.start(1, &addrs[..1], &options);
    replicas.wait_for_view(&[0, 1]);
    write_all("a");
    has_all('a');
    assert_eq!(replicas.stop(1, "TERM"), Some(0));

    write_all("b");
    replicas.start(1, &addrs[..1], &options);
    replicas.wait_for_view(&[0, 1]);
    has_all('b');

    let dir = volume.path.join(format!("peer-{}-{}", addrs[1].ip(), addrs[1].port()));
    until("the database has taken the journal", || {
        (fs::metadata(dir.join("store.journal")).ok()?.len() < 500_000).then_some(())
    });
}

#[test]
fn a_stop_on_a_full_volume_warns_that_the_store_still_needs_its_journal() {
    require!(Mounts);
    let mut cluster = crate::order::cluster::Cluster::on_loopback();
    let volume = SmallVolume::at(&cluster.network.path("small"));
    let data = volume.path.join("data");
    let peer = cluster.network.sandbox.reserve(cluster.network.host);
    // The peer has no reserve, as after another program has taken that space.
    fs::create_dir_all(data.join(format!("peer-{}-{}/store.reserve", peer.ip(), peer.port())))
        .unwrap();
    let options = ["--http", &peer.to_string(), "--data-dir", data.to_str().unwrap()];
    let value = json!({ "value": "x".repeat(300_000) });
    // On a slow machine the value may be in the database before the volume is full.
    let has_warned = (0..10).any(|key| {
        cluster.network.start_peer_on(peer, &options);
        crate::harness::wait_until_ready(peer);
        assert_eq!(ask(peer, "PUT", &format!("/kvs/{key}"), &value).unwrap().0, 201);
        volume.fill();
        assert_eq!(cluster.network.stop(peer, "TERM").0, Some(0));
        fs::remove_file(volume.path.join("other")).unwrap();
        cluster.network.log.read_more();
        cluster.network.log.events("stop incomplete").next().is_some()
    });
    assert!(has_warned);
}

#[test]
fn a_full_disk_is_named_in_the_log_and_in_the_reason_of_a_ready_peer() {
    require!(Mounts);
    let fleet = crate::fleet::members::Fleet::new();
    let volume = SmallVolume::at(&fleet.sandbox.path("small"));
    let peer = fleet.start(&format!("--data-dir {}", volume.path.display()));
    let is_full = || peer.get("/ready")["reason"].as_str().unwrap().contains("the disk is full");
    let write = || peer.ask("PUT /kvs/k", &json!({ "value": 1 })).0;
    assert!(!is_full());
    volume.fill();
    until("the reason names the disk before any write", || is_full().then_some(()));
    assert_eq!(write(), 507);
    let log = fleet.until_file("outputfile.txt", |log| log.contains("the disk is full"));
    assert!(!log.contains("limit=store_bytes"), "{log}");
    fs::remove_file(volume.path.join("other")).unwrap();
    until("the disk has room", || (!is_full()).then_some(()));
    assert_eq!(write(), 201);
}
