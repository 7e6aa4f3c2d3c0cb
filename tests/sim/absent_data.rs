//! No client is told that a key is absent while the network has it (invariant 11).

use std::time::Duration;

use rumormill::internals::proto::kv::request::{ClientRequest, Request, StoreError};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::operator::OperatorCommand;
use rumormill::internals::proto::peer::PeerMachine;

use super::chaos::{for_all, numbers, peer_addr};
use super::conditions::Vacancy;
use super::node::NodeId;
use super::order::{as_holder, read, release, reply, take};
use super::workload::{Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
const KEY: &str = "limit";

/// A network of this release whose peers all have the key, for a day.
fn fleet(number: u64) -> Workload {
    let mut load = Workload::new(2 * number, 3, 2 + number as usize % 4);
    load.world.disks_survive = true;
    let put = Request::put(KEY, value(10).with_ttl(DAY));
    load.world.command(load.peers[0], ClientRequest::plain(1, put, None));
    load.run_for(5 * SECOND);
    load
}

/// Reads the key at these peers once a second, and fails if it is absent. Returns the number of the
/// reads that have found it.
fn read_for(load: &mut Workload, peers: &[NodeId], seconds: u32) -> usize {
    let mut found = 0;
    for _ in 0..seconds {
        for id in peers {
            let token = load.world.now.micros() + *id as u64;
            load.world.command(*id, ClientRequest::plain(token, Request::Get(KEY.into()), None));
        }
        load.world.run_for(SECOND);

        for replied in load.world.take_replies() {
            let ToHost::Stored { reply, .. } = replied.reply else { continue };
            assert!(!matches!(reply, Err(StoreError::NotFound(_))), "the key is absent");
            found += usize::from(reply.is_ok());
        }
    }
    found
}

#[test]
fn a_machine_that_boots_before_its_network_finds_the_key_afterwards() {
    for_all(numbers(2, 12), |number| {
        let mut load = fleet(number);
        load.world.cut(1 << load.world.nodes.len());
        let new = load.add_peer();
        assert_eq!(read_for(&mut load, &[new], 8), 0);

        load.world.heal();
        assert!(read_for(&mut load, &[new], 20) > 0);
    });
}

#[test]
fn new_peers_after_a_power_cut_wait_until_any_old_one_returns() {
    for_all(numbers(4, 24), |number| {
        let mut load = fleet(number);
        let old = load.peers.clone();
        old.iter().for_each(|id| load.world.crash(*id));
        load.world.run_for(SECOND * (number as u32 % 3) * 20);

        let new: Vec<NodeId> = (0..1 + number % 5).map(|_| load.add_peer()).collect();
        assert_eq!(read_for(&mut load, &new, 60), 0);

        load.world.start(old[number as usize / 4 % old.len()]);
        read_for(&mut load, &new, 30);
        assert_eq!(read_for(&mut load, &new, 1), new.len(), "number {number}");
    });
}

#[test]
fn a_clock_that_is_ahead_after_a_reboot_expires_nothing_even_if_the_network_is_late() {
    for_all(numbers(4, 12), |number| {
        let mut load = fleet(number);
        let peers = load.peers.clone();
        let rebooted = peers[number as usize / 4 % peers.len()];
        load.world.crash(rebooted);
        load.world.nodes[rebooted].ahead += 2 * DAY.as_micros() as i64;
        load.world.cut((number % 2) << rebooted);
        load.world.start(rebooted);
        read_for(&mut load, &peers, 8);
        load.world.heal();

        read_for(&mut load, &peers, 20);
        assert_eq!(read_for(&mut load, &peers, 1), peers.len());
    });
}

/// Stops all peers, and starts the writer alone. Its clock and those of these seeds are two days
/// ahead.
fn return_alone(number: u64, seeds_ahead: &[NodeId]) -> Workload {
    let mut load = fleet(number);
    let writer = load.peers[0];
    load.peers.clone().into_iter().for_each(|id| load.world.crash(id));
    load.world.run_for(30 * SECOND);

    for id in seeds_ahead.iter().copied().chain([writer]) {
        load.world.crash(id);
        load.world.nodes[id].ahead += 2 * DAY.as_micros() as i64;
        load.world.start(id);
    }
    load
}

#[test]
fn a_lone_peer_does_not_trust_its_clock_against_most_seeds() {
    for_all(numbers(4, 12), |number| {
        // One seed may share the peer's machine. The last seed may answer only after the two others
        // have registered the peer.
        let mut load = return_alone(number, &[0][..number as usize % 2]);
        let peers = load.peers.clone();
        load.world.cut((number / 2 % 2) << 2);
        assert!(read_for(&mut load, &peers[..1], 15) > 0, "number {number}");
        load.world.heal();
        read_for(&mut load, &peers[..1], 30);

        peers[1..].iter().for_each(|id| load.world.start(*id));
        read_for(&mut load, &peers, 15);
        assert_eq!(read_for(&mut load, &peers, 1), peers.len(), "number {number}");
    });
}

#[test]
fn a_value_expires_during_an_outage_if_most_seeds_confirm_the_time() {
    let mut load = return_alone(0, &[0, 1]);
    load.world.cut(1 << 2);
    load.world.run_for(20 * SECOND);
    assert!(load.world.nodes[load.peers[0]].peer().unwrap().replica().store().get(KEY).is_empty());
}

fn peer(load: &Workload, id: NodeId) -> &PeerMachine {
    load.world.nodes[id].peer().expect("it runs")
}

fn is_ready_within(load: &mut Workload, id: NodeId, time: Duration) -> bool {
    load.run_until(time, |load| peer(load, id).is_ready()).is_some()
}

/// Gives a peer a command with the token `u64::MAX`, and returns the number of versions in its
/// answer.
fn ask(load: &mut Workload, id: NodeId, command: PeerCommand) -> Result<usize, StoreError> {
    load.other_replies = Some(Vec::new());
    load.world.command(id, command);
    reply(load, id, |reply| match reply {
        ToHost::Stored { token: u64::MAX, reply } => {
            Some(reply.clone().map(|done| done.versions.len()))
        }
        _ => None,
    })
}

fn request(load: &mut Workload, id: NodeId, request: Request) -> Result<usize, StoreError> {
    ask(load, id, PeerCommand::store(u64::MAX, request, None))
}

#[test]
fn new_peers_need_no_operator_once_the_last_key_is_gone() {
    for_all(0..6, |number| {
        let mut load = Workload::new(2 * number, 3, 2);
        load.other_replies = Some(Vec::new());
        let old = load.peers.clone();
        let is_deleted = number / 2 == 0;
        let value = if is_deleted { value(1) } else { value(1).with_ttl(20 * SECOND) };
        let (held, ..) = take(&mut load, old[0], "job");
        as_holder(&mut load, old[0], &held, Request::put("k", value)).unwrap();
        release(&mut load, old[0], held);
        load.run_for(SECOND);

        // The key is deleted, expires while the peers run, or expires after their end.
        if is_deleted {
            request(&mut load, old[1], Request::delete("k")).unwrap();
        }
        let outlives_peers = number / 2 == 2;
        load.run_for(if outlives_peers { SECOND } else { 25 * SECOND });
        for id in old {
            if number % 2 == 0 {
                load.stop(id)
            } else {
                load.crash(id)
            }
            load.run_for(SECOND);
        }

        let new = load.add_peer();
        assert_eq!(is_ready_within(&mut load, new, 10 * SECOND), !outlives_peers, "{number}");
        assert_eq!(load.logged("waiting for the data") > 0, outlives_peers, "{number}");
        assert!(is_ready_within(&mut load, new, 10 * SECOND), "{number}");

        let (held, ..) = take(&mut load, new, "job");
        let found = as_holder(&mut load, new, &held, read());
        assert!(matches!(found, Err(StoreError::NotFound(_))), "{number}: {found:?}");
    });
}

#[test]
fn a_key_that_is_renewed_all_the_time_keeps_its_disk_listed() {
    let mut load = Workload::new(0, 3, 1);
    let old = load.peers[0];
    for _ in 0..30 {
        request(&mut load, old, Request::put(KEY, value(1).with_ttl(10 * SECOND))).unwrap();
        load.run_for(3 * SECOND);
    }
    load.crash(old);

    let new = load.add_peer();
    assert!(!is_ready_within(&mut load, new, 7 * SECOND));
    assert!(is_ready_within(&mut load, new, 70 * SECOND));
}

#[test]
fn giving_up_works_in_the_first_moment_of_a_new_peer() {
    for_all(0..3, |number| {
        let mut load = Workload::new(2 * number, 3, 1);
        load.other_replies = Some(Vec::new());
        let old = load.peers[0];
        let (held, ..) = take(&mut load, old, "job");
        as_holder(&mut load, old, &held, Request::put("k", value(1))).unwrap();
        release(&mut load, old, held);
        load.run_for(SECOND);
        load.crash(old);

        let new = load.add_peer();
        load.run_for(Duration::from_millis([0, 10, 500][number as usize]));
        ask(&mut load, new, PeerCommand::GiveUpAllLostWrites { token: u64::MAX }).unwrap();
        assert!(is_ready_within(&mut load, new, 10 * SECOND), "number {number}");

        let (held, ..) = take(&mut load, new, "job");
        assert!(matches!(as_holder(&mut load, new, &held, read()), Err(StoreError::NotFound(_))));
        load.run_for(SECOND);
        assert!((0..3).all(|seed| load.world.nodes[seed].seed().unwrap().data_disks().is_empty()));
    });
}

#[test]
fn restarts_of_a_wiped_peer_do_not_abandon_its_lost_writes() {
    let mut load = Workload::new(0, 3, 1);
    load.other_replies = Some(Vec::new());
    load.world.disks_survive = true;
    let id = load.peers[0];
    let (held, ..) = take(&mut load, id, "job");
    as_holder(&mut load, id, &held, Request::put("k", value(1))).unwrap();
    release(&mut load, id, held);
    load.run_for(SECOND);
    load.crash(id);
    load.world.lose_replica_disk(id);

    for start in 1..=2 {
        load.world.start(id);
        assert!(is_ready_within(&mut load, id, 10 * SECOND));
        let (held, ..) = take(&mut load, id, "job");
        assert_eq!(as_holder(&mut load, id, &held, read()), Err(StoreError::Behind), "{start}");
        release(&mut load, id, held);
        load.run_for(5 * SECOND);
        load.crash(id);
    }
}

#[test]
fn a_disk_from_before_the_first_write_waits_for_a_silent_contact() {
    let mut load = Workload::new(0, 0, 1);
    load.world.disks_survive = true;
    let writer = load.peers[0];
    let early = load.add_peer_with(vec![peer_addr(0)]);
    load.run_for(5 * SECOND);
    load.crash(early);
    request(&mut load, writer, Request::put(KEY, value(1))).unwrap();

    load.world.hang(writer);
    load.world.start(early);
    load.run_for(30 * SECOND);
    assert_eq!(request(&mut load, early, Request::Get(KEY.into())), Err(StoreError::Joining));

    load.world.resume(writer);
    assert!(is_ready_within(&mut load, early, 30 * SECOND));
    assert_eq!(request(&mut load, early, Request::Get(KEY.into())), Ok(1));
}

/// A network without seeds whose only peer has the key, and has lost power.
fn after_power_cut() -> (Workload, NodeId) {
    let mut load = Workload::new(0, 0, 1);
    let old = load.peers[0];
    request(&mut load, old, Request::put(KEY, value(1))).unwrap();
    load.world.conditions.vacancies.insert(old, Vacancy::Vanished);
    load.crash(old);
    (load, old)
}

#[test]
fn a_peer_with_a_silent_contact_serves_only_the_keys_that_it_has_even_after_a_restart() {
    let (mut load, _) = after_power_cut();
    let new = load.add_peer_with(vec![peer_addr(0)]);
    load.run_for(3 * SECOND);
    request(&mut load, new, Request::put("own", value(1))).unwrap();

    for _ in 0..2 {
        load.run_for(30 * SECOND);
        assert_eq!(request(&mut load, new, Request::Get("own".into())), Ok(1));
        for refused in [Request::Get(KEY.into()), Request::delete(KEY)] {
            assert_eq!(request(&mut load, new, refused), Err(StoreError::Joining));
        }
        assert!(peer(&load, new).export_refusal().is_some() && !peer(&load, new).is_ready());
        load.crash(new);
        load.world.start(new);
    }
    assert!(load.logged("waiting for the data") > 0);
}

#[test]
fn a_network_that_has_begun_without_a_contact_exports_once_that_returns_or_is_removed() {
    for_all(0..2, |number| {
        let (mut load, old) = after_power_cut();
        let first = load.add_peer_with(vec![peer_addr(0), peer_addr(1)]);
        load.run_for(3 * SECOND);
        request(&mut load, first, Request::put("own", value(1))).unwrap();

        // The second peer does not name the silent one.
        let second = load.add_peer_with(vec![peer_addr(1)]);
        load.run_for(3 * SECOND);
        load.crash(first);
        load.world.start(first);
        load.run_for(60 * SECOND);
        for id in [first, second] {
            let reason = peer(&load, id).export_refusal().expect("the key is missing");
            assert!(peer(&load, id).is_ready() && reason.contains(&peer_addr(0).to_string()));
        }

        let returns = number == 0;
        if returns {
            load.world.start(old);
        } else {
            let order = OperatorCommand::Remove(peer_addr(0));
            load.world.command(second, PeerCommand::Operate { token: u64::MAX, order });
        }
        for id in [first, second] {
            let exports = |load: &Workload| peer(load, id).export_refusal().is_none();
            load.run_until(10 * SECOND, exports).expect("it exports");
            assert_eq!(peer(&load, id).replica().store().keys().len(), 1 + usize::from(returns));
        }
    });
}
