//! Random networks under random faults. No invariant may break, and each network must heal
//! afterwards.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::{Membership, PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::operator::OperatorCommand;

use super::bounds;
use super::check::{Checks, Violation};
use super::clients::Clients;
use super::faults::FaultInjector;
use super::harmless;
use super::node::{Kind, NodeId, seed_addr};
use super::operator::Operator;
use super::settle::unsettled;
use super::tally::Tally;
use super::world::{START, World};
use crate::support::depth::{from_env, quick_or_deep};

/// The longest that a network may take to heal after the last fault.
const HEALS_WITHIN: Duration = Duration::from_secs(30);

/// How long a healed network is watched for a relapse.
const STAYS_HEALED: Duration = Duration::from_secs(3);

/// How membership is decided in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The seeds vote.
    Seeds,
    /// There are no seeds.
    Peers,
    /// One to five seeds, which an operator replaces during the run.
    Changing,
}

/// The result of a run.
pub struct Outcome {
    pub number: u64,
    pub hash: u64,
    pub tally: Tally,
    pub violations: Vec<Violation>,
    /// The time from the last fault until the network had healed, if it did.
    pub healed_after: Option<Duration>,
    /// The text of the trace, if it was recorded.
    pub words: String,
}

/// The address of a peer by its number. Two peers share each host, so that only the port tells them
/// apart.
pub fn peer_addr(place: u8) -> Addr {
    ([10, 0, 1, place / 2 + 1], 6000 + u16::from(place % 2)).into()
}

/// Settings of a peer with intervals and timeouts about ten times shorter than the defaults.
pub fn fast_config(me: Addr, network: &Network) -> PeerConfig {
    PeerConfig::new(me, network.clone())
        .probe_timeout(Duration::from_millis(300))
        .gossip_interval(Duration::from_millis(500))
        .gossip_count(0)
        .ping_interval(Duration::from_secs(1))
        .suspect_timeout(Duration::from_secs(3))
        .sync_interval(Duration::from_secs(2))
        .seal_from(2)
}

/// A world with running seeds and checkers, and no peers yet.
pub fn with_seeds(number: u64, seeds: u8, flaw: Flaw) -> (World, Network, Vec<NodeId>) {
    let mut world = World::new(number);
    // Half of all worlds encrypt their links. The choice uses no random draw, so that the rest of
    // the world stays the same.
    world.keyed = seeds > 0 && number % 2 == 1;
    let network = Network::new("simulated", (0..seeds).map(seed_addr));
    world.checks = Some(Box::new(Checks::new(network.quorum())));

    let mut ids = Vec::new();
    for addr in (0..seeds).map(seed_addr) {
        let mut config = SeedConfig::new(addr, network.clone());
        config.probe_timeout = Duration::from_millis(300);
        ids.push(world.add(addr, Kind::Seed(config.with_flaw(flaw))));
    }
    for id in &ids {
        world.start(*id);
    }
    (world, network, ids)
}

/// One run: 20 to 30 s of faults, then calm until the network has healed or the time is up. The
/// network and its faults follow from `number`. `in_words` records the trace, as text and as a
/// hash.
fn run(number: u64, rule: Rule, flaw: Flaw, in_words: bool) -> Outcome {
    let _bounds = bounds::draw(number);
    let mut rng = SmallRng::seed_from_u64(number);

    let seed_count = match rule {
        Rule::Seeds if rng.random_bool(0.8) => 3,
        Rule::Seeds => 5,
        Rule::Peers => 0,
        Rule::Changing => rng.random_range(1..=5),
    };
    let (mut world, network, seeds) = with_seeds(rng.random(), seed_count, flaw);
    let mut operator = (rule == Rule::Changing).then(|| Operator::new(&mut world, number, flaw));

    if let (Rule::Peers, Some(checks)) = (rule, &mut world.checks) {
        checks.open = true;
        world.keyed = rng.random();
    }
    if in_words {
        world.trace.in_words();
        world.trace.hashed();
    }
    world.disks_survive = rng.random_bool(0.6);
    world.clients = Clients::draw(number);

    // Without seeds the first peer is a contact of all others, so it has to run at the end.
    let mut starts = add_peers(&mut world, &mut rng, &network, rule, flaw);
    let mut injector = FaultInjector::new(number, seeds);
    if rule == Rule::Peers {
        injector.anchor = starts.first().map(|(_, id)| *id);
        injector.add_seedless_faults();
    }

    // The peers start while the faults go on.
    starts.sort();
    let faults_end = START + Duration::from_millis(rng.random_range(20_000..30_000));
    for (at, id) in starts {
        inject_until(&mut world, &mut injector, &mut operator, at);
        world.start(id);
    }
    inject_until(&mut world, &mut injector, &mut operator, faults_end);

    if let Some(operator) = &mut operator {
        operator.finish_changes(&mut world, &mut injector);
    }
    injector.end(&mut world);
    let healed_after = wait_for_healing(&mut world, &mut injector);
    if rule == Rule::Peers && healed_after.is_some() {
        harmless::draw_events(&mut world);
    }

    bounds::add_reached(&mut world.tally);
    finish(world, number, healed_after)
}

/// Adds four to ten peers with random settings, which do not run yet. Returns when each is to
/// start, in the order of the peers. A few have no such time, and are left for the injector of
/// faults to start.
fn add_peers(
    world: &mut World,
    rng: &mut SmallRng,
    network: &Network,
    rule: Rule,
    flaw: Flaw,
) -> Vec<(Time, NodeId)> {
    let all_at_once = rng.random_bool(0.3);
    let peers: u8 = rng.random_range(4..=10);

    // Without seeds, the contacts of some runs are second addresses of the peers.
    let alias_of = |place: u8| peer_addr(100 + place);
    let share_of_aliases = if rule == Rule::Peers && rng.random_bool(0.4) { 0.5 } else { 0.0 };

    let mut starts = Vec::new();
    for place in 0..peers {
        // All peers name the first peer as a contact, and some other peers. The first peer names
        // the others, which may not run yet.
        let membership = match rule {
            Rule::Seeds | Rule::Changing => Membership::Voted,
            Rule::Peers => {
                let named = (0..peers).filter(|other| *other == 0 || rng.random_bool(0.3));
                let mut contacts = Vec::new();
                for other in named.collect::<Vec<_>>() {
                    let is_alias = rng.random_bool(share_of_aliases);
                    world.tally.add("aliases named", is_alias.into());
                    contacts.push(if is_alias { alias_of(other) } else { peer_addr(other) });
                }
                Membership::Open(contacts)
            }
        };

        let addr = peer_addr(place);
        let config = fast_config(addr, network)
            .membership(membership)
            .gossip_count(rng.random_range(0..=6))
            .fanout(rng.random_range(1..=2))
            .links(rng.random_range(2..=3))
            .max_links(*[7, 8, 64].choose(rng).unwrap())
            .with_flaw(flaw);
        let id = world.add(addr, Kind::Peer(config));
        world.add_address(id, alias_of(place));

        let delay = if all_at_once { 0 } else { rng.random_range(0..8_000) };
        let is_contact_of_all = place == 0 && rule == Rule::Peers;
        if rng.random_bool(0.9) || is_contact_of_all {
            starts.push((START + Duration::from_millis(delay), id));
        }
    }
    starts
}

/// Injects faults until `until`. An operator, if there is one, changes the seeds meanwhile.
pub fn inject_until(
    world: &mut World,
    injector: &mut FaultInjector,
    operator: &mut Option<Operator>,
    until: Time,
) {
    let Some(operator) = operator else { return injector.inject_until(world, until) };
    while world.now < until {
        let next = operator.next(world.now).min(until);
        injector.inject_until(world, next);
        if world.now < until {
            operator.change(world, injector);
        }
    }
}

/// Runs the world after its last fault, until all invariants have held for [`STAYS_HEALED`] or the
/// time is up. Returns how long the network took to heal, or `None` if it is not healed at the end.
fn wait_for_healing(world: &mut World, injector: &mut FaultInjector) -> Option<Duration> {
    let calm_since = world.now;
    if let Some(checks) = &mut world.checks {
        checks.calm_since = Some(calm_since);
    }

    // A network that only seems to have healed does not deliver these last messages and writes.
    world.run_for(Duration::from_secs(3));
    injector.publish_at_all(world);
    world.stop_clients();

    let mut healed_at = None;
    let mut has_operator_acted = false;
    while world.now < calm_since + HEALS_WITHIN {
        world.run_for(Duration::from_millis(500));

        // After a third of the time, an operator joins the networks that have stayed apart.
        if world.now > calm_since + HEALS_WITHIN / 3 && !has_operator_acted {
            has_operator_acted = true;
            join_reported_networks(world);
        }

        // After a relapse the time of the healing counts anew.
        if !unsettled(world).is_empty() {
            healed_at = None;
        } else if world.now >= *healed_at.get_or_insert(world.now) + STAYS_HEALED {
            break;
        }
    }
    healed_at.map(|at| at.since(calm_since))
}

/// Sends `PUT /view` to each peer that reports another network at a contact's address, in the
/// cases that docs/design/without-seeds.md names as limits.
fn join_reported_networks(world: &mut World) {
    for id in world.peers_up() {
        let is_apart = world.nodes[id].peer().is_some_and(|peer| peer.contacts_apart() > 0);

        // The first link of a peer was lost before its record had crossed it.
        let addr = world.nodes[id].addr;
        let is_unknown =
            world.nodes[0].peer().is_some_and(|first| first.members().get(&addr).is_none());
        let has_lost_first_link = is_unknown && world.tally.get("forgotten connections") > 0;

        if is_apart && (world.tally.get("replicas lost") > 0 || has_lost_first_link) {
            world.tally.one("joins by an operator");
            let order = OperatorCommand::Admit(peer_addr(0));
            world.command(id, PeerCommand::Operate { token: 0, order });
        }
    }
}

/// Collects the result of a run. Its violations are those of all steps, and the invariants that do
/// not hold at its end.
pub fn finish(mut world: World, number: u64, healed_after: Option<Duration>) -> Outcome {
    for id in 0..world.nodes.len() {
        world.tally_counters(id);
    }

    let mut violations = Vec::new();
    if let Some(checks) = &mut world.checks {
        violations.append(&mut checks.violations);
    }
    violations.extend(unsettled(&world));

    Outcome {
        number,
        hash: world.trace.hash(),
        words: world.trace.words().to_owned(),
        tally: world.tally,
        violations,
        healed_after,
    }
}

/// Runs a number and counts a panic as a violation too: no input may cause one.
pub fn run_checked(number: u64, rule: Rule, flaw: Flaw, in_words: bool) -> Outcome {
    let outcome = catch_unwind(AssertUnwindSafe(|| run(number, rule, flaw, in_words)));
    outcome.unwrap_or_else(|panic| Outcome {
        number,
        hash: 0,
        tally: Tally::default(),
        violations: vec![Violation {
            invariant: 8,
            whose: peer_addr(0),
            what: panic_message(&*panic),
        }],
        healed_after: None,
        words: String::new(),
    })
}

/// The message of a panic.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("of an unknown kind"))
}

/// Calls `work` for all numbers on all processors and returns the results in the order of the
/// numbers.
pub fn for_all<T: Send>(numbers: Range<u64>, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(numbers.start);
    let results = Mutex::new(Vec::new());

    // Each thread takes the next number that no other one has taken.
    let workers = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= numbers.end {
                        return;
                    }
                    let result = work(number);
                    results.lock().unwrap().push((number, result));
                }
            });
        }
    });

    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Repeats a run with its trace as text, and writes that into a file. Returns a report: how to
/// replay the run, the last lines up to its first violation, and all violations.
fn trace_tail(number: u64, rule: Rule) -> String {
    let outcome = run_checked(number, rule, Flaw::None, true);
    let path = format!("{}/sim-{rule:?}-{number}.log", env!("CARGO_TARGET_TMPDIR"));
    let written =
        std::fs::write(&path, &outcome.words).map_or_else(|error| error.to_string(), |()| path);

    let lines: Vec<&str> = outcome.words.lines().filter(|line| is_notable(line)).collect();
    let end = lines.iter().position(|line| line.contains(" !! ")).map_or(lines.len(), |at| at + 1);
    let tail = lines[end.saturating_sub(40)..end].join("\n");

    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    format!(
        "number {number} (RUMORMILL_SIM_SEED={number}; whole trace: {written})\n{tail}\n{}\n",
        violations.join("\n")
    )
}

/// Whether a line of a trace is a log line, a fault or a violation, and no input or effect.
fn is_notable(line: &str) -> bool {
    // Each line has the time, the node, and a mark for the kind of line.
    let words = line.trim_start().splitn(3, ' ').nth(2).unwrap_or_default();
    ["   ", "==", "!!"].iter().any(|mark| words.starts_with(mark))
}

/// The numbers to run: `quick` or `deep` of them, unless RUMORMILL_SIM_RUNS sets the count. They
/// start at RUMORMILL_SIM_SEED. If only that is set, it is the only number.
pub fn numbers(quick: u64, deep: u64) -> Range<u64> {
    let first = from_env("RUMORMILL_SIM_SEED");
    let by_default = if first.is_some() { 1 } else { quick_or_deep(quick, deep) };
    let runs = from_env("RUMORMILL_SIM_RUNS").unwrap_or(by_default);
    let first = first.unwrap_or(0);
    assert!(runs > 0, "RUMORMILL_SIM_RUNS must be at least 1");
    first..first + runs
}

/// Whether these numbers are known to cover each kind of event: they include those of the quick
/// suite, or are as many as those of the deep one.
pub fn must_cover(numbers: &Range<u64>, quick: u64, deep: u64) -> bool {
    (numbers.start == 0 && numbers.end >= quick) || numbers.end - numbers.start >= deep
}

/// Kinds of events that must occur at least once in all runs together.
const COVERED: [&str; 41] = [
    "reports read",
    "incomplete deliveries",
    "grants",
    "grants after a loss",
    "incomplete grants",
    "power cuts",
    "old copies restored",
    "registrations",
    "rejected registrations",
    "deaths",
    "rejected deaths",
    "leaves",
    "votes against",
    "suspicions",
    "refutations",
    "peer-level consensus",
    "confirmed deaths",
    "crashes",
    "seed crashes",
    "all seeds crashed",
    "disks lost",
    "restarts",
    "hangs",
    "leaves asked for",
    "cuts",
    "links broken",
    "congestions",
    "lost frames",
    "doubled frames",
    "overtaken frames",
    "published",
    "deliveries",
    "duplicates",
    "grafts",
    "wants",
    "sync repairs",
    "store answers",
    "writes",
    "writes repaired",
    "snapshots",
    "requests behind",
];

/// Kinds of events that must also occur, but only in networks with seeds.
const OF_SEEDS: [&str; 12] = [
    "grants",
    "grants after a loss",
    "incomplete grants",
    "registrations",
    "rejected registrations",
    "deaths",
    "rejected deaths",
    "leaves",
    "votes against",
    "seed crashes",
    "all seeds crashed",
    "disks lost",
];

/// Kinds of events that must also occur, but only in networks without seeds.
const WITHOUT_SEEDS: [&str; 5] = [
    "aliases named",
    "forgotten connections",
    "groups stopped",
    "dials of vanished machines",
    "dials of foreign programs",
];

#[test]
fn networks_with_seeds_keep_invariants_and_heal_after_faults() {
    check_runs(Rule::Seeds, 30, 250);
}

/// In this run a starting peer wakes up, shows its first tags, and loses all members that have
/// their writes, in one instant.
#[test]
fn the_first_tags_of_a_starting_peer_may_come_before_their_writes() {
    assert!(run_checked(1_007, Rule::Seeds, Flaw::None, false).violations.is_empty());
}

/// In this run the only peer with the data loses its disk, and stays down.
#[test]
fn peers_wait_for_a_disk_of_whose_loss_they_cannot_know() {
    assert!(run_checked(167, Rule::Seeds, Flaw::None, false).violations.is_empty());
}

/// In this run a member leaves while a new peer fetches its writes. A synced neighbour has them.
#[test]
fn a_new_peer_with_a_synced_neighbour_waits_for_no_absent_disk() {
    assert!(run_checked(701, Rule::Seeds, Flaw::None, false).violations.is_empty());
}

/// In this run a lock is granted before any peer has had a key on its disk.
#[test]
fn the_first_replica_after_a_store_without_keys_makes_a_write_off() {
    assert!(run_checked(181, Rule::Seeds, Flaw::None, false).violations.is_empty());
}

/// In this run two peers of the old version return behind a partition, while a batch is published.
#[test]
fn an_old_peer_reports_a_batch_whose_publisher_did_not_know_of_it() {
    assert!(run_checked(76, Rule::Peers, Flaw::None, false).violations.is_empty());
}

/// In this run a restarted peer publishes before its only neighbour, an old one, has sent anything.
#[test]
fn a_peer_with_an_old_neighbour_sends_no_batch() {
    assert!(run_checked(597, Rule::Peers, Flaw::None, false).violations.is_empty());
}

#[test]
fn networks_without_seeds_keep_invariants_and_heal_after_faults() {
    check_runs(Rule::Peers, 16, 160);
}

/// Kinds of events that must also occur in runs with changing seeds.
const OF_CHANGES: [&str; 2] = ["seed lists", "seeds taken out"];

#[test]
fn networks_with_changing_seeds_keep_invariants_and_heal_after_faults() {
    check_runs(Rule::Changing, 16, 160);
}

/// In this run a peer returns without its disk, and leaves again before the seeds have a quorum.
#[test]
fn peers_wait_for_a_disk_whose_loss_no_quorum_has_seen() {
    assert!(run_checked(131, Rule::Changing, Flaw::None, false).violations.is_empty());
}

/// In this run a peer reloads CONFIG just before it loses a seed, and has verified no seed list yet.
#[test]
fn a_peer_without_a_verified_list_tries_its_new_config() {
    assert!(run_checked(474, Rule::Changing, Flaw::None, false).violations.is_empty());
}

/// In this run a starting peer waits for a hung seed, which then crashes behind a partition.
#[test]
fn a_starting_peer_does_not_wait_in_the_queue_of_a_seed_that_has_vanished() {
    assert!(run_checked(385, Rule::Changing, Flaw::None, false).violations.is_empty());
}

/// In this run a peer's request for new messages reaches one neighbour a second late.
#[test]
fn a_subscriber_of_new_messages_has_no_gap_after_its_first_one() {
    assert!(run_checked(427, Rule::Peers, Flaw::None, false).violations.is_empty());
}

/// Runs `quick` or `deep` random networks, by the size of the suite. None may break an invariant,
/// and together they have to cover each kind of event.
fn check_runs(rule: Rule, quick: u64, deep: u64) {
    let numbers = numbers(quick, deep);
    let must_cover = must_cover(&numbers, quick, deep);
    let first = numbers.start;
    let runs = numbers.end - first;
    let outcomes = for_all(numbers, |number| run_checked(number, rule, Flaw::None, false));

    let mut tally = Tally::default();
    let mut healing: Vec<Duration> = Vec::new();
    for outcome in &outcomes {
        tally.merge(&outcome.tally);
        healing.extend(outcome.healed_after);
    }
    healing.sort();

    println!("{runs} runs from number {first}:\n{tally}");
    if let (Some(median), Some(last)) = (healing.get(healing.len() / 2), healing.last()) {
        println!("healed after {median:?} (median), {last:?} (the slowest)");
    }
    if runs == 1 {
        println!("{}", trace_tail(first, rule));
    }
    assert_no_violations(&outcomes, rule);

    // Only as many runs with seeds as the deep suite has must reach each bound.
    let unreached = bounds::unreached(&tally);
    println!("bounds that no run has reached: {unreached:?}");
    if rule == Rule::Seeds && runs >= deep {
        assert_eq!(unreached, [], "no run has reached these bounds");
    }

    // A run in which nothing happened proves nothing.
    let mut missing = expected_events(rule);
    missing.retain(|what| tally.get(what) == 0);
    assert!(!must_cover || missing.is_empty(), "never happened in {runs} runs: {missing:?}");
}

/// Fails if a run has broken an invariant, with the traces of the first three such runs.
fn assert_no_violations(outcomes: &[Outcome], rule: Rule) {
    let failed = outcomes.iter().filter(|outcome| !outcome.violations.is_empty());
    let bad: Vec<u64> = failed.map(|outcome| outcome.number).collect();

    let mut broken: BTreeMap<u8, u64> = BTreeMap::new();
    for violation in outcomes.iter().flat_map(|outcome| &outcome.violations) {
        *broken.entry(violation.invariant).or_default() += 1;
    }

    assert!(
        bad.is_empty(),
        "{} of {} runs broke an invariant: {bad:?}\nviolations by invariant: {broken:?}\n\n{}",
        bad.len(),
        outcomes.len(),
        bad.iter().take(3).map(|number| trace_tail(*number, rule)).collect::<String>()
    );
}

/// The kinds of events that must occur in the runs under this rule.
fn expected_events(rule: Rule) -> Vec<&'static str> {
    let mut expected = COVERED.to_vec();
    match rule {
        Rule::Seeds => {}
        Rule::Peers => {
            expected.retain(|what| !OF_SEEDS.contains(what));
            expected.extend(WITHOUT_SEEDS);
        }
        Rule::Changing => expected.extend(OF_CHANGES),
    }
    expected
}

/// In this run a seed hangs between its failed probe and the end of its wait for a ping.
#[test]
fn a_seed_that_has_paused_probes_again_before_it_votes() {
    assert!(run_checked(265, Rule::Seeds, Flaw::None, false).violations.is_empty());
}

#[test]
fn one_number_replays_one_run() {
    let runs = quick_or_deep(2, 10);
    let hashes =
        |_| for_all(0..runs, |number| run_checked(number, Rule::Seeds, Flaw::None, true).hash);
    let [first, second] = [0, 1].map(hashes);
    assert_eq!(first, second, "two runs of one number differ");
    let distinct: BTreeSet<u64> = first.iter().copied().collect();
    assert_eq!(distinct.len(), first.len(), "two numbers give the same run");
}
