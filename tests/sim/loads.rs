//! Drawn loads of messages, without a fault. Each subscriber gets each message once, in order and
//! unflagged. A lock beside the load is kept, and afterwards the network is soon idle.
//!
//! Work takes time here ([`super::processors`]), so a peer that walks its backlog falls further
//! behind.

use std::time::Duration;

use bytes::Bytes;
use rumormill::proto::base::time::Time;
use rumormill::proto::kv::request::Request;
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::claims::{ClaimRequest, ClaimTerm, DEFAULT_LEASE};
use rumormill::proto::machine::commands::{PeerCommand, ToHost, ToPeerMachine};
use rumormill::proto::machine::delivery::{Audience, Delivered};

use super::bandwidth::Rates;
use super::chaos::{for_all, must_cover, numbers};
use super::conditions::Delay;
use super::node::NodeId;
use super::processors::Processors;
use super::workload::{Workload, missed, value};
use super::world::{Replied, World};
use crate::support::drawn_load::{Load, Publisher, Subscriber};

const SECOND: Duration = Duration::from_secs(1);
/// Interval at which the clients act.
const STEP: Duration = Duration::from_millis(1);
/// Time after which a publisher repeats a refused list.
const RETRY: Duration = Duration::from_millis(10);
/// Number of payloads that a host gives to its peer at once.
const LIST: u64 = 64;
/// Time without any delivery after which a run is given up.
const STUCK: Duration = Duration::from_secs(60);
/// Share of a core that each peer may take once the load has ended. Full lists of many publishers
/// never match, so their comparisons use up their budget of about a hundredth before they become
/// rare.
const IDLE: f64 = 0.0125;

/// Runs at the quick size and in the deep suite.
const QUICK_RUNS: u64 = 2;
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
    /// Each subscriber with the time from which it wants messages. The first one wants all.
    subscribers: Vec<(Time, Subscriber)>,
}

struct Run<'a> {
    load: &'a Load,
    world: World,
    peers: Vec<NodeId>,
    /// The peer that is not waited for.
    slow: Option<usize>,
    programs: Vec<Programs>,
    zeros: Bytes,
    began: Time,
    last_delivery: Time,
    writes: u64,
    next_write: Option<Time>,
    outcome: Outcome,
}

impl<'a> Run<'a> {
    fn new(number: u64, load: &'a Load) -> Self {
        let mut network = Workload::new(2 * number, 3, 0);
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
        let Workload { mut world, peers, .. } = network;
        // These two remember each message, which would take most of the time.
        (world.checks, world.watch) = (None, None);
        let request = ClaimRequest { name: "lock".into(), lease: DEFAULT_LEASE, wait: SECOND };
        world.claim(peers[0], request, ClaimTerm::Program);
        world.run_for(2 * SECOND);
        let mut processors = Processors::new(world.nodes.len(), 1.0);
        for (id, slowness) in peers.iter().zip(&load.slowness) {
            processors.slow_down(*id, *slowness);
        }
        world.processors = Some(Box::new(processors));
        world.trace.in_words_if_replayed();
        let (now, subscribers) = (world.now, vec![(Audience::WITH_HISTORY, Subscriber::default())]);
        Self {
            programs: vec![
                Programs { accepted: Vec::new(), next_list: Some(now), subscribers };
                peers.len()
            ],
            outcome: Outcome { latest: vec![Duration::ZERO; peers.len()], ..Outcome::default() },
            zeros: vec![0; 1 << 20].into(),
            slow: None,
            began: now,
            last_delivery: now,
            writes: 0,
            next_write: Some(now),
            load,
            world,
            peers,
        }
    }

    fn publish(&mut self, publisher: &Publisher) {
        let (now, programs) = (self.world.now, &mut self.programs[publisher.peer]);
        let first = programs.accepted.len() as u64;
        let due = first..publisher.due_by(now.since(self.began)).min(first + LIST);
        if !due.is_empty() && programs.next_list.take_if(|at| *at <= now).is_some() {
            let payloads = due.map(|index| self.zeros.slice(..publisher.size_of(index))).collect();
            let list =
                ToPeerMachine::PublishAll { request: RequestId(0), payloads, is_ordered: true };
            self.world.command(self.peers[publisher.peer], list);
        }
    }

    fn write(&mut self) {
        let accepted: usize = self.programs.iter().map(|programs| programs.accepted.len()).sum();
        if let Some(writer) = self.load.writer
            && (accepted as u64) < self.load.messages()
            && self.next_write.take_if(|at| *at <= self.world.now).is_some()
        {
            self.writes += 1;
            let request =
                Request::put((self.writes % writer.keys).to_string(), value(writer.bytes));
            let write = PeerCommand::Store { token: self.writes, request, seen: None };
            self.world.command(self.peers[writer.peer], write);
        }
    }

    /// Adds a subscriber of new messages. Every third time an earlier one resumes instead.
    fn subscribe(&mut self, turn: usize) {
        let place = turn / 3 % self.peers.len();
        let subscribers = &mut self.programs[place].subscribers;
        let began = if turn % 3 == 2 {
            subscribers[1].0
        } else {
            subscribers.push((self.world.now, Subscriber::default()));
            self.world.now
        };
        self.world.command(self.peers[place], ToPeerMachine::NewSince(began));
    }

    fn step(&mut self) {
        let (load, passed) = (self.load, self.world.now.since(self.began));
        load.publishers.iter().for_each(|publisher| self.publish(publisher));
        self.write();
        if passed.subsec_millis() == 500 && passed < 12 * SECOND {
            self.subscribe(passed.as_secs() as usize);
        }
        if let Some(pause) = load.pause.filter(|pause| pause.at == passed) {
            self.world.processors.as_mut().unwrap().pause(self.peers[pause.peer], pause.length);
        }
        self.world.run_for(STEP);
        for Replied { at, peer: id, reply } in self.world.take_replies() {
            let place = id - self.peers[0];
            match reply {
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

    fn deliver(&mut self, at: Time, place: usize, delivered: &Delivered) {
        let gossip = &delivered.message.gossip;
        let from = self.world.places[&gossip.origin] - self.peers[0];
        let published =
            *self.programs[from].accepted.get(gossip.number as usize - 1).unwrap_or(&at);
        for (began, subscriber) in &mut self.programs[place].subscribers {
            if delivered.audience.has(*began) && *began < published {
                subscriber.receive(from, gossip.number, delivered.mark.is_some());
            }
        }
        if self.slow != Some(place) {
            self.last_delivery = at;
            self.outcome.latest[from] = self.outcome.latest[from].max(at.since(published));
            self.outcome.was_behind |= at.since(published) > SECOND;
        }
    }

    fn healthy(&self) -> impl Iterator<Item = (usize, &Programs)> {
        self.programs.iter().enumerate().filter(|(place, _)| self.slow != Some(*place))
    }

    fn run_for(&mut self, time: Duration) {
        (0..time.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    /// Runs the load to its end, and judges the subscribers of the healthy peers.
    fn deliver_all(&mut self) {
        let all = self.load.messages();
        while self.healthy().any(|(_, programs)| programs.subscribers[0].1.received < all)
            && self.world.now.since(self.last_delivery) < STUCK
        {
            self.step();
        }
        self.outcome.rate = all as f64 / self.last_delivery.since(self.began).as_secs_f64();
        let mut broken = Vec::new();
        for (place, programs) in self.healthy() {
            for (began, Subscriber { received, out_of_order, flagged, .. }) in &programs.subscribers
            {
                let accepted = self.programs.iter().flat_map(|programs| &programs.accepted);
                let expected = all - accepted.filter(|at| *at <= began).count() as u64;
                if *received != expected || out_of_order + flagged > 0 {
                    let since = began.since(self.began);
                    broken.push(format!(
                        "peer {place} since {since:?}: {received} of {expected}, {out_of_order} out of order, {flagged} flagged"
                    ));
                    break;
                }
            }
        }
        self.outcome.broken = broken;
    }

    fn finish(mut self) -> Outcome {
        self.deliver_all();
        self.world.trace.write_file("load");
        self.run_for(20 * SECOND);
        let work = |run: &Self| run.world.processors.as_ref().unwrap().work_done;
        let before = work(&self);
        self.run_for(20 * SECOND);
        let busy = (work(&self) - before).div_duration_f64(20 * SECOND);
        let peers = || self.peers.iter().map(|id| self.world.nodes[*id].peer().unwrap());
        let duplicates: u64 = peers().map(|peer| peer.counters().duplicates).sum();
        let reported: u64 = peers().map(missed).sum();
        let mut outcome = self.outcome;
        outcome.duplicates =
            duplicates as f64 / (self.load.messages() * (self.peers.len() as u64 - 1)) as f64;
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
        run(&format!("RUMORMILL_SIM_SEED={number}"), number, &Load::draw(number))
    });
    let behind = outcomes.iter().filter(|outcome| outcome.was_behind).count();
    println!("{behind} of {} draws have put a receiver behind", outcomes.len());
    let failed = numbers.clone().zip(&outcomes).filter(|(_, outcome)| !outcome.broken.is_empty());
    assert_eq!(failed.map(|(number, _)| number).collect::<Vec<_>>(), [0; 0]);
    assert!(2 * behind > outcomes.len() || !must_cover(&numbers, DEEP_RUNS, DEEP_RUNS));
}

#[test]
fn a_flood_starts_at_its_first_message_although_its_publisher_has_dropped_that() {
    assert!(run("561", 561, &Load::draw(561)).broken.is_empty());
}

#[test]
fn a_publisher_overfills_no_receiver_whose_gaps_another_neighbour_closes() {
    assert!(run("867", 867, &Load::draw(867)).broken.is_empty());
}

#[test]
fn a_delivery_waits_while_the_missing_messages_are_in_line_at_a_busy_neighbour() {
    assert!(run("735", 735, &Load::draw(735)).broken.is_empty());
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
    let are_right = for_all(0..4, |number| {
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
        let lost = load.messages() - run.programs[slow].subscribers[0].1.received;
        let (share, broken) = (run.outcome.rate / usual.outcome.rate, run.outcome.broken);
        println!("{number}: {share:.2} of the rate, {lost} lost, {reported} reported; {broken:?}");
        broken.is_empty() && share > 0.7 && lost == reported
    });
    assert_eq!(are_right, [true; 4]);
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
