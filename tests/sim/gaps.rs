//! The reports of missed messages and the flag `incomplete` say what has happened, also after
//! partitions and restarts.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};

use super::bandwidth::Rates;
use super::conditions::Delay;
use super::node::NodeId;
use super::slow_links::{Figure, Goal, ZERO, judge};
use super::workload::{Job, Workload, missed};
use crate::support::depth::from_env;

const SECOND: Duration = Duration::from_secs(1);
/// Streams as their messages a second and the bytes of each. The last two overflow the lists.
const STREAMS: [(u32, usize); 4] = [(20, 100), (20, 20_000), (600, 100), (60, 20_000)];

/// The number of messages that a peer has delivered without a flag, and before an earlier one.
///
/// A history begins with the oldest message that the neighbours have. Unless the peer `knew_oldest`,
/// a later neighbour may bring still older ones, and those only need the flag themselves.
fn unflagged_overtakers(load: &Workload, id: NodeId, knew_oldest: bool) -> usize {
    let replies = load.other_replies.iter().flatten().filter(|(at, _)| *at == id);
    let mut deliveries: Vec<_> = replies
        .filter_map(|(_, reply)| match reply {
            ToHost::Delivered(it) => {
                Some((it.message.gossip.number, it.message.incomplete.is_some()))
            }
            _ => None,
        })
        .collect();
    if from_env("RUMORMILL_SIM_SEED").is_some() {
        let runs = deliveries.chunk_by(|one, next| *next == (one.0 + 1, one.1));
        runs.for_each(|run| println!("{} from {:?}", run.len(), run[0]));
    }
    let start = deliveries.first().filter(|_| !knew_oldest).map_or(0, |(number, _)| *number);
    deliveries.retain(|(number, is_flagged)| *number >= start || !is_flagged);

    // A flag stands for all earlier messages.
    let (mut excused, mut unflagged, mut count) = (0, 0, 0);
    for (number, is_flagged) in deliveries {
        count += usize::from(excused < number && number < unflagged);
        if is_flagged && number > unflagged {
            excused = excused.max(number);
        } else if !is_flagged {
            unflagged = unflagged.max(number);
        }
    }
    count
}

/// One peer publishes, while two others are cut off. One of those restarts meanwhile.
fn partition(number: u64) -> (Workload, Vec<Figure>) {
    let mut rng = SmallRng::seed_from_u64(number);
    // These numbers have only nodes of this release. The second kind has a key.
    let mut load =
        Workload::new(8 * number + 7 * (number % 2), *[0, 3].choose(&mut rng).unwrap(), 6);
    (load.world.disks_survive, load.world.keeps_neighbours) = (true, true);
    if rng.random() {
        load.set_all_rates(Rates::mbit(50.0));
    }
    let [publisher, away, restarted] = load.peers.sample_array(&mut rng).unwrap();
    let (rate, bytes) = STREAMS[(number / 2) as usize % STREAMS.len()];
    load.offer(publisher, &Job::Publish(bytes), rate * rng.random_range(20..50), SECOND / rate);
    load.run_for(rng.random_range(1..5) * SECOND);
    load.world.cut(1 << away | 1 << restarted);
    load.run_for(rng.random_range(1..20) * SECOND);
    load.crash(restarted);
    load.run_for(SECOND);
    load.other_replies = Some(Vec::new());
    load.world.start(restarted);
    load.run_for(rng.random_range(1..20) * SECOND);
    let neighbours = load.world.nodes[restarted].peer().unwrap().neighbours();
    let could_ask_away = neighbours.contains(&load.world.nodes[away].addr);
    load.world.heal();
    load.run_until(120 * SECOND, |load| load.unaccepted() == 0);
    load.run_for(45 * SECOND);
    let (lacking, reported) =
        (load.undelivered(&[away]) as f64, missed(load.world.nodes[away].peer().unwrap()) as f64);
    let overtaken = unflagged_overtakers(&load, restarted, could_ask_away);
    let figures = vec![
        ("missed", lacking, Goal::None),
        ("missed and not reported", (lacking - reported).max(0.0), ZERO),
        ("reported and not missed", (reported - lacking).max(0.0), ZERO),
        ("overtaken without a flag", overtaken as f64, ZERO),
    ];
    (load, figures)
}

#[test]
fn reports_and_flags_are_true_after_a_partition() {
    judge("partition", 24, partition);
}

/// A network without old nodes or a key, whose links all have this latency.
fn network_with(latency: Duration, peers: usize) -> Workload {
    let mut load = Workload::new(8, 3, 0);
    load.world.conditions.latency = Delay::exactly(latency);
    for _ in 0..peers {
        load.add_peer();
        load.run_for(SECOND / 10);
    }
    load.run_for(10 * SECOND);
    load
}

#[test]
fn a_peer_catches_up_with_a_hundred_publishers_in_a_few_round_trips() {
    let round_trip = Duration::from_millis(200);
    let mut load = network_with(round_trip / 2, 100);
    for publisher in load.peers.clone() {
        load.offer(publisher, &Job::Publish(100), 9, SECOND);
    }
    load.run_for(15 * SECOND);

    // The time counts from the first message, because joining takes round trips too.
    let late = load.add_peer();
    load.run_until(60 * SECOND, |load| load.undelivered(&[late]) == 0);
    let times = || load.delivered[&late].values();
    let took = times().max().unwrap().since(*times().min().unwrap());
    println!("{} messages in {took:?}", times().count());
    assert!(times().count() == 900 && took <= 8 * round_trip, "{took:?}");
}

#[test]
fn a_peer_that_was_away_gets_the_only_message_of_a_publisher_beside_a_flood() {
    let mut load = network_with(Duration::from_millis(1), 7);
    (load.world.checks, load.world.watch) = (None, None);
    let [away, quiet, flooding @ ..] = &load.peers.clone()[..] else { unreachable!() };

    // The messages are so far apart that each travels alone, and takes an entry of the list.
    load.world.cut(1 << away);
    load.offer(*quiet, &Job::Publish(10), 1, SECOND);
    load.run_for(SECOND);
    let only = *load.accepted.keys().next().unwrap();
    for publisher in flooding {
        load.offer(*publisher, &Job::Publish(10), 16_000, Duration::from_micros(1_250));
    }
    load.run_for(22 * SECOND);
    assert_eq!(load.unaccepted(), 0);

    load.world.heal();
    load.run_until(60 * SECOND, |load| {
        load.delivered.get(away).is_some_and(|got| got.contains_key(&only))
    });
    assert!(load.delivered[away].contains_key(&only));
}

#[test]
fn an_old_peer_gets_the_messages_of_publishers_that_are_not_its_neighbours() {
    let mut load = Workload::new(8, 3, 12);
    let publishers = load.peers.clone();
    let old = load.world.nodes.len();
    load.world.old_nodes = 1 << old;
    assert_eq!(load.add_peer(), old);
    load.run_for(10 * SECOND);
    assert!(load.world.nodes[old].peer().unwrap().neighbours().len() < publishers.len() / 2);

    // Messages that follow each other so closely would go into batches.
    for id in publishers {
        load.offer(id, &Job::Publish(100), 10, Duration::ZERO);
    }
    load.run_for(10 * SECOND);

    assert_eq!((load.accepted.len(), load.undelivered(&[old])), (120, 0));
}

#[test]
fn an_old_peer_that_is_declared_dead_gets_all_messages_when_it_returns() {
    let mut load = Workload::new(8, 3, 3);
    let old = load.world.nodes.len();
    load.world.old_nodes = 1 << old;
    assert_eq!(load.add_peer(), old);
    load.run_for(10 * SECOND);

    // Messages that follow each other so closely would go into batches.
    load.world.cut(1 << old);
    load.run_for(60 * SECOND);
    assert!(load.logged("dead node confirmed") > 0);
    load.offer(load.peers[0], &Job::Publish(100), 50, Duration::ZERO);
    load.run_for(10 * SECOND);

    load.world.heal();
    load.run_for(60 * SECOND);
    assert_eq!((load.accepted.len(), load.undelivered(&[old])), (50, 0));

    // Batches begin once it has left.
    load.stop(old);
    load.run_for(20 * SECOND);
    let payloads = vec!["new".into(); 50];
    let list = PeerCommand::PublishAll { request: RequestId(0), payloads, is_ordered: true };
    load.world.command(load.peers[0], list);
    load.run_for(SECOND);
    let list = load.world.nodes[load.peers[1]].peer().unwrap().rumors().list();
    assert_eq!((list.len(), list.message_count()), (51, 100));
}
