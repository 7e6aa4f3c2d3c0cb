//! Tests of adding, removing and replacing a seed while the seeds run.

use super::clusters::Cluster;
use super::*;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::Round;

const SECOND: Duration = Duration::from_secs(1);

fn network(seeds: &[u16]) -> Network {
    Network::new("test", seeds.iter().copied().map(seed_addr))
}

/// The number and the seeds of the list in force at a seed.
fn in_force(cluster: &Cluster, id: usize) -> (u64, Vec<u16>) {
    let list = cluster.seed(id).electorate.list();
    (list.number, list.seeds.iter().map(|seed| seed.port() - 5000).collect())
}

/// Three seeds in the list, and two more that may be added.
fn three(signed: bool) -> Cluster {
    let mut cluster = Cluster::of(5);
    cluster.network = network(&[0, 1, 2]);
    cluster.signed = signed;
    (0..3).for_each(|id| cluster.start(id));
    cluster.pass(2 * SECOND);
    cluster.register(0, peer_addr(1));
    cluster
}

/// Gives the first two seeds, a quorum of three, a new CONFIG.
fn configure_quorum(cluster: &mut Cluster, seeds: &[u16], written: u64) {
    (0..2).for_each(|id| cluster.configure(id, seeds, written));
}

/// Starts the fourth seed, and adds it to the CONFIG of a quorum.
fn add_fourth(cluster: &mut Cluster, written: u64) {
    configure_quorum(cluster, &[0, 1, 2, 3], written);
    cluster.start_with(3, network(&[0, 1, 2, 3]), written);
}

fn count_logged(cluster: &Cluster, id: usize, words: &str) -> usize {
    cluster.events.iter().filter(|(by, event)| *by == id && event.words() == words).count()
}

#[test]
fn one_seed_with_a_truncated_config_removes_no_seed_and_blocks_no_later_change() {
    for signed in [false, true] {
        let mut cluster = three(signed);
        cluster.kill(0);
        cluster.start_with(0, network(&[0, 1]), 5);
        cluster.pass(10 * SECOND);
        assert!(cluster.stopped.is_empty(), "{signed}");
        assert_eq!(in_force(&cluster, 1), (1, vec![0, 1, 2]), "{signed}");
        assert_eq!(count_logged(&cluster, 0, "seed list refused"), 1, "{signed}");

        // Each quorum now includes the seed that had the truncated CONFIG.
        cluster.kill(2);
        add_fourth(&mut cluster, 6);
        cluster.pass(3 * SECOND);
        assert_eq!(in_force(&cluster, 1), (2, vec![0, 1, 2, 3]), "{signed}");
    }
}

#[test]
fn a_removal_that_the_remaining_seeds_do_not_want_blocks_no_later_change() {
    for signed in [false, true] {
        let mut cluster = three(signed);
        for id in [0, 2] {
            cluster.configure(id, &[0, 1], 5);
        }
        cluster.pass(10 * SECOND);
        assert_eq!(in_force(&cluster, 0), (1, vec![0, 1, 2]), "{signed}");
        assert_eq!(count_logged(&cluster, 0, "seed list refused"), 1, "{signed}");

        cluster.configure(2, &[0, 1, 2, 3], 6);
        add_fourth(&mut cluster, 6);
        cluster.pass(3 * SECOND);
        assert_eq!(in_force(&cluster, 1), (2, vec![0, 1, 2, 3]), "{signed}");
    }
}

#[test]
fn seeds_without_the_new_config_are_removed_before_those_whose_accept_is_needed() {
    for (staying, reloaded) in [
        ([0, 1, 2], [0, 1, 3]),
        ([2, 3, 4], [0, 3, 4]),
        ([0, 3, 4], [0, 1, 3]),
        ([0, 2, 4], [1, 2, 4]),
    ] {
        let mut cluster = Cluster::of(5);
        (0..5).for_each(|id| cluster.start(id));
        cluster.pass(2 * SECOND);

        for id in reloaded {
            cluster.configure(id, &staying, 5);
        }
        cluster.pass(10 * SECOND);
        assert_eq!(in_force(&cluster, staying[0].into()), (3, staying.to_vec()));
    }
}

#[test]
fn a_new_seed_catches_up_and_counts_for_the_quorum() {
    let mut cluster = three(false);
    add_fourth(&mut cluster, 1);
    cluster.pass(SECOND);
    for id in 0..4 {
        assert_eq!(in_force(&cluster, id), (2, vec![0, 1, 2, 3]), "at {id}");
        assert!(cluster.seed(id).is_voting(), "{id} votes");
        assert!(cluster.seed(id).registry().alive(&peer_addr(1)).is_some(), "{id} has caught up");
    }
    // Three of four are a quorum now, and two are not.
    cluster.kill(0);
    cluster.register(3, peer_addr(2));
    assert!(cluster.seed(1).registry().alive(&peer_addr(2)).is_some());
    cluster.kill(1);
    cluster.register(3, peer_addr(3));
    cluster.pass(2 * SECOND);
    assert!(cluster.seed(3).registry().alive(&peer_addr(3)).is_none());
}

#[test]
fn a_seed_that_is_removed_stops_and_the_others_go_on() {
    let mut cluster = three(false);
    configure_quorum(&mut cluster, &[0, 1], 5);
    cluster.pass(SECOND);
    assert_eq!(cluster.stopped, [2]);
    cluster.kill(2);
    assert_eq!(in_force(&cluster, 1), (2, vec![0, 1]));

    cluster.register(1, peer_addr(2));
    assert!(cluster.seed(0).registry().alive(&peer_addr(2)).is_some(), "with both of two");

    // The machine of the removed seed starts it again with the same CONFIG.
    cluster.start(2);
    cluster.pass(SECOND);
    cluster.kill(2);
    assert_eq!(cluster.stopped, [2, 2]);
    assert_eq!(in_force(&cluster, 0), (2, vec![0, 1]));

    // An operator has written its CONFIG again, so it waits for the others to add it. That survives
    // a restart, even if no other seed was running.
    (0..2).for_each(|id| cluster.kill(id));
    cluster.start_with(2, network(&[0, 1, 2]), 1);
    cluster.kill(2);
    cluster.network = network(&[0, 1]);
    (0..2).for_each(|id| cluster.start(id));
    configure_quorum(&mut cluster, &[0, 1, 2], 6);
    cluster.pass(SECOND);
    assert_eq!(in_force(&cluster, 0), (2, vec![0, 1]));
    cluster.start_with(2, network(&[0, 1, 2]), 1);
    cluster.pass(3 * SECOND);
    assert_eq!(in_force(&cluster, 0), (3, vec![0, 1, 2]));
}

/// Both seeds still have all three seeds in CONFIG. Together they look like a quorum of empty
/// seeds.
#[test]
fn a_removed_seed_founds_no_network_with_one_that_has_lost_its_disk() {
    let mut cluster = three(false);
    configure_quorum(&mut cluster, &[0, 1], 5);
    cluster.pass(SECOND);
    assert_eq!(cluster.stopped, [2]);
    (0..3).for_each(|id| cluster.kill(id));
    cluster.lose_disk(0);
    [0, 2].into_iter().for_each(|id| cluster.start(id));
    cluster.pass(5 * SECOND);
    assert!(!cluster.seed(0).is_voting() && !cluster.seed(2).is_voting());
    cluster.start(1);
    cluster.pass(5 * SECOND);
    assert_eq!(in_force(&cluster, 0), (2, vec![0, 1]));
    assert!(cluster.seed(0).registry().alive(&peer_addr(1)).is_some());
    assert_eq!(cluster.stopped, [2, 2]);
}

#[test]
fn a_seed_that_crashes_before_it_learns_of_its_addition_founds_no_second_network() {
    let mut cluster = three(false);
    add_fourth(&mut cluster, 1);
    cluster.pass(SECOND);
    (0..4).for_each(|id| cluster.kill(id));
    cluster.lists[3].lists.truncate(1);
    cluster.lists[3].vow = Default::default();
    // With a further new seed it is a quorum of the next CONFIG.
    (3..5).for_each(|id| cluster.start_with(id, network(&[2, 3, 4]), 2));
    cluster.pass(20 * SECOND);
    assert!(!cluster.seed(3).is_voting() && !cluster.seed(4).is_voting());
}

#[test]
fn a_listed_seed_gives_up_the_first_list_of_a_founding_that_never_ended() {
    let mut cluster = three(false);
    cluster.kill(2);
    cluster.lose_disk(2);
    cluster.lists[2].lists = vec![SeedList::first([1, 2, 4].map(seed_addr))];
    cluster.start(2);
    cluster.pass(5 * SECOND);
    assert_eq!(in_force(&cluster, 2), (1, vec![0, 1, 2]));
    assert!(cluster.seed(2).is_voting());
}

#[test]
fn a_removed_seed_with_encrypted_links_stops_at_every_restart() {
    let mut cluster = three(true);
    (0..2).for_each(|id| cluster.configure(id, &[0, 1], 5));
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.stopped, [2]);
    for stops in 2..4 {
        cluster.kill(2);
        cluster.start(2);
        cluster.pass(3 * SECOND);
        assert_eq!(cluster.stopped.len(), stops);
    }
    let told = |words: &str| cluster.events.iter().filter(|(_, e)| e.words() == words).count();
    assert_eq!((told("no seed any more"), told("link refused")), (3, 0));
}

#[test]
fn new_seeds_abandon_their_own_network_for_a_forced_one() {
    for signed in [false, true] {
        let mut cluster = three(signed);
        (0..3).for_each(|id| cluster.kill(id));

        let config = network(&[0, 3, 4]);
        [3, 4].into_iter().for_each(|id| cluster.start_with(id, config.clone(), 9));
        cluster.pass(3 * SECOND);
        assert!(cluster.seed(3).is_voting(), "they cannot know of the seed that has its disk");
        cluster.register(3, peer_addr(2));

        cluster.start_by(0, config, 9, true);
        cluster.pass(5 * SECOND);
        for id in [0, 3, 4] {
            assert_eq!(in_force(&cluster, id), (1_000, vec![0, 3, 4]), "at {id}, {signed}");
            let seed = cluster.seed(id);
            assert!(seed.is_voting(), "{id} votes, {signed}");
            assert!(seed.registry().alive(&peer_addr(1)).is_some(), "{id} has the registry");
        }

        cluster.network = network(&[0, 3, 4]);
        cluster.register(4, peer_addr(3));
        assert!(cluster.seed(0).registry().alive(&peer_addr(3)).is_some());
    }
}

#[test]
fn a_seed_that_took_part_in_the_founding_cannot_force_a_network_on_others() {
    let mut cluster = three(true);
    for seeds in [&[0, 1][..], &[0, 1, 2]] {
        cluster.kill(0);
        cluster.start_by(0, network(seeds), 9, true);
    }
    assert_eq!(in_force(&cluster, 0), (2_000, vec![0, 1, 2]));
    cluster.pass(5 * SECOND);
    assert_eq!(in_force(&cluster, 1), (1, vec![0, 1, 2]));
    assert!(cluster.seed(1).registry().alive(&peer_addr(1)).is_some());
}

#[test]
fn a_dead_seed_is_replaced_by_one_at_another_address() {
    let mut cluster = three(false);
    cluster.kill(2);
    cluster.start_with(4, network(&[0, 1, 4]), 3);
    configure_quorum(&mut cluster, &[0, 1, 4], 3);
    cluster.pass(3 * SECOND);
    for id in [0, 1, 4] {
        assert_eq!(in_force(&cluster, id), (3, vec![0, 1, 4]), "at {id}, one step after the other");
    }
    // The replaced seed comes back with its disk and its old CONFIG, and is no longer a seed.
    cluster.start(2);
    cluster.pass(SECOND);
    assert_eq!(cluster.stopped, [2]);
}

#[test]
fn an_outdated_config_is_logged_and_changes_nothing_back() {
    let mut cluster = three(false);
    add_fourth(&mut cluster, 6);
    cluster.pass(SECOND);
    assert_eq!(in_force(&cluster, 2).0, 2);
    assert_eq!(count_logged(&cluster, 2, "CONFIG is behind"), 1, "it follows, and says so once");
    cluster.kill(2);
    cluster.start(2);
    cluster.pass(3 * SECOND);
    assert_eq!(in_force(&cluster, 2), (2, vec![0, 1, 2, 3]));
}

#[test]
fn concurrent_proposals_of_the_same_list_commit_it_once() {
    let mut cluster = three(false);
    cluster.start_with(3, network(&[0, 1, 2, 3]), 5);
    (0..3).for_each(|id| cluster.configure(id, &[0, 1, 2, 3], 5));
    cluster.pass(3 * SECOND);
    (0..4).for_each(|id| assert_eq!(in_force(&cluster, id), (2, vec![0, 1, 2, 3]), "at {id}"));
}

#[test]
fn a_list_change_needs_a_quorum_of_configs() {
    for signed in [false, true] {
        let mut cluster = three(signed);
        cluster.start_with(3, network(&[0, 1, 2, 3]), 5);
        cluster.pass(SECOND);
        assert_eq!(in_force(&cluster, 0).0, 1, "nobody makes itself a seed");
        cluster.configure(0, &[0, 1, 2, 3], 5);
        cluster.pass(SECOND);
        assert_eq!(in_force(&cluster, 0).0, 1, "nor does one seed alone");
        cluster.configure(1, &[0, 1, 2, 3], 5);
        cluster.pass(3 * SECOND);
        for id in 0..4 {
            assert_eq!(in_force(&cluster, id), (2, vec![0, 1, 2, 3]), "at {id}");
            assert!(cluster.seed(id).is_voting(), "{id} votes");
        }
    }
}

#[test]
fn a_seed_that_cannot_check_the_lists_that_it_has_missed_follows_its_new_config() {
    let mut cluster = three(true);
    cluster.kill(2);
    cluster.start_with(3, network(&[0, 1, 2, 3]), 5);
    for (written, seeds) in [(5, &[0, 1, 2, 3][..]), (u64::MAX, &[1, 2, 3])] {
        [0, 1, 3].into_iter().for_each(|id| cluster.configure(id, seeds, written));
        cluster.pass(3 * SECOND);
    }
    // It reaches a quorum of its old list, but one of the signers is gone.
    cluster.kill(0);
    cluster.start(2);
    cluster.pass(3 * SECOND);
    assert_eq!((in_force(&cluster, 1).0, in_force(&cluster, 2).0), (3, 1));
    cluster.configure(2, &[1, 2, 3], u64::MAX);
    cluster.pass(5 * SECOND);
    assert_eq!(in_force(&cluster, 2), (3, vec![1, 2, 3]));
}

#[test]
fn open_changes_are_decided_under_the_new_list() {
    let mut cluster = three(false);
    cluster.kill(1);
    cluster.kill(2);
    cluster.register(0, peer_addr(5));
    cluster.start(1);
    cluster.start(2);
    add_fourth(&mut cluster, 5);
    cluster.pass(3 * SECOND);
    let record = cluster.seed(0).registry().alive(&peer_addr(5)).cloned();
    (0..4).for_each(|id| {
        assert_eq!(cluster.seed(id).registry().alive(&peer_addr(5)).cloned(), record, "at {id}");
    });
}

#[test]
fn one_seed_cannot_exhaust_the_paxos_rounds() {
    let mut stage = Stage::new(3);
    let conn = stage.conn_to(1);
    let prepare = |number| {
        let round = Round { number, by: seed_addr(1) };
        Message::Reconfiguration(Reconfiguration::Prepare { list: 2, round })
    };
    let promises =
        |m: &Message| matches!(m, Message::Reconfiguration(Reconfiguration::Promise { .. }));
    stage.receive(conn, prepare(u64::MAX));
    assert_eq!(stage.sent(promises), 0);
    stage.receive(conn, prepare(NOW.micros()));
    assert_eq!(stage.sent(promises), 1);
}
