//! Programs that use one feature only must not pay for the data of strangers (invariant 13).
//!
//! A *bystander* takes a lock, changes a tag or publishes messages, and never uses the store.
//! Beside it strangers import, flood and crash, and members are slow, full, hung or new. Each
//! number runs twice: with the order, and with `--delivery-wait 0s` at all peers. The links are as
//! busy in both runs, so the difference is the cost of the order.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::planted::{ClaimFlaw, OrderFlaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::delivery::Incomplete;

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::node::NodeId;
use super::order::{release, take, violations};
use super::tally::Tally;
use super::workload::{Job, Workload, drawn_copies, value};
use super::world::unordered;

const SECOND: Duration = Duration::from_secs(1);
/// Time for which the bystanders work, and the time in which their last deliveries may arrive after
/// that.
const WORK: Duration = Duration::from_secs(12);
const AFTERMATH: Duration = Duration::from_secs(8);
/// Interval at which each bystander acts. A holder keeps the name for as long.
const STEP: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_secs(2);
const FAST: Rates = Rates::mbit(100.0);
const SLOW: Rates = Rates::mbit(2.0);
/// Number of peers at which bystanders run. Three strangers follow them.
const BYSTANDERS: usize = 3;
/// The longest delay of a bystander may be twice that without the order, or this much longer. It
/// covers a question to all members that a silent one prolongs, and the turn of a waiter that lacks
/// writes.
const ALLOWANCE: Duration = Duration::from_millis(1_250);
const NAME: &str = "job";
/// The first token of the bystanders' messages. Those of the strangers' clients are lower.
const FIRST_TOKEN: u64 = 1 << 40;

type Flaws = (ClaimFlaw, OrderFlaw);
const NO_FLAWS: Flaws = (ClaimFlaw::None, OrderFlaw::None);

/// What happens beside the bystanders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    /// A stranger uploads 8 MB over a slow link.
    Upload,
    /// A stranger on a fast link imports as much, which the slow members then fetch.
    Import,
    /// A stranger writes and crashes, so that some of its writes are lost.
    Crash,
    /// A member hangs.
    Hung,
    /// A member has no room for the store.
    Full,
    /// A bystander's peer has a slow link.
    SlowBystander,
    /// A stranger has written 8 MB under the bystanders' name. Those with slow links cannot begin
    /// for long.
    SharedName,
    /// A newcomer with a slow link lists the members, and is a bystander too.
    Newcomer,
    /// The holder of the name loses power.
    PowerCut,
    /// Another program writes at a bystander's peer as fast as it can. That bystander does without
    /// the order.
    BusyNeighbour,
}

const DISTURBANCES: [Disturbance; 10] = {
    use Disturbance::*;
    [
        Upload,
        Import,
        Crash,
        Hung,
        Full,
        SlowBystander,
        SharedName,
        Newcomer,
        PowerCut,
        BusyNeighbour,
    ]
};

/// What the bystanders of one run have seen.
#[derive(Debug, Default)]
struct Record {
    /// The longest delay of each kind.
    delays: BTreeMap<&'static str, Duration>,
    tally: Tally,
}

impl Record {
    fn add_delay(&mut self, kind: &'static str, delay: Duration) {
        let longest = self.delays.entry(kind).or_default();
        *longest = delay.max(*longest);
    }
}

/// The three programs at one peer.
#[derive(Debug, Default)]
struct Bystander {
    is_unordered: bool,
    /// Whether it needs writes that take long over its link.
    is_behind: bool,
    waits_since: Option<Time>,
    held: Option<HeldName>,
    /// When its peer started, until it has the tags of all members.
    joined: Option<Time>,
    /// The last step of each other bystander that it has seen in a tag, and in a message.
    seen: BTreeMap<(&'static str, NodeId), u32>,
}

struct Run {
    load: Workload,
    disturbances: Vec<Disturbance>,
    bystanders: BTreeMap<NodeId, Bystander>,
    began: Time,
    steps: u32,
    /// Since when no program has the name. None while one has it.
    free_since: Option<Time>,
    record: Record,
}

impl Run {
    fn new(number: u64, disturbances: &[Disturbance], has_order: bool, flaws: Flaws) -> Self {
        let full = disturbances.contains(&Disturbance::Full).then_some(BYSTANDERS + 2);
        let mut load = Workload::apart(8 * number + 6 + number % 2, 3, 0, None);
        load.copies = drawn_copies(number);
        load.configure = Box::new(move |place, mut config: PeerConfig| {
            if Some(place) == full {
                config.store.max_bytes = 1 << 20;
            }
            if has_order { config } else { config.delivery_wait(Duration::ZERO) }
        });
        load.world.plant_both(flaws.0, flaws.1);
        for _ in 0..BYSTANDERS + 3 + number as usize % 3 {
            load.add_peer();
            load.run_for(STEP);
        }
        load.set_all_rates(FAST);
        load.run_for(5 * SECOND);
        load.other_replies = Some(Vec::new());
        if disturbances.contains(&Disturbance::SlowBystander) {
            load.world.set_rates(load.peers[1], SLOW);
        }
        if disturbances.contains(&Disturbance::SharedName) {
            let writer = load.peers[BYSTANDERS + 1];
            let (held, ..) = take(&mut load, writer, NAME);
            load.offer(writer, &Job::Write(value(100_000)), 80, Duration::ZERO);
            load.run_for(5 * SECOND);
            release(&mut load, writer, held);
        }
        let is_shared = disturbances.contains(&Disturbance::SharedName);
        let bystanders = load.peers[..BYSTANDERS].iter().map(|id| {
            (
                *id,
                Bystander { is_behind: is_shared && *id == load.peers[1], ..Bystander::default() },
            )
        });
        let (bystanders, began) = (bystanders.collect(), load.world.now);
        let (disturbances, record) = (disturbances.into(), Record::default());
        Self { load, disturbances, bystanders, began, steps: 0, free_since: Some(began), record }
    }

    /// Starts a disturbance if this is its step. Returns whether it is still to come.
    fn disturb(&mut self, disturbance: Disturbance) -> bool {
        let (load, step) = (&mut self.load, self.steps);
        let [first, _, _, uploader, importer, other, ..] = load.peers[..] else { unreachable!() };
        match disturbance {
            Disturbance::Upload => {
                load.world.set_rates(uploader, SLOW);
                load.offer(uploader, &Job::Write(value(100_000)), 80, Duration::ZERO);
            }
            Disturbance::Import if step >= 1 => {
                load.offer(importer, &Job::Write(value(100_000)), 80, Duration::ZERO);
            }
            Disturbance::Crash if step == 40 => {
                load.offer(uploader, &Job::Write(value(100_000)), 20, Duration::ZERO);
                return true;
            }
            Disturbance::Crash if step > 40 => load.crash(uploader),
            Disturbance::Hung if step >= 30 => load.world.hang(other),
            Disturbance::Full | Disturbance::SlowBystander | Disturbance::SharedName => {}
            Disturbance::Newcomer if step == 20 => {
                // This tag comes after the import.
                load.world
                    .command(importer, PeerCommand::Tag([("role".into(), "db".into())].into()));
                return true;
            }
            Disturbance::Newcomer if step > 30 => {
                let (id, joined) = (load.add_peer(), Some(load.world.now));
                load.world.set_rates(id, SLOW);
                let is_behind = self.disturbances.contains(&Disturbance::SharedName);
                self.bystanders.insert(id, Bystander { joined, is_behind, ..Bystander::default() });
            }
            Disturbance::PowerCut if step >= 50 => {
                // The next holder would need the writes of a busy neighbour, and be no bystander.
                let holder = (self.bystanders.iter())
                    .find(|(_, bystander)| bystander.held.is_some() && !bystander.is_unordered);
                let Some((&id, _)) = holder else { return true };
                load.world.hang(id);
                self.bystanders.remove(&id);
                self.free_since = Some(load.world.now);
            }
            Disturbance::BusyNeighbour => {
                load.offer(first, &Job::Write(value(20_000)), 400, STEP / 5);
                self.bystanders.entry(first).or_default().is_unordered = true;
            }
            _ => return true,
        }
        false
    }

    /// Lets each bystander release or claim the name, change its tag and publish. Both name the
    /// step.
    fn act(&mut self) {
        let (world, step) = (&mut self.load.world, self.steps);
        for (&id, bystander) in &mut self.bystanders {
            if let Some(HeldName { name, token }) = bystander.held.take() {
                world.command(id, ClaimCommand::Release { name, token });
                self.free_since = Some(world.now);
            }
            if let Some(since) = bystander.waits_since {
                let waited =
                    if bystander.is_behind { Duration::ZERO } else { world.now.since(since) };
                self.record.add_delay("wait in line", waited);
            } else {
                bystander.waits_since = Some(world.now);
                let claim = ClaimRequest { name: NAME.into(), lease: LEASE, wait: 10 * WORK };
                let (request, term) = (RequestId(step.into()), ClaimTerm::Program);
                let data = (!bystander.is_unordered).then(DataWait::default);
                world.command(id, ClaimCommand::Claim { request, claim, term, data });
            }
            if step % 5 != 0 {
                continue;
            }
            let tags = [("step".into(), step.to_string().into())].into();
            let (token, payload) = (FIRST_TOKEN + u64::from(step), step.to_string().into());
            if bystander.is_unordered {
                world.command(id, PeerCommand::TagUnordered(tags));
                world.command(id, unordered(token, payload));
            } else {
                world.command(id, PeerCommand::Tag(tags));
                world.command(id, PeerCommand::Publish { token, payload });
            }
        }
    }

    /// Lets one step pass, and notes what the bystanders get.
    fn observe(&mut self) {
        self.load.run_for(STEP);
        self.steps += 1;
        let now = self.load.world.now;
        for (id, reply) in self.load.other_replies.replace(Vec::new()).unwrap_or_default() {
            let Some(bystander) = self.bystanders.get_mut(&id) else { continue };
            let (kind, from, step) = match reply {
                ToHost::Claim(ClaimReply::Inherited {
                    held, last_holder, is_incomplete, ..
                }) => {
                    (bystander.held, bystander.waits_since) = (Some(held), None);
                    let free_since = self.free_since.take().unwrap_or(now);
                    let is_lost = last_holder == LastHolder::Lost;
                    self.record.add_delay(
                        if is_lost { "grant after a loss" } else { "grant" },
                        now.since(free_since),
                    );
                    self.record.tally.one("grants");
                    if is_incomplete && !bystander.is_unordered {
                        let has_silent = self.load.world.nodes[id].peer().is_some_and(|peer| {
                            let mut hung =
                                self.load.world.nodes.iter().filter(|node| !node.is_up());
                            hung.any(|node| peer.members().alive(&node.addr).is_some())
                        });
                        self.record.tally.one(match is_lost || has_silent {
                            true => "marked grants while a member is silent",
                            false => "needless marks",
                        });
                    }
                    continue;
                }
                ToHost::Delivered(delivered) => {
                    self.record.tally.add(
                        "needless marks",
                        (delivered.message.incomplete == Some(Incomplete::Writes)).into(),
                    );
                    let gossip = delivered.message.gossip;
                    (
                        "message",
                        gossip.origin,
                        String::from_utf8_lossy(&gossip.payload).parse().ok(),
                    )
                }
                ToHost::Member(diff) if diff.before.tags != diff.after.tags => {
                    let (member, tags) = (diff.address, &diff.after.tags);
                    if tags.contains_key("role")
                        && let Some(joined) = bystander.joined.take()
                    {
                        self.record.add_delay("list of members", now.since(joined));
                    }
                    ("tag", member, tags.get("step").and_then(|step| step.parse().ok()))
                }
                _ => continue,
            };
            if let Some(step) = step {
                let seen = bystander.seen.entry((kind, self.load.world.places[&from])).or_default();
                *seen = u32::max(*seen, step);
            }
        }
    }

    /// Notes how long the oldest step that a bystander has not seen of another one is on its way.
    fn note_unseen(&mut self, last_step: u32) {
        for bystander in self.bystanders.values() {
            let of_others =
                bystander.seen.iter().filter(|((_, from), _)| self.bystanders.contains_key(from));
            for ((kind, _), seen) in of_others.filter(|(_, seen)| **seen + 5 <= last_step) {
                self.record.add_delay(kind, STEP * self.steps.saturating_sub(seen + 5));
            }
        }
    }

    fn finish(mut self) -> Record {
        let mut to_come = self.disturbances.clone();
        while self.load.world.now < self.began + WORK {
            to_come.retain(|disturbance| self.disturb(*disturbance));
            self.act();
            self.observe();
            self.note_unseen(self.steps - 1);
        }
        let (now, last_step) = (self.load.world.now, self.steps - 1);
        self.record.add_delay("grant", now.since(self.free_since.unwrap_or(now)));
        while self.load.world.now < now + AFTERMATH {
            self.observe();
            self.note_unseen(last_step);
        }
        for joined in self.bystanders.values().filter_map(|bystander| bystander.joined) {
            self.record.add_delay("list of members", self.load.world.now.since(joined));
        }
        self.load.write_trace("bystanders");
        assert_eq!(violations(&self.load), [""; 0]);
        self.record
    }
}

/// Runs a number with and without the order. Returns what the order has cost beyond the bounds, and
/// its tally.
fn compare(number: u64, disturbances: &[Disturbance], flaws: Flaws) -> (Vec<String>, Tally) {
    let without = Run::new(number, disturbances, false, NO_FLAWS).finish();
    let with = Run::new(number, disturbances, true, flaws).finish();
    let mut costs = Vec::new();
    for (kind, delay) in &with.delays {
        let usual = without.delays.get(kind).copied().unwrap_or(LEASE);
        if *delay > (2 * usual).max(usual + ALLOWANCE) {
            costs.push(format!("a {kind} takes {delay:?} instead of {usual:?}"));
        }
    }
    let needless = with.tally.get("needless marks");
    costs.extend((needless > 0).then(|| format!("{needless} needless marks")));
    (costs, with.tally)
}

#[test]
fn bystanders_fare_as_without_the_order() {
    let outcomes = for_all(numbers(1, 20), |number| {
        let rng = &mut SmallRng::seed_from_u64(number);
        let count = rng.random_range(2..=5);
        let disturbances: Vec<_> = DISTURBANCES.sample(rng, count).copied().collect();
        let (costs, tally) = compare(number, &disturbances, NO_FLAWS);
        let words = format!("RUMORMILL_SIM_SEED={number} with {disturbances:?}: {costs:?}");
        ((!costs.is_empty()).then_some(words), tally)
    });
    let mut tally = Tally::default();
    outcomes.iter().for_each(|(_, of_run)| tally.merge(of_run));
    println!("{tally}");
    let failed: Vec<_> = outcomes.into_iter().filter_map(|(words, _)| words).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn the_bystanders_find_each_planted_cost() {
    use Disturbance::*;
    for (flaws, disturbances, words) in [
        ((ClaimFlaw::None, OrderFlaw::AwaitsStrangers), &[Upload, PowerCut][..], "a grant"),
        ((ClaimFlaw::NamesStrangers, OrderFlaw::None), &[Import, SlowBystander], "a wait in line"),
        ((ClaimFlaw::BlocksTheLine, OrderFlaw::None), &[SharedName, SlowBystander], "a grant"),
    ] {
        let finds = |number: &u64| {
            compare(*number, disturbances, flaws).0.iter().any(|cost| cost.starts_with(words))
        };
        let number = (0..10).find(finds).unwrap_or_else(|| panic!("{flaws:?} was not found"));
        assert_eq!(compare(number, disturbances, NO_FLAWS).0, [""; 0], "{disturbances:?}");
    }
}
