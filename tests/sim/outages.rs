//! Single troubles, and the time that a network needs to recover from each. The ledger records
//! those times.

use std::time::Duration;

use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::machine::commands::PeerCommand;

use super::chaos::for_all;
use super::conditions::Traffic;
use super::deployment::{Deployment, Listing, STEP, Trouble};
use super::liveness::time_to_work;
use super::node::NodeId;
use super::workload::value;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Time that stands for a network which never recovers.
const NEVER: Duration = Duration::from_secs(300);
const ALL: u64 = u64::MAX;
const ALL_TRAFFIC: Traffic = Traffic::from_to(ALL, ALL);
const TRAFFIC_OF_SEEDS: Traffic = Traffic::from_to(0b111, ALL);
/// Number of networks in which each trouble is tried.
const NETWORKS: u64 = 5;

/// A trouble: its name, the seconds that it may cost, and a function that returns those for a
/// number.
type Outage = (&'static str, u32, fn(u64) -> Option<Duration>);

const OUTAGES: [Outage; 20] = [
    ("seed-replaced-by-name", 4, seed_replaced_by_name),
    ("seed-replaced-in-a-start", 7, seeds_replaced_in_a_start),
    ("seed-replaced-silently", 4, seed_replaced_without_reset),
    ("bytes-lost", 4, |number| network_repaired(number, ALL_TRAFFIC, 1.0, 0)),
    ("bytes-lost-in-a-start", 10, |number| network_repaired(number, ALL_TRAFFIC, 1.0, 8)),
    ("answers-lost-in-a-start", 10, |number| network_repaired(number, TRAFFIC_OF_SEEDS, 1.0, 8)),
    ("heavy-loss-in-a-start", 15, heavy_loss_in_a_start),
    ("oldest-without-room", 4, oldest_without_room),
    ("oldest-empty-no-seeds", 5, oldest_empty_without_seeds),
    ("restart-with-a-write", 2, |number| write_under_way(number, true)),
    ("hung-disk-with-a-write", 6, |number| write_under_way(number, false)),
    ("crash-after-a-slow-start", 6, |number| crash_after_a_slow_start(number, 25 * SECOND)),
    ("crash-in-a-slow-start", 6, |number| crash_after_a_slow_start(number, Duration::ZERO)),
    ("oldest-frozen", 30, |number| oldest_broken(number, Trouble::Frozen)),
    ("oldest-volumes-full", 30, |number| oldest_broken(number, Trouble::FullVolume)),
    ("oldest-disks-hung", 30, |number| oldest_broken(number, Trouble::HungDisk)),
    ("oldest-cannot-send", 30, |number| oldest_broken(number, Trouble::CannotSend)),
    ("oldest-cannot-receive", 30, |number| oldest_broken(number, Trouble::CannotReceive)),
    ("oldest-lose-bytes", 30, |number| oldest_broken(number, Trouble::LosesBytes)),
    ("oldest-heavy-loss", 60, |number| oldest_broken(number, Trouble::HeavyLoss)),
];

fn with_seeds(number: u64, peers: usize) -> Deployment {
    Deployment::new(number, 3, Listing::Addresses, peers)
}

fn until_ready(net: &mut Deployment, nodes: &[NodeId]) -> Option<Duration> {
    net.run_until(NEVER, |net| net.are_ready(nodes))
}

/// Runs until the last worker or leader has written through its fenced store.
fn until_served(net: &mut Deployment) -> Option<Duration> {
    let began = net.world.now;
    net.run_until(NEVER, |net| net.services.lockers.last().unwrap().served > began)
}

fn write(net: &mut Deployment, id: NodeId) {
    let request = Request::put("key", value(10_000));
    net.world.command(id, PeerCommand::store(0, request, None));
}

/// A seed freezes, and its name leads to a successor. Another seed stops, so a lock needs that
/// successor.
fn seed_replaced_by_name(number: u64) -> Option<Duration> {
    let mut net = Deployment::new(number, 3, Listing::Names, 3);
    net.services.add_leader(net.peers[0]);
    net.break_node(0, Trouble::Frozen);
    net.run_for(12 * SECOND);
    net.replace_seed(0);
    net.world.crash(1);
    net.services.add_worker(net.peers[1]);
    until_served(&mut net)
}

/// A peer starts while two seeds are frozen, and their names then lead to successors.
fn seeds_replaced_in_a_start(number: u64) -> Option<Duration> {
    let mut net = Deployment::new(number, 3, Listing::Names, 3);
    [0, 1].into_iter().for_each(|id| net.break_node(id, Trouble::Frozen));
    let new = net.add_peer(&[]);
    net.run_for(12 * SECOND);
    [0, 1].into_iter().for_each(|id| _ = net.replace_seed(id));
    until_ready(&mut net, &[new])
}

/// A seed hangs, and another machine takes its place. Once all are ready a second seed restarts,
/// which must cost no lock.
fn seed_replaced_without_reset(number: u64) -> Option<Duration> {
    let mut net = with_seeds(number, 3);
    net.services.add_leader(net.peers[0]);
    until_served(&mut net)?;
    net.world.hang(0);
    net.run_for(4 * SECOND);
    net.world.vanish(0);
    net.world.start(0);
    let took = until_ready(&mut net, &[0, 1, 2]);
    net.world.crash(1);
    net.run_for(5 * SECOND);
    net.world.start(1);
    net.run_for(10 * SECOND);
    took.filter(|_| net.services.lockers[0].losses == 0)
}

/// Packets are lost for a minute, in which `newcomers` start. With a probability of 1, the empty
/// ones are spared.
fn network_repaired(
    number: u64,
    traffic: Traffic,
    probability: f64,
    newcomers: usize,
) -> Option<Duration> {
    let mut net = with_seeds(number, 3);
    net.lose_packets(traffic, probability, probability == 1.0);
    let mut awaited = net.seeds.clone();
    awaited.extend((0..newcomers).map(|_| net.add_peer(&[])));
    net.run_for(MINUTE);
    net.repair_network();
    until_ready(&mut net, &awaited)
}

/// The median of five networks. Random losses give a single one a long tail: one in twenty takes
/// over 15 s, and any further message changes which.
fn heavy_loss_in_a_start(number: u64) -> Option<Duration> {
    let numbers = 5 * number..5 * (number + 1);
    let times = numbers.map(|number| network_repaired(number, ALL_TRAFFIC, 0.7, 8));
    let mut times: Vec<Duration> = times.collect::<Option<_>>()?;
    times.sort();
    Some(times[2])
}

/// All peers restart. The two oldest have no room for the store, and two younger ones have it.
fn oldest_without_room(number: u64) -> Option<Duration> {
    let mut net = with_seeds(number, 4);
    let peers = net.peers.clone();
    peers[..2].iter().for_each(|id| net.break_node(*id, Trouble::FullVolume));
    write(&mut net, peers[2]);
    net.run_for(SECOND);
    peers.iter().for_each(|id| net.world.crash(*id));
    net.run_for(5 * SECOND);
    net.restart(&peers);
    until_ready(&mut net, &peers[2..])
}

/// Two empty peers return first, and one of their contacts stays silent. Two peers with the store
/// follow.
fn oldest_empty_without_seeds(number: u64) -> Option<Duration> {
    let mut net = Deployment::new(number, 0, Listing::Addresses, 1);
    let contacts: [&[usize]; 4] = [&[0, 2], &[0, 1], &[1, 2], &[1, 2]];
    let peers = contacts.map(|contacts| net.add_peer(contacts));
    net.run_for(5 * SECOND);
    write(&mut net, peers[2]);
    net.run_for(SECOND);
    net.break_node(0, Trouble::CannotReceive);
    (0..5).for_each(|id| net.world.crash(id));
    peers[..2].iter().for_each(|id| net.world.lose_replica_disk(*id));
    net.run_for(5 * SECOND);
    net.restart(&peers[..2]);
    net.run_for(SECOND);
    net.restart(&peers[2..]);
    until_ready(&mut net, &peers)
}

/// A stranger's write waits for a hung disk at the end of a grant. The peer may restart with that
/// disk.
fn write_under_way(number: u64, restarts: bool) -> Option<Duration> {
    let mut net = with_seeds(number, 3);
    let [writer, next, _] = net.peers[..] else { unreachable!() };
    net.services.add_leader(writer);
    until_served(&mut net)?;
    net.break_node(writer, Trouble::HungDisk);
    write(&mut net, writer);
    net.services.end_lockers(&mut net.world, writer);
    net.run_for(STEP);
    if restarts {
        net.world.crash(writer);
        net.world.hung_disks = 0;
        net.run_for(SECOND);
        net.world.start(writer);
        net.run_for(5 * SECOND);
    }
    net.services.add_leader(next);
    until_served(&mut net)
}

/// The seeds pause while a peer starts. That peer takes a lock at once, and crashes after
/// `held_for`.
fn crash_after_a_slow_start(number: u64, held_for: Duration) -> Option<Duration> {
    let mut net = with_seeds(number, 2);
    (0..3).for_each(|id| net.world.hang(id));
    let holder = net.add_peer(&[]);
    net.run_for(6 * SECOND);
    (0..3).for_each(|id| net.world.resume(id));
    until_ready(&mut net, &[holder])?;
    net.services.add_leader(holder);
    until_served(&mut net)?;
    net.run_for(held_for);
    net.world.crash(holder);
    net.services.add_leader(net.peers[0]);
    until_served(&mut net)
}

/// The four oldest of ten peers break, and so does a seed. The others run all kinds of programs.
fn oldest_broken(number: u64, trouble: Trouble) -> Option<Duration> {
    let mut net = with_seeds(number, 10);
    let (peers, mut core) = (net.peers.clone(), vec![1, 2]);
    peers.iter().for_each(|id| net.services.add_poster(*id));
    net.services.add_leader(peers[4]);
    [peers[5], peers[9]].into_iter().for_each(|id| net.services.add_worker(id));
    net.run_for(3 * SECOND);
    [0].iter().chain(&peers[..4]).for_each(|id| net.break_node(*id, trouble));
    core.extend(&peers[4..]);
    time_to_work(&mut net, &core).ok()
}

/// For each trouble its name, and the most seconds that it has cost in a few networks. None may
/// exceed its limit.
pub fn recovery_times() -> Vec<(&'static str, f64)> {
    for_all(0..OUTAGES.len() as u64, |place| {
        let (name, limit, outage) = OUTAGES[place as usize];
        let took = (0..NETWORKS).map(|number| outage(number).unwrap_or(NEVER)).max().unwrap();
        assert!(took <= limit * SECOND, "{name} has cost {took:?}, and may cost {limit} s");
        (name, took.as_secs_f64())
    })
}
