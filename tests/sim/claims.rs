//! Claims: a name has at most one holder under all kinds of faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimRequest, ClaimTerm, DataWait,
};
use rumormill::internals::proto::message::claims::FencingToken;

use super::chaos::{fast_config, for_all, inject_until, numbers, peer_addr, with_seeds};
use super::conditions::Traffic;
use super::faults::FaultInjector;
use super::node::{Kind, Node, NodeId};
use super::operator::Operator;
use super::programs::{ProgramId, Programs, Stage};
use super::world::World;

/// Makes a single run keep its log.
pub fn keep_log(world: &mut World) {
    if numbers(2, 2).count() == 1 {
        world.trace.in_words();
    }
}

pub fn write_log(world: &World, kind: &str, number: u64) {
    if numbers(2, 2).count() == 1 {
        let path = format!("{}/sim-{kind}-{number}.log", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(&path, world.trace.words()).unwrap();
        println!("log: {path}");
    }
}

/// Fails if a run has broken a promise, or if the runs have granted too few names to show anything.
pub fn assert_clean(runs: &[(u64, Programs)]) {
    let grants: u64 = runs.iter().map(|(_, run)| run.grants).sum();
    println!("{grants} grants in {} runs", runs.len());
    let wrong: Vec<_> =
        runs.iter().filter_map(|(n, run)| Some((n, run.violations.first()?))).collect();
    let first = &wrong[..wrong.len().min(8)];
    assert!(
        wrong.is_empty(),
        "{} of {} runs; RUMORMILL_SIM_SEED repeats one: {first:#?}",
        wrong.len(),
        runs.len()
    );
    assert!(grants >= runs.len() as u64 * 3, "{grants}");
}

fn run(number: u64, flaw: Flaw) -> Programs {
    let _bounds = super::bounds::draw(number);
    let mut rng = SmallRng::seed_from_u64(number);
    let (mut world, network, seeds) = with_seeds(number, if rng.random() { 3 } else { 5 }, flaw);
    (world.checks, world.disks_survive) = (None, true);
    keep_log(&mut world);
    // A seed that has lost its disk relies on the order of the messages of another one.
    world.conditions.is_orderly = true;
    // In a third of the runs an operator adds, removes and replaces seeds.
    let mut operator = (number % 3 == 2).then(|| Operator::new(&mut world, number, flaw));
    for place in 0..5 {
        let config = fast_config(peer_addr(place), &network).with_flaw(flaw);
        let id = world.add(peer_addr(place), Kind::Peer(config));
        world.start(id);
    }
    for node in &mut world.nodes {
        node.fast = rng.random_range(-10..=10);
    }
    let mut injector = FaultInjector::new(number, seeds);
    let claim_all = |world: &mut World, rng: &mut SmallRng| {
        let mut names = BTreeSet::new();
        for id in world.peers_up() {
            let name: Arc<str> = if rng.random_bool(0.7) { "leader" } else { "backup" }.into();
            names.insert(Arc::clone(&name));
            // A long lease outlasts several changes of the seeds.
            let longest = if rng.random_bool(0.2) { 15_000 } else { 5_000 };
            let lease = Duration::from_millis(rng.random_range(500..longest));
            let request = ClaimRequest { name, lease, wait: Duration::from_secs(20) };
            let terms =
                [ClaimTerm::Program, ClaimTerm::Program, ClaimTerm::Client, ClaimTerm::Ttl(lease)];
            world.claim(id, request, terms[rng.random_range(0..terms.len())]);
        }
        names
    };
    for _ in 0..40 {
        claim_all(&mut world, &mut rng);
        let until = world.now + Duration::from_millis(rng.random_range(100..1_500));
        inject_until(&mut world, &mut injector, &mut operator, until);
        release_one(&mut world, &mut rng);
    }
    if let Some(operator) = &mut operator {
        operator.finish_changes(&mut world, &mut injector);
    }
    injector.end(&mut world);
    world.run_for(Duration::from_secs(15));
    world.programs().open().into_iter().for_each(|id| world.finish_program(id));
    let (before, wanted) = (world.programs().all.len(), claim_all(&mut world, &mut rng));
    world.run_for(Duration::from_secs(18));
    write_log(&world, "claims", number);
    let mut programs = world.programs.take().unwrap_or_default();
    let granted = programs.all[before..].iter().filter(|program| program.granted.is_some());
    let granted: BTreeSet<Arc<str>> = granted.map(|program| Arc::clone(&program.name)).collect();
    if granted != wanted {
        programs
            .violations
            .push(format!("after the faults only {granted:?} of {wanted:?} were granted"));
    }
    programs
}

/// Lets a holder give a name up.
fn release_one(world: &mut World, rng: &mut SmallRng) {
    let programs = world.programs();
    let holder = programs.open().into_iter().find(|id| programs.all[*id].stage != Stage::Waits);
    if let Some(id) = holder.filter(|_| rng.random_bool(0.3)) {
        world.finish_program(id);
    }
}

#[test]
fn a_name_has_at_most_one_holder_during_faults_and_one_soon_after() {
    assert_clean(&for_all(numbers(6, 50), |number| (number, run(number, Flaw::None))));
}

#[test]
fn checker_finds_votes_for_two_holders() {
    let is_double = |violation: &String| violation.contains("two holders");
    let is_found =
        (0..20).any(|number| run(number, Flaw::TwoHolders).violations.iter().any(is_double));
    assert!(is_found, "a planted defect was not found");
}

/// Unused parts cost a network nothing.
#[test]
fn a_network_without_claims_and_tags_sends_no_messages_about_them() {
    let (mut world, network, _) = with_seeds(2, 3, Flaw::None);
    world.trace.in_words();
    for place in 0..5 {
        let id = world.add(peer_addr(place), Kind::Peer(fast_config(peer_addr(place), &network)));
        world.start(id);
    }
    world.run_for(Duration::from_secs(60));
    let words = world.trace.words();
    assert!(words.contains("Council(Compare"), "the log has the messages");
    for kind in ["Claims(", "ToVoter", "ToClaimant", "Tags(", "Call("] {
        assert!(!words.contains(kind), "{kind}");
    }
}

const LEASE: Duration = Duration::from_secs(5);

/// Three seeds and some registered peers, without faults.
fn calm_network(number: u64, peers: usize) -> (World, Vec<NodeId>, Vec<NodeId>) {
    network_of(number, 3, peers)
}

fn network_of(number: u64, seeds: u8, peers: usize) -> (World, Vec<NodeId>, Vec<NodeId>) {
    let (mut world, network, seeds) = with_seeds(number, seeds, Flaw::None);
    (world.checks, world.disks_survive, world.conditions.is_orderly) = (None, true, true);
    for me in (0..).map(peer_addr).take(peers) {
        let config =
            fast_config(me, &network).sync_interval(Duration::from_secs(60)).tag("role", "web");
        let id = world.add(me, Kind::Peer(config));
        world.start(id);
    }
    world.run_for(LEASE);
    let peers = world.peers_up();
    (world, seeds, peers)
}

fn claim_command(number: u64, claim: ClaimRequest) -> ClaimCommand {
    let (term, data) = (ClaimTerm::Program, Some(DataWait::default()));
    ClaimCommand::Claim { request: RequestId(number), claim, term, data }
}

/// Lets these peers claim the same name at the same moment.
fn compete(world: &mut World, peers: &[NodeId]) {
    for id in peers {
        let request = ClaimRequest { name: "job".into(), lease: LEASE, wait: LEASE * 100 };
        world.command(*id, claim_command(1, request));
    }
}

/// Lets time pass, and returns the token with which a peer then holds the name.
fn token_after(world: &mut World, time: Duration) -> Option<u64> {
    world.run_for(time);
    world.nodes.iter().find_map(|node| node.peer()?.claim_token("job"))
}

#[test]
fn the_winner_of_a_contest_keeps_the_name_when_any_one_seed_fails() {
    for number in 0..60 {
        let (mut world, seeds, peers) = calm_network(number, 3);
        compete(&mut world, &peers);
        let token = token_after(&mut world, LEASE).expect("a holder");
        world.crash(seeds[number as usize % 3]);
        assert_eq!(token_after(&mut world, LEASE * 2), Some(token), "number {number}");
    }
}

#[test]
fn rivals_that_split_the_votes_of_two_remaining_seeds_try_again() {
    for number in 0..60 {
        let (mut world, seeds, peers) = calm_network(number, 2);
        world.crash(seeds[0]);
        compete(&mut world, &peers);
        assert!(token_after(&mut world, LEASE / 2).is_some(), "number {number}");
    }
}

#[test]
fn a_holder_outlasts_an_outage_of_two_thirds_of_its_lease() {
    for number in 0..20 {
        let (mut world, seeds, peers) = calm_network(number, 1);
        compete(&mut world, &peers);
        let token = token_after(&mut world, LEASE + Duration::from_millis(70 * number));
        seeds.iter().for_each(|seed| world.hang(*seed));
        world.run_for(LEASE * 2 / 3);
        seeds.iter().for_each(|seed| world.resume(*seed));
        assert!(token.is_some() && token_after(&mut world, LEASE) == token, "number {number}");
    }
}

/// The seeds share a starved machine with the peer, and stall a little earlier.
#[test]
fn a_holder_outlasts_pauses_that_it_shares_with_the_seeds() {
    for number in 0..28 {
        let (mut world, seeds, peers) = calm_network(number, 1);
        let holder = wait(&mut world, peers[0], LEASE * 4);
        assert!(holds_after(&mut world, holder, LEASE + Duration::from_millis(170 * number)));
        seeds.iter().for_each(|seed| world.hang(*seed));
        world.run_for(Duration::from_millis(50 * number));
        pause(&mut world, peers[0]);
        pause(&mut world, peers[0]);
        seeds.iter().for_each(|seed| world.resume(*seed));
        assert!(holds_after(&mut world, holder, LEASE * 4), "number {number}");
    }
}

/// The connection may be dead, and the lease runs on during each pause.
#[test]
fn pauses_of_a_holder_do_not_extend_its_wait_for_a_silent_seed() {
    for number in 0..10 {
        let (mut world, seeds, peers) = calm_network(number, 1);
        let holder = wait(&mut world, peers[0], LEASE * 4);
        assert!(holds_after(&mut world, holder, LEASE));
        assert_eq!(world.open_conns(peers[0]).len(), 3);
        world.hang(seeds[0]);
        // After the first pause it sends a renewal, and after the second a ping.
        (0..3).for_each(|_| pause(&mut world, peers[0]));
        assert_eq!(world.open_conns(peers[0]).len(), 2, "number {number}");
        assert!(holds_after(&mut world, holder, LEASE), "number {number}");
    }
}

/// Stops a process for two seconds, and then lets it run for a moment.
fn pause(world: &mut World, id: NodeId) {
    world.hang(id);
    world.run_for(SECOND * 2);
    world.resume(id);
    world.run_for(SECOND / 10);
}

#[test]
fn an_expired_claim_does_not_return_when_the_seeds_restart() {
    let (mut world, seeds, peers) = calm_network(0, 2);
    compete(&mut world, &peers[..1]);
    assert!(token_after(&mut world, LEASE).is_some());
    world.crash(peers[0]);
    world.run_for(LEASE * 2);
    for seed in seeds {
        world.crash(seed);
        world.start(seed);
    }
    compete(&mut world, &peers[1..]);
    assert!(token_after(&mut world, LEASE * 4 / 5).is_some());
}

#[test]
fn the_tags_of_a_restarted_peer_arrive_with_its_join() {
    for number in 0..20 {
        let (mut world, _, peers) = calm_network(number, 6);
        world.crash(peers[0]);
        world.run_for(LEASE * 2);
        world.start(peers[0]);
        world.run_for(Duration::from_secs(2));
        let mut peers = world.nodes.iter().filter_map(Node::peer);
        assert!(peers.all(|peer| peer.tags_of(&peer_addr(0)).is_some()), "number {number}");
    }
}

/// Lets a peer take the name with a lease that outlasts the test. Returns the token.
fn take(world: &mut World, peer: NodeId) -> u64 {
    let request = ClaimRequest { name: "job".into(), lease: LEASE * 100, wait: LEASE };
    world.command(peer, claim_command(1, request));
    token_after(world, LEASE).expect("the name is free")
}

/// The restored seeds have an earlier incarnation of the peer, as alive or as dead. While they are
/// cut off from each other, they deny its registration.
#[test]
fn a_peer_that_has_restarted_since_a_backup_of_the_seeds_claims_after_their_restore() {
    for number in numbers(8, 40) {
        let downtime = if number & 2 == 0 { Duration::ZERO } else { LEASE * 2 };
        let (mut world, seeds, peers) = calm_network(number, 3);
        world.crash(peers[0]);
        world.run_for(downtime);
        let backup: Vec<_> = seeds.iter().map(|seed| world.disks[seed].kept.clone()).collect();
        world.start(peers[0]);
        world.run_for(LEASE);
        seeds.iter().for_each(|seed| world.crash(*seed));
        for (seed, kept) in seeds.iter().zip(backup) {
            world.disks.entry(*seed).or_default().kept = kept;
            world.start(*seed);
        }
        if number & 4 != 0 {
            world.cut_between(1 << seeds[0], 1 << seeds[1] | 1 << seeds[2]);
            world.cut_between(1 << seeds[1], 1 << seeds[2]);
            world.run_for(Duration::from_secs(30));
            world.heal();
            // The seeds connect again, and the peer's next poll follows.
            world.run_for(Duration::from_secs(15));
        }
        world.run_for(LEASE);
        let incarnation = world.nodes[peers[0]].peer().unwrap().incarnation();
        for seed in seeds {
            let record = world.nodes[seed].seed().unwrap().registry().alive(&peer_addr(0));
            assert_eq!(record.map(|it| it.incarnation), Some(incarnation), "number {number}");
        }
        take(&mut world, peers[0]);
    }
}

#[test]
fn a_seed_that_has_missed_a_release_does_not_revive_the_claim() {
    let (mut world, seeds, peers) = calm_network(0, 2);
    let token = take(&mut world, peers[0]);
    world.crash(seeds[0]);
    world.command(
        peers[0],
        ClaimCommand::Release { name: "job".into(), token: FencingToken(token) },
    );
    world.run_for(LEASE);
    world.start(seeds[0]);
    world.run_for(LEASE);
    world.crash(seeds[1]);
    assert!(take(&mut world, peers[1]) > token);
}

/// With an even number of seeds, fewer refusals than a quorum already decide a claim.
#[test]
fn a_rival_waits_quietly_with_an_even_number_of_seeds() {
    let (mut world, _, peers) = network_of(0, 2, 2);
    take(&mut world, peers[0]);
    world.trace.in_words();
    compete(&mut world, &peers[1..]);
    world.run_for(LEASE);
    // Each of five tickets a second is in the log as two seeds are sent it, and as they receive it.
    let requests =
        ["message: Wait {", "message: Read {"].map(|it| world.trace.words().matches(it).count());
    let requests: usize = requests.iter().sum();
    assert!((1..=110).contains(&requests), "{requests}");
}

const MINUTE: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

/// Starts a program that waits for the name `job`.
fn wait(world: &mut World, peer: NodeId, lease: Duration) -> ProgramId {
    world.claim(
        peer,
        ClaimRequest { name: "job".into(), lease, wait: MINUTE * 60 },
        ClaimTerm::Program,
    )
}

/// Lets time pass, and returns whether a program then works under its name.
fn holds_after(world: &mut World, program: ProgramId, time: Duration) -> bool {
    world.run_for(time);
    let now = world.now;
    matches!(world.programs().all[program].stage, Stage::Holds { until, .. } if now < until)
}

/// A calm network in which a program at the first peer holds the name.
fn with_holder(
    seeds: u8,
    lease: Duration,
    flaw: ClaimFlaw,
) -> (World, Vec<NodeId>, Vec<NodeId>, ProgramId) {
    let (mut world, seeds, peers) = network_of(0, seeds, 3);
    world.plant(flaw);
    let holder = wait(&mut world, peers[0], lease);
    assert!(holds_after(&mut world, holder, SECOND));
    (world, seeds, peers, holder)
}

/// Asserts that a promise holds, and that it does not with a planted defect.
pub fn holds_unless(flaw: ClaimFlaw, promise: impl Fn(ClaimFlaw) -> bool) {
    assert!(promise(ClaimFlaw::None), "the promise is broken");
    assert!(!promise(flaw), "{flaw:?} was not found");
}

#[test]
fn a_replacement_at_the_holders_address_waits_for_the_lease() {
    holds_unless(ClaimFlaw::TrustsAddress, |flaw| {
        let (mut world, _, peers, _) = with_holder(3, MINUTE, flaw);
        world.cut(1 << peers[0]);
        let replacement = world.add(peer_addr(0), world.nodes[peers[0]].kind.clone());
        world.start(replacement);
        let next = wait(&mut world, replacement, MINUTE);
        holds_after(&mut world, next, MINUTE + SECOND) && world.programs().violations.is_empty()
    });
}

#[test]
fn a_holder_steps_down_within_a_second_when_a_diskless_seed_names_another() {
    holds_unless(ClaimFlaw::IgnoresRefusals, |flaw| {
        let (mut world, seeds, peers, holder) = with_holder(1, MINUTE, flaw);
        world.conditions.one_way.push(Traffic::from_to(1 << peers[0], 1 << seeds[0]));
        world.crash(seeds[0]);
        world.lose_disk(seeds[0]);
        world.start(seeds[0]);
        let rival = wait(&mut world, peers[1], MINUTE);
        assert!(holds_after(&mut world, rival, LEASE));
        world.conditions.one_way.clear();
        while world.nodes[peers[0]].peer().unwrap().seeds_reachable() == 0 {
            world.run_for(Duration::from_millis(10));
        }
        !holds_after(&mut world, holder, SECOND)
    });
}

#[test]
fn a_former_leader_that_reaches_one_seed_blocks_no_rival() {
    holds_unless(ClaimFlaw::StandsWithoutQuorum, |flaw| {
        let (mut world, seeds, peers, holder) = with_holder(3, LEASE, flaw);
        wait(&mut world, peers[0], LEASE);
        world.run_for(SECOND);
        world.cut_between(1 << peers[0], 1 << seeds[1] | 1 << seeds[2]);
        // The rival needs the seed that the former leader reaches.
        world.crash(seeds[2]);
        let rival = wait(&mut world, peers[1], LEASE);
        holds_after(&mut world, rival, LEASE + SECOND) && !holds_after(&mut world, holder, SECOND)
    });
}

#[test]
fn a_seed_in_a_restart_loop_does_not_keep_the_name_of_a_crashed_holder() {
    holds_unless(ClaimFlaw::SpreadsVotes, |flaw| {
        let (mut world, seeds, peers, _) = with_holder(3, LEASE, flaw);
        world.crash(peers[0]);
        let next = wait(&mut world, peers[1], LEASE);
        world.run_for(SECOND * 4);
        world.crash(seeds[0]);
        world.start(seeds[0]);
        holds_after(&mut world, next, SECOND + Duration::from_millis(200))
    });
}

#[test]
fn a_release_while_all_seeds_are_down_frees_the_name_when_they_are_back() {
    holds_unless(ClaimFlaw::ReleasesOnce, |flaw| {
        let (mut world, seeds, peers, holder) = with_holder(3, MINUTE * 10, flaw);
        seeds.iter().for_each(|seed| world.crash(*seed));
        world.finish_program(holder);
        let next = wait(&mut world, peers[1], LEASE);
        world.run_for(LEASE);
        seeds.iter().for_each(|seed| world.start(*seed));
        holds_after(&mut world, next, SECOND)
    });
}

#[test]
fn a_grant_after_stalled_disks_has_most_of_its_lease_left() {
    holds_unless(ClaimFlaw::GrantsLate, |flaw| {
        // A candidate withdraws after the longer stalls, and outlasts the shorter ones.
        [(5_000, 4_300), (1_000, 600), (500, 300)].into_iter().all(|(lease, stall)| {
            let (mut world, seeds, peers) = calm_network(0, 2);
            world.plant(flaw);
            let (lease, stall) = (Duration::from_millis(lease), Duration::from_millis(stall));
            for seed in seeds {
                world.disks.entry(seed).or_default().busy_until = world.now + stall;
            }
            // They begin to wait at the same time, so either may be first.
            let rivals = [0, 1].map(|place| wait(&mut world, peers[place], lease));
            world.run_for(stall + LEASE);
            rivals.into_iter().any(|rival| holds_after(&mut world, rival, Duration::ZERO))
                && world.programs().violations.is_empty()
        })
    });
}

#[test]
fn rivals_take_turns_and_keep_their_order_across_seed_restarts() {
    holds_unless(ClaimFlaw::JumpsTheLine, |flaw| {
        let (mut world, seeds, mut peers) = calm_network(0, 6);
        world.plant(flaw);
        peers.reverse();
        // The first peer has two programs.
        peers.push(peers[0]);
        let mut line = std::collections::VecDeque::new();
        for peer in &peers {
            line.push_back(wait(&mut world, *peer, MINUTE));
            world.run_for(Duration::from_millis(20));
        }
        (0..30).all(|round| {
            let first = line.pop_front().unwrap();
            let holds = holds_after(&mut world, first, SECOND);
            if round % 10 == 3 {
                seeds.iter().for_each(|seed| world.crash(*seed));
                seeds.iter().for_each(|seed| world.start(*seed));
            }
            world.finish_program(first);
            line.push_back(wait(&mut world, peers[round % peers.len()], MINUTE));
            holds
        })
    });
}

#[test]
fn a_lookup_never_names_a_candidate_that_has_the_vote_of_one_seed() {
    holds_unless(ClaimFlaw::ListsCandidates, |flaw| {
        let (mut world, seeds, peers) = calm_network(0, 2);
        world.plant(flaw);
        // The candidate is cut off from two seeds just before its try.
        world.trace.in_words();
        world.cut_between(1 << peers[0], 1 << seeds[1] | 1 << seeds[2]);
        wait(&mut world, peers[0], MINUTE);
        world.run_for(Duration::from_millis(100));
        world.crash(peers[0]);
        assert_eq!(world.nodes[seeds[0]].seed().unwrap().claim_counts().0, 1);
        for round in 0..20 {
            if round == 10 {
                world.crash(seeds[2]);
            }
            world.command(
                peers[1],
                ClaimCommand::Look { request: RequestId(1), name: None, watches: false },
            );
            world.command(
                peers[1],
                ClaimCommand::Look {
                    request: RequestId(1),
                    name: Some("job".into()),
                    watches: false,
                },
            );
            world.run_for(SECOND);
        }
        world.trace.words().matches("claims: Ok([])").count() == 40
    });
}

#[test]
fn released_names_cost_nothing_and_a_full_table_is_reported() {
    let (mut world, seeds, peers) = calm_network(0, 1);
    world.crash(seeds[0]);
    let claim = |world: &mut World, number| {
        let request =
            ClaimRequest { name: format!("job-{number}").into(), lease: MINUTE, wait: MINUTE };
        world.command(peers[0], claim_command(number, request));
    };
    (0..4_096).for_each(|number| claim(&mut world, number));
    world.run_for(LEASE);
    assert_eq!(world.nodes[peers[0]].peer().unwrap().claim_counts(), (4_096, 0));
    world.trace.in_words();
    claim(&mut world, 4_096);
    world.run_for(Duration::from_millis(20));
    assert!(world.trace.words().contains("result: Err(Full)"));
    (0..4_096).for_each(|token| {
        world.command(peers[0], ClaimCommand::Cancel { request: RequestId(token) })
    });
    world.run_for(SECOND);
    world.start(seeds[0]);
    world.run_for(LEASE);
    let before = world.trace.words().len();
    world.run_for(MINUTE);
    let words = world.trace.words();
    let is_of_claims =
        |line: &&str| ["Claims(", "ToVoter", "ToClaimant"].iter().any(|it| line.contains(it));
    let mut lines = words[before..].lines().filter(is_of_claims).peekable();
    assert!(lines.peek().is_some() && lines.all(|line| line.contains("rows: []")));
    assert!(!words[before..].contains("Persist {"));
}
