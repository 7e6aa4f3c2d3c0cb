//! Drawn loads of messages, without a fault. Each subscriber gets each message once, in order and
//! unflagged. A lock beside the load is kept, and afterwards the network is soon idle.
//!
//! Work takes time here ([`super::processors`]), so a peer that walks its backlog falls further
//! behind. `cargo bench --bench loads` runs the same loads with real processes.

use std::time::Duration;

use bytes::Bytes;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{ClaimRequest, ClaimTerm, DEFAULT_LEASE};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::delivery::{Audience, Delivered};

use super::bandwidth::Rates;
use super::chaos::{for_all, must_cover, numbers};
use super::conditions::Delay;
use super::node::NodeId;
use super::processors::Processors;
use super::workload::{Workload, missed, value};
use super::world::{Replied, World};
use crate::support::depth::quick_or_deep;
use crate::support::drawn_load::{Load, Publisher, Subscriber};

const SECOND: Duration = Duration::from_secs(1);
/// Interval at which the clients act.
const STEP: Duration = Duration::from_millis(1);
/// Time after which a publisher repeats a refused list.
const RETRY: Duration = Duration::from_millis(10);
/// Number of payloads that a host gives to its peer at once.
const LIST: u64 = 1_024;
/// Number of the world from which all messages travel alone, as while a member of protocol 17 is
/// left. The number modulo this one draws the load.
const UNBATCHED: u64 = 1 << 20;
/// Time without any delivery after which a run is given up.
const STUCK: Duration = Duration::from_secs(60);
/// Share of a core that each peer may take once the load has ended. Full lists of many publishers
/// never match, so their comparisons use up their budget of about a hundredth before they become
/// rare.
const IDLE: f64 = 0.0125;

/// Runs at the quick size and in the deep suite.
const QUICK_RUNS: u64 = 1;
const DEEP_RUNS: u64 = 8;

#[derive(Debug, Default)]
struct Outcome {
    /// The promises that were broken.
    broken: Vec<String>,
    /// Messages a second until the last delivery.
    rate: f64,
    /// The longest time from a message's publication to a delivery, for each publishing peer.
    latest: Vec<Duration>,
    /// Whether a receiver was so far behind that a publisher had to wait, or a delivery took a
    /// second.
    was_behind: bool,
    /// Further copies for each delivery.
    duplicates: f64,
}

/// The programs at one peer.
#[derive(Clone, Default)]
struct Programs {
    /// When each of its messages was accepted.
    accepted: Vec<Time>,
    /// When it sends its next list. `None` while it waits for an answer.
    next_list: Option<Time>,
    /// The first one wants all messages.
    subscriptions: Vec<Subscription>,
}

#[derive(Clone)]
struct Subscription {
    /// The time from which it wants messages.
    since: Time,
    subscriber: Subscriber,
}

impl Subscription {
    fn new(since: Time) -> Self {
        Self { since, subscriber: Subscriber::default() }
    }
}

impl Programs {
    /// The number of messages that the subscriber of all messages has got.
    fn received(&self) -> u64 {
        self.subscriptions[0].subscriber.received
    }
}

/// A network under a load. A peer's *place* is its index in `peers` and `programs`.
struct Run<'a> {
    load: &'a Load,
    world: World,
    peers: Vec<NodeId>,
    /// The place of the peer that is not waited for.
    slow: Option<usize>,
    programs: Vec<Programs>,
    /// Number of payloads that a peer gets at once.
    list: u64,
    /// The memory of all payloads.
    zeros: Bytes,
    began: Time,
    last_delivery: Time,
    writes: u64,
    /// When the writer sends its next write. `None` while it waits for an answer.
    next_write: Option<Time>,
    outcome: Outcome,
}

/// A settled network with three seeds, and with the peers, distances and links of a load.
fn network_for(number: u64, load: &Load) -> Workload {
    // A world with an even number has no key, and no nodes of earlier versions.
    let mut network = Workload::new(2 * (number % UNBATCHED), 3, 0);
    network.world.is_all_old = number >= UNBATCHED;
    let latency = load.round_trip / 2 + Duration::from_micros(50);
    network.world.conditions.latency = Delay::exactly(latency);

    let histories = load.clone();
    network.configure = Box::new(move |place, config| match histories.history_of(place) {
        Some(history) => config.history(history),
        None => config,
    });
    for _ in 0..load.peers() {
        network.add_peer();
        network.run_for(SECOND);
    }
    network.run_for(10 * SECOND);

    if let Some(mbit) = load.mbit {
        network.set_all_rates(Rates::mbit(mbit));
    }
    network
}

impl<'a> Run<'a> {
    /// Prepares a network for the load, which begins with the first step.
    fn new(number: u64, load: &'a Load) -> Self {
        let Workload { mut world, peers, .. } = network_for(number, load);
        // These two remember each message, which would take most of the time.
        world.checks = None;
        world.watch = None;

        // The first peer holds a lock, which it has to keep during the load.
        let request = ClaimRequest { name: "lock".into(), lease: DEFAULT_LEASE, wait: SECOND };
        world.claim(peers[0], request, ClaimTerm::Program);
        world.run_for(2 * SECOND);

        // From here on work takes time. Each node has a core of its own.
        let mut processors = Processors::new(world.nodes.len(), 1.0);
        for (id, slowness) in peers.iter().zip(&load.slowness) {
            processors.slow_down(*id, *slowness);
        }
        world.processors = Some(Box::new(processors));
        world.trace.in_words_if_replayed();

        let now = world.now;
        let programs = Programs {
            accepted: Vec::new(),
            next_list: Some(now),
            subscriptions: vec![Subscription::new(Audience::WITH_HISTORY)],
        };
        Self {
            programs: vec![programs; peers.len()],
            outcome: Outcome { latest: vec![Duration::ZERO; peers.len()], ..Outcome::default() },
            zeros: vec![0; 1 << 20].into(),
            slow: None,
            list: if number >= UNBATCHED { 64 } else { LIST },
            began: now,
            last_delivery: now,
            writes: 0,
            next_write: Some(now),
            load,
            world,
            peers,
        }
    }

    /// Gives a publisher's next due messages to its peer as one list, unless it has to wait.
    fn publish(&mut self, publisher: &Publisher) {
        let now = self.world.now;
        let programs = &mut self.programs[publisher.peer];
        let first = programs.accepted.len() as u64;
        let due = first..publisher.due_by(now.since(self.began)).min(first + self.list);
        if due.is_empty() || programs.next_list.is_none_or(|at| at > now) {
            return;
        }

        programs.next_list = None;
        let payloads = due.map(|index| self.zeros.slice(..publisher.size_of(index))).collect();
        let list = PeerCommand::PublishAll { request: RequestId(0), payloads, is_ordered: true };
        self.world.command(self.peers[publisher.peer], list);
    }

    /// Sends the next write of the load's writer, if that is due. The writer stops once all
    /// messages are accepted.
    fn write(&mut self) {
        let Some(writer) = self.load.writer else { return };
        let accepted: usize = self.programs.iter().map(|programs| programs.accepted.len()).sum();
        let is_due = self.next_write.is_some_and(|at| at <= self.world.now);
        if !is_due || accepted as u64 >= self.load.messages() {
            return;
        }

        self.next_write = None;
        self.writes += 1;
        let request = Request::put((self.writes % writer.keys).to_string(), value(writer.bytes));
        let write = PeerCommand::store(self.writes, request, None);
        self.world.command(self.peers[writer.peer], write);
    }

    /// Adds a subscriber of new messages. Each peer has three turns in a row, and in the third one
    /// its first such subscriber resumes instead.
    fn subscribe(&mut self, turn: usize) {
        let place = turn / 3 % self.peers.len();
        let subscriptions = &mut self.programs[place].subscriptions;
        let since = if turn % 3 == 2 {
            subscriptions[1].since
        } else {
            subscriptions.push(Subscription::new(self.world.now));
            self.world.now
        };
        self.world.command(self.peers[place], PeerCommand::NewSince(since));
    }

    /// Lets the clients act, runs the world for one [`STEP`], and passes the replies to the
    /// clients.
    fn step(&mut self) {
        let load = self.load;
        for publisher in &load.publishers {
            self.publish(publisher);
        }
        self.write();

        // A subscriber comes in each of the first twelve seconds.
        let passed = self.world.now.since(self.began);
        if passed.subsec_millis() == 500 && passed < 12 * SECOND {
            self.subscribe(passed.as_secs() as usize);
        }
        if let Some(pause) = load.pause.filter(|pause| pause.at == passed) {
            self.world.processors.as_mut().unwrap().pause(self.peers[pause.peer], pause.length);
        }

        self.world.run_for(STEP);

        for Replied { at, peer, reply } in self.world.take_replies() {
            let place = peer - self.peers[0];
            match reply {
                // The peer may refuse the rest of a list, which the publisher then repeats later.
                ToHost::Accepted { ids, rest, .. } => {
                    let programs = &mut self.programs[place];
                    programs.accepted.extend(ids.iter().map(|_| at));
                    programs.next_list = Some(if rest.is_ok() { at } else { at + RETRY });
                    self.outcome.was_behind |= rest.is_err();
                }
                ToHost::Stored { .. } => {
                    self.next_write = load.writer.map(|writer| at + writer.interval)
                }
                ToHost::Delivered(delivered) => self.deliver(at, place, &delivered),
                _ => {}
            }
        }
    }

    /// Gives a delivery at the peer in this place to its subscribers, and records how late it is.
    fn deliver(&mut self, at: Time, place: usize, delivered: &Delivered) {
        // A message whose acceptance is not recorded yet counts as published just now.
        let gossip = &delivered.message.gossip;
        let from = self.world.places[&gossip.origin] - self.peers[0];
        let published =
            *self.programs[from].accepted.get(gossip.number as usize - 1).unwrap_or(&at);

        for Subscription { since, subscriber } in &mut self.programs[place].subscriptions {
            if delivered.audience.has(*since) && *since < published {
                subscriber.receive(from, gossip.number, delivered.message.incomplete.is_some());
            }
        }

        if self.slow != Some(place) {
            let took = at.since(published);
            self.last_delivery = at;
            self.outcome.latest[from] = self.outcome.latest[from].max(took);
            self.outcome.was_behind |= took > SECOND;
        }
    }

    /// The places and the programs of all peers but the slow one.
    fn healthy(&self) -> impl Iterator<Item = (usize, &Programs)> {
        self.programs.iter().enumerate().filter(|(place, _)| self.slow != Some(*place))
    }

    fn run_for(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.step();
        }
    }

    /// Runs the load until the healthy peers have all messages or are stuck, and judges their
    /// subscribers.
    fn deliver_all(&mut self) {
        let all = self.load.messages();
        while self.healthy().any(|(_, programs)| programs.received() < all)
            && self.world.now.since(self.last_delivery) < STUCK
        {
            self.step();
        }
        self.outcome.rate = all as f64 / self.last_delivery.since(self.began).as_secs_f64();

        // Only the first wrong subscriber of each peer is reported.
        let broken = self.healthy().filter_map(|(place, programs)| {
            programs.subscriptions.iter().find_map(|subscription| self.judge(place, subscription))
        });
        self.outcome.broken = broken.collect();
    }

    /// Checks that a subscriber has got each message that was accepted after its start: once, in
    /// order and unflagged. Returns a description if it has not.
    fn judge(&self, place: usize, subscription: &Subscription) -> Option<String> {
        let accepted = self.programs.iter().flat_map(|programs| &programs.accepted);
        let earlier = accepted.filter(|at| **at <= subscription.since).count() as u64;
        let expected = self.load.messages() - earlier;

        let Subscriber { received, out_of_order, flagged, .. } = &subscription.subscriber;
        if *received == expected && out_of_order + flagged == 0 {
            return None;
        }

        let since = subscription.since.since(self.began);
        Some(format!(
            "peer {place} since {since:?}: {received} of {expected}, {out_of_order} out of order, {flagged} flagged"
        ))
    }

    /// Runs for this time, and returns the mean number of cores that were busy.
    fn busy_cores_during(&mut self, time: Duration) -> f64 {
        let work_done = |run: &Self| run.world.processors.as_ref().unwrap().work_done;
        let before = work_done(self);
        self.run_for(time);
        (work_done(self) - before).div_duration_f64(time)
    }

    /// Runs the whole load and a quiet time after it. Returns its figures, and the promises that
    /// were broken.
    fn finish(mut self) -> Outcome {
        self.deliver_all();
        self.world.trace.write_file("load");

        // The network has 20 s to become idle.
        self.run_for(20 * SECOND);
        let busy = self.busy_cores_during(20 * SECOND);

        let peers = || self.peers.iter().map(|id| self.world.nodes[*id].peer().unwrap());
        let duplicates: u64 = peers().map(|peer| peer.counters().duplicates).sum();
        let reported: u64 = peers().map(missed).sum();
        let deliveries = self.load.messages() * (self.peers.len() as u64 - 1);
        let mut outcome = self.outcome;
        outcome.duplicates = duplicates as f64 / deliveries as f64;

        if reported > 0 {
            outcome.broken.push(format!("{reported} reported as missed"));
        }
        if busy > IDLE * self.peers.len() as f64 {
            outcome.broken.push(format!("{busy:.2} cores are busy after the load"));
        }
        if self.world.programs.unwrap().token_of("lock", self.world.now).is_none() {
            outcome.broken.push("the lock is lost".to_owned());
        }
        outcome
    }
}

/// Runs a load, and prints its figures under this name.
fn run(name: &str, number: u64, load: &Load) -> Outcome {
    let outcome = Run::new(number, load).finish();
    let Outcome { rate, duplicates, broken, .. } = &outcome;
    let latest = outcome.latest.iter().max().unwrap();
    println!("{name}: {rate:.0} a second, at most {latest:.1?} late, {duplicates:.2} duplicates");
    if !broken.is_empty() {
        println!("  {}\n  {load:.1?}", broken.join("; "));
    }
    outcome
}

#[test]
fn drawn_loads_arrive_whole_and_in_order() {
    let numbers = numbers(QUICK_RUNS, DEEP_RUNS);
    let outcomes = for_all(numbers.clone(), |number| {
        let world = if number % 4 == 1 { UNBATCHED + number } else { number };
        run(&format!("RUMORMILL_SIM_SEED={number}"), world, &Load::draw(number))
    });
    let behind = outcomes.iter().filter(|outcome| outcome.was_behind).count();
    println!("{behind} of {} draws have put a receiver behind", outcomes.len());
    let failed = numbers.clone().zip(&outcomes).filter(|(_, outcome)| !outcome.broken.is_empty());
    assert_eq!(failed.map(|(number, _)| number).collect::<Vec<_>>(), [0; 0]);
    assert!(2 * behind > outcomes.len() || !must_cover(&numbers, DEEP_RUNS, DEEP_RUNS));
}

#[test]
fn a_flood_starts_at_its_first_message_although_its_publisher_has_dropped_that() {
    assert!(run("561", UNBATCHED + 561, &Load::draw(561)).broken.is_empty());
}

#[test]
fn a_publisher_overfills_no_receiver_whose_gaps_another_neighbour_closes() {
    assert!(run("867", UNBATCHED + 867, &Load::draw(867)).broken.is_empty());
}

#[test]
fn a_delivery_waits_while_the_missing_messages_are_in_line_at_a_busy_neighbour() {
    assert!(run("735", UNBATCHED + 735, &Load::draw(735)).broken.is_empty());
}

#[test]
fn hard_loads_are_exact_and_more_publishers_keep_the_rate() {
    let named = Load::named();
    let outcomes = for_all(0..named.len() as u64, |place| {
        let (name, load) = &named[place as usize];
        (*name, run(name, 0, load))
    });
    let rate = |wanted| outcomes.iter().find(|(name, _)| *name == wanted).unwrap().1.rate;
    assert!(outcomes.iter().all(|(_, outcome)| outcome.broken.is_empty()));
    assert!(rate("three-of-four") >= 0.9 * rate("one-of-four"));
    assert!(rate("all-of-eight") >= 0.8 * rate("one-of-eight"));
}

#[test]
fn a_slow_member_brakes_no_publisher_and_reports_what_it_has_lost() {
    // The slow member is the root of the tree or a leaf, and the publisher floods or keeps a rate.
    // The quick size has the root in a flood, and the leaf at a rate.
    let cases: Vec<u64> = quick_or_deep(vec![0, 3], vec![0, 1, 2, 3]);
    let are_right = for_all(0..cases.len() as u64, |place| {
        let number = cases[place as usize];
        let mut load = Load { mbit: Some(100.0), ..Load::flood(5, 1, 30_000, 2_000) };
        load.publishers[0].rate = (number >= 2).then_some(1_000.0);
        let mut usual = Run::new(number, &load);
        usual.deliver_all();
        let (mut run, slow) = (Run::new(number, &load), [0, 3][number as usize % 2]);
        run.slow = Some(slow);
        run.world.set_rates(run.peers[slow], Rates::mbit(2.0));
        run.deliver_all();
        run.run_for(120 * SECOND);
        let reported = missed(run.world.nodes[run.peers[slow]].peer().unwrap());
        let lost = load.messages() - run.programs[slow].received();
        let (share, broken) = (run.outcome.rate / usual.outcome.rate, run.outcome.broken);
        println!("{number}: {share:.2} of the rate, {lost} lost, {reported} reported; {broken:?}");
        broken.is_empty() && share > 0.7 && lost == reported
    });
    assert_eq!(are_right, vec![true; cases.len()]);
}

#[test]
fn a_noisy_publisher_starves_no_quiet_one() {
    let mut load = Load { mbit: Some(20.0), ..Load::flood(5, 2, 20_000, 1_000) };
    load.publishers.push(Publisher { peer: 1, count: 40, sizes: vec![100], rate: Some(2.0) });
    let outcome = run("beside a flood", 0, &load);
    assert!(outcome.broken.is_empty() && outcome.latest[1] < 2 * SECOND, "{outcome:?}");
}

#[test]
fn a_burst_of_nearly_a_full_list_is_accepted_at_once_on_a_thin_link() {
    let load = Load { mbit: Some(2.0), ..Load::flood(3, 1, 15_000, 128) };
    let mut run = Run::new(0, &load);
    run.run_for(SECOND);
    assert_eq!(run.programs[2].accepted.len(), 15_000);
    assert_eq!(run.finish().broken, [""; 0]);
}

#[test]
fn a_subscriber_gets_all_new_messages_although_its_request_reaches_a_neighbour_late() {
    let mut load = Load { mbit: Some(1.0), ..Load::flood(2, 2, 20, 10_000) };
    load.publishers[0] = Publisher { peer: 0, count: 1, sizes: vec![900_000], rate: None };
    load.publishers[1] = Publisher { peer: 1, count: 150, sizes: vec![20_000], rate: Some(30.0) };
    assert_eq!(run("behind a large message", 0, &load).broken, [""; 0]);
}
