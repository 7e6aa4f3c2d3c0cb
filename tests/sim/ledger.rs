//! The ledger: exact costs of each kind of work, so that none rises unseen (docs/testing.md).
//!
//! `tests/fixtures/ledger.txt` has the counts. A row is the work of all nodes for one event: the
//! counts of a network with such events, less those of its idle twin. All networks have three seeds
//! and a key. A row of a start is the work for each peer when all start at once, until 15 s after
//! the last one is ready. The second table has the seconds that each trouble of `outages` costs.
//!
//! `RUMORMILL_WRITE_LEDGER=1 cargo test --profile deep --test sim no_cost_has` writes the file
//! anew. Its commit gives the reason.

use std::fmt::Write;
use std::fs;
use std::sync::Mutex;
use std::time::Duration;

use super::chaos::for_all;
use super::mass_start::{Fleet, Machine, Start};
use super::order::{release, take};
use super::outages::recovery_times;
use super::watch::Watch;
use super::workload::{Job, Workload, value};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/ledger.txt");
const COLUMNS: [&str; 7] =
    ["connections", "frames", "bytes", "turns", "disk-writes", "log-lines", "bytes-of-a-key"];
/// The part by which a count may differ from the file, and the amount for small counts, which the
/// idle traffic blurs.
const COUNT_TOLERANCE: (f64, f64) = (0.03, 0.2);
/// The same for seconds. Those depend on the moment at which a trouble meets the timers.
const TIME_TOLERANCE: (f64, f64) = (0.25, 1.0);
/// A number whose network has a key, and only nodes of this release.
const NUMBER: u64 = 7;
/// Time in which a new network finds its paths.
const SETTLING: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);

type Counts = [f64; COLUMNS.len()];

/// A kind of event: its name, its number in a run, the time for each, and a function that causes
/// the one with a number.
type Row = (&'static str, u32, Duration, fn(&mut Workload, usize));

const OFTEN: Duration = Duration::from_millis(50);
const RARELY: Duration = Duration::from_secs(4);
const ROWS: [Row; 6] = [
    ("message", 200, OFTEN, |load, turn| offer(load, turn, &Job::Publish(128))),
    ("write", 200, OFTEN, |load, turn| offer(load, turn, &Job::Write(value(100)))),
    ("lock", 200, OFTEN, |load, turn| {
        let id = load.peers[turn % load.peers.len()];
        let (held, ..) = take(load, id, "job");
        release(load, id, held);
    }),
    ("join", 3, RARELY, |load, _| _ = load.add_peer()),
    ("death", 3, RARELY, |load, turn| load.crash(load.peers[load.peers.len() / 2 + turn])),
    ("idle-minute", 1, MINUTE, |_, _| {}),
];

const STARTS: [(&str, Start, Machine); 4] = [
    ("start-fast", Start::First, Machine::Fast),
    ("start-slow", Start::First, Machine::Slow),
    ("restart-fast", Start::WithData, Machine::Fast),
    ("restart-slow", Start::WithData, Machine::Slow),
];
const FLEET: u32 = 100;

/// The members take turns.
fn offer(load: &mut Workload, turn: usize, job: &Job) {
    load.offer(load.peers[turn % load.peers.len()], job, 1, Duration::ZERO);
}

/// The counts of a settled network in which `cause` runs `times` times.
fn counts(members: usize, (_, times, interval, cause): Row) -> Counts {
    let mut load = Workload::new(NUMBER, 3, members);
    load.world.checks = None;
    load.run_for(SETTLING);
    load.other_replies = Some(Vec::new());
    load.world.watch = Some(Box::new(Watch::with_bytes()));
    let began = load.world.now;
    for turn in 0..times {
        cause(&mut load, turn as usize);
        load.run_for((began + interval * (turn + 1)).since(load.world.now));
    }
    let (watch, keys) = (load.world.watch.as_ref().unwrap(), load.written.len().max(1));
    let stored = load.world.nodes[load.peers[0]].peer().unwrap().replica().store().bytes();
    counts_for_each(watch, times, stored / keys)
}

fn counts_for_each(watch: &Watch, times: u32, bytes_of_a_key: usize) -> Counts {
    let Watch { frames, sent, turns, disk_writes, shown_lines, .. } = *watch;
    let sums = [watch.connections(), frames, sent.unwrap(), turns, disk_writes, shown_lines];
    let [connections, frames, bytes, turns, writes, lines] =
        sums.map(|sum| sum as f64 / f64::from(times));
    [connections, frames, bytes, turns, writes, lines, bytes_of_a_key as f64]
}

fn cost_of_start(start: Start, machine: Machine) -> Counts {
    let mut fleet = Fleet::new(FLEET, start);
    fleet.start(machine, Watch::with_bytes()).expect("it settles");
    counts_for_each(&fleet.world.watch.unwrap(), FLEET, 0)
}

fn cost(members: usize, row @ (_, times, interval, _): Row) -> Counts {
    let mut cost = counts(members, row);
    if interval < MINUTE {
        let idle = counts(members, ("", times, interval, |_, _| {}));
        cost.iter_mut().zip(idle).for_each(|(count, idle)| *count -= idle);
    }
    cost
}

fn table() -> String {
    let rows: Vec<_> =
        [10, 100].iter().flat_map(|members| ROWS.map(|row| (*members, row))).collect();
    let costs =
        for_all(0..(rows.len() + STARTS.len()) as u64, |place| match rows.get(place as usize) {
            Some((members, row)) => (row.0, *members, cost(*members, *row)),
            None => {
                let (name, start, machine) = STARTS[place as usize - rows.len()];
                (name, FLEET as usize, cost_of_start(start, machine))
            }
        });
    let mut text = format!(
        "{:<12}{:>8}{}\n",
        "event",
        "members",
        COLUMNS.map(|name| format!("{name:>15}")).concat()
    );
    for (name, members, cost) in costs {
        let _ = writeln!(
            text,
            "{name:<12}{members:>8}{}",
            cost.map(|count| format!("{count:>15.1}")).concat()
        );
    }
    text
}

/// The figures of `measured` that are too far from those of `recorded`. Each row begins with
/// `labels` words.
fn differences(recorded: &str, measured: &str, labels: usize, (part, least): (f64, f64)) -> String {
    let [recorded, measured] = [recorded, measured].map(|table| {
        table.lines().map(|row| row.split_whitespace().collect()).collect::<Vec<Vec<_>>>()
    });
    assert_eq!(recorded.len(), measured.len());
    let mut found = String::new();
    for (old, new) in recorded.iter().zip(&measured).skip(1) {
        for ((column, was), is) in measured[0].iter().zip(old).zip(new).skip(labels) {
            let [before, now] = [was, is].map(|count| count.parse::<f64>().unwrap());
            if (now - before).abs() > (part * before).max(least) {
                let row = new[..labels].join(" among ");
                let _ = writeln!(found, "{row}: {is} {column} instead of {was}");
            }
        }
    }
    found
}

/// Compares a table with the one at this place in the file, or writes it there.
fn check(place: usize, measured: &str, labels: usize, tolerance: (f64, f64)) {
    static WRITING: Mutex<()> = Mutex::new(());
    let guard = WRITING.lock();
    let text = fs::read_to_string(FILE).unwrap();
    let mut tables: Vec<&str> = text.trim_end().split("\n\n").collect();
    if std::env::var_os("RUMORMILL_WRITE_LEDGER").is_some() {
        tables[place] = measured.trim_end();
        return fs::write(FILE, tables.join("\n\n") + "\n").unwrap();
    }
    drop(guard);
    let moved = differences(tables[place], measured, labels, tolerance);
    assert!(
        moved.is_empty(),
        "{moved}RUMORMILL_WRITE_LEDGER=1 writes the table. Give the reason in its commit."
    );
}

#[test]
fn no_cost_has_moved() {
    check(0, &table(), 2, COUNT_TOLERANCE);
}

#[test]
fn no_cost_has_moved_among_the_times_to_recover() {
    let mut text = format!("{:<27}{:>8}\n", "trouble", "seconds");
    for (name, seconds) in recovery_times() {
        let _ = writeln!(text, "{name:<27}{seconds:>8.1}");
    }
    check(1, &text, 1, TIME_TOLERANCE);
}
