//! The upkeep of a busy peer: the cost of siblings, freed memory, and a log that is stuck or fills the volume.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;

use nix::sys::stat::Mode;
use serde_json::json;

use super::crowd::{Crowd, Manner, request};
use crate::harness::{ask_json, metric};
use crate::order::cluster::{Cluster, get, put};
use crate::store::disk::SmallVolume;
use crate::support::depth::quick_or_deep;
use crate::support::require::require;
use crate::support::wait::until;

/// Clients that publish without a pause. The log escapes their text, so each line has over 1 kB.
fn fill_log(peer: SocketAddr) -> Crowd {
    let body = json!({ "payload": "\u{1}".repeat(256) }).to_string();
    Crowd::start(peer, 16, Manner::Repeats, request("POST /gossip", &body))
}

#[test]
fn a_sibling_is_written_to_the_disk_only_a_few_times() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let io = format!("/proc/{}/io", cluster.network.pid(peer));
    let written = || {
        let io = fs::read_to_string(&io).unwrap();
        io.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse::<usize>().unwrap()
    };
    // A client that has only this metadata has seen none of the siblings.
    let seen = ask_json(peer, "PUT /kvs/other", r#"{"value":1}"#).1["causal-metadata"].take();
    let before = written();
    for number in 0..100 {
        let body = json!({ "value": [number, "x".repeat(50_000)], "causal-metadata": seen });
        assert!(matches!(ask_json(peer, "PUT /kvs/k", &body.to_string()).0, 200 | 201));
    }
    assert_eq!(metric(peer, "store_siblings"), 99);
    let bytes = written() - before;
    assert!(bytes < 6 * 100 * 50_000, "{} MiB", bytes >> 20);
    assert!(metric(peer, "store_disk_bytes") > 100 * 50_000);
}

#[test]
#[cfg(target_env = "gnu")]
fn the_memory_of_deleted_keys_goes_back_to_the_system() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_processes(0..1)[0];
    let write_all = |field: &str, value: serde_json::Value| {
        for batch in 0..quick_or_deep(40, 100) {
            let writes: Vec<_> = (0..1_000)
                .map(|key| json!({ "key": format!("{batch}/{key}"), field: value }))
                .collect();
            assert_eq!(
                ask_json(peer, "POST /kvs", &json!({ "writes": writes }).to_string()).0,
                200
            );
        }
    };
    let empty = cluster.network.resident(peer);
    write_all("value", "v".repeat(500).into());
    let full = cluster.network.resident(peer);
    write_all("delete", true.into());
    until("half of the growth is gone", || {
        (cluster.network.resident(peer) < empty.midpoint(full)).then_some(())
    });
}

/// A pipe that is not read blocks its writer, as a frozen volume does.
#[test]
fn a_stuck_log_holds_up_no_client_and_counts_the_lines_that_it_drops() {
    let mut cluster = Cluster::on_loopback();
    let path = cluster.network.path("stuck");
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    let pipe = File::options().read(true).write(true).open(&path).unwrap();
    let peer = cluster.start_process_with(&[], &["--log-file", path.to_str().unwrap()]);
    let _publishers = fill_log(peer);
    until("a line is dropped", || (metric(peer, "log_lines_dropped_total") > 0).then_some(()));
    put(peer, "colour", "blue");
    assert_eq!(cluster.lock(peer, &[], "echo held").1, "held\n");
    let reading = pipe.try_clone().unwrap();
    let reader = std::thread::spawn(|| {
        BufReader::new(reading)
            .lines()
            .map(Result::unwrap)
            .find(|line| line.contains(" log lines dropped count="))
    });
    until("the log has a warning", || reader.is_finished().then_some(()));
    assert!(reader.join().unwrap().is_some_and(|line| line.contains(" WARN ")));
    // The peer has to end before its pipe is closed.
    drop(cluster);
}

#[test]
fn lines_are_counted_if_stdout_is_the_only_log_and_is_not_read() {
    let mut cluster = Cluster::on_loopback();
    let path = cluster.network.path("stuck");
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    let _pipe = File::options().read(true).write(true).open(&path).unwrap();
    let wrapper = ["sh", "-c", "exec \"$@\" > stuck", "sh"];
    let peer = cluster.start_process_with(&wrapper, &["--log-file", "/dev/null"]);
    let _publishers = fill_log(peer);
    until("a line is dropped", || (metric(peer, "log_lines_dropped_total") > 0).then_some(()));
}

#[test]
fn a_peer_without_room_for_the_store_is_not_ready_until_it_has_room() {
    require!(Mounts);
    let mut cluster = Cluster::on_loopback();
    let writer = cluster.start_processes(0..1)[0];
    let volume = SmallVolume::at(&cluster.network.path("small"));
    let data = volume.path.join("data");
    let full = cluster.start_process_with(&[], &["--data-dir", data.to_str().unwrap()]);
    (0..80).for_each(|key| put(writer, &key.to_string(), "x".repeat(500_000)));
    let is_ready = || ask_json(full, "GET /ready", "").0 == 200;
    until("it is not ready", || (!is_ready()).then_some(()));
    assert_eq!(metric(full, "not_ready{reason=\"data\"}"), 1);
    (1..80).for_each(|key| assert_eq!(ask_json(writer, &format!("DELETE /kvs/{key}"), "").0, 200));
    put(writer, "last", 1);
    until("it has caught up", || (is_ready() && get(full, "last") == 1).then_some(()));
}

#[test]
fn the_log_leaves_the_last_part_of_a_volume_to_the_data() {
    require!(Mounts);
    let mut cluster = Cluster::on_loopback();
    let volume = SmallVolume::at(&cluster.network.path("small"));
    let [data, log] =
        ["data", "log"].map(|name| volume.path.join(name).to_str().unwrap().to_owned());
    let peer = cluster.start_process_with(&[], &["--data-dir", &data, "--log-file", &log]);
    // Of 32 MiB, the reserve and this file leave less than 9 MiB, and the store keeps 2 MiB free.
    fs::write(volume.path.join("other"), vec![1; 18 << 20]).unwrap();
    let publishers = fill_log(peer);
    until("the lines would have taken the rest", || {
        (metric(peer, "log_lines_dropped_total") > 6_000).then_some(())
    });
    drop(publishers);
    let value = "x".repeat(100_000);
    put(peer, "k", value.as_str());
    assert_eq!(get(peer, "k"), value);
    assert!(fs::read_to_string(log).unwrap().contains(" log lines dropped count="));
}
