//! Membership without seeds, input by input. The tests act as the other peers.

use super::*;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::commands::{MemberEvent, ToHost};
use crate::proto::machine::config::Membership;
use crate::proto::machine::interface::OpenFailure;
use crate::proto::machine::operator::{OperatorCommand, OperatorReply};
use crate::proto::message::custody::{Custody, PeerState, ReplicaState};
use crate::proto::message::lineage::{Founding, Introduction, Origin};
use crate::proto::message::{
    Answer, Detection, Envelope, Hello, Members, Message, Parting, Response, StoreSync,
};

/// Peer 5 in a network without seeds.
fn stage(contacts: &[u16]) -> Stage {
    stage_of(contacts.iter().map(|number| addr(*number)).collect())
}

fn stage_of(contacts: Vec<Addr>) -> Stage {
    let contacts = Membership::Open(contacts);
    let config = PeerConfig::new(addr(5), Network::without_seeds("test"));
    let config = config.gossip_count(0).membership(contacts);
    let peer = PeerMachine::new(config, 1);
    let mut stage = Stage { peer, now: NOW, effects: Vec::new(), incoming: 1 };
    stage.give(Input::Start);
    stage
}

fn told(number: u16, incarnation: Incarnation, status: Status) -> (Addr, Record) {
    let at = NOW.millis() - 1_000;
    (addr(number), Record::plain(incarnation, status, at, Vec::new()))
}

impl Stage {
    /// Peer `number` links to the tested peer, and sends a member list: its own record and
    /// `others`.
    fn shake_hands(&mut self, number: u16, others: &[(Addr, Record)]) -> Conn {
        let conn = self.link(number);
        let mut records = vec![told(number, 7, Status::Alive)];
        records.extend(others.iter().cloned());
        self.hear(conn, Message::Members(Members::Handshake(records)));
        conn
    }

    fn knows(&self, number: u16) -> bool {
        self.peer.members().alive(&addr(number)).is_some()
    }

    fn order(&mut self, order: OperatorCommand) -> OperatorReply {
        self.give(Input::Command(PeerCommand::Operate { token: 1, order }));
        let outcome = self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Reply(ToHost::Operated { outcome, .. }) => Some(outcome.clone()),
            _ => None,
        });
        outcome.expect("an order is answered")
    }
}

#[test]
fn a_handshake_is_answered_and_new_records_are_forwarded() {
    let mut stage = stage(&[]);
    stage.shake_hands(1, &[]);
    stage.effects.clear();
    let conn = stage.shake_hands(2, &[told(3, 9, Status::Alive)]);
    assert!(stage.knows(1) && stage.knows(2) && stage.knows(3));
    let answered = stage.effects.iter().any(|effect| {
        matches!(effect, Effect::Send { conn: to, message: Envelope::Base(Message::Members(Members::Peers { records, .. })) }
            if *to == conn && records.len() == 4)
    });
    assert!(answered, "with all four that are known: {:?}", stage.effects);
    let passed_on =
        |m: &Message| matches!(m, Message::Members(Members::Changed(news)) if news.len() == 2);
    assert_eq!(stage.sent(passed_on), 1, "to the one who did not say it");
}

#[test]
fn invalid_records_are_ignored() {
    let mut stage = stage(&[]);
    let nowhere: Addr = "0.0.0.0:6000".parse().unwrap();
    let no_port: Addr = "127.0.0.1:0".parse().unwrap();
    let others = [
        told(2, u64::MAX, Status::Alive),
        (nowhere, told(1, 7, Status::Alive).1),
        (no_port, told(1, 7, Status::Alive).1),
    ];
    stage.shake_hands(1, &others);
    assert_eq!(stage.peer.members().len(), 2, "only itself and who spoke");
}

#[test]
#[ignore = "deep suite"]
fn the_age_of_a_departure_is_measured_by_the_local_clock() {
    let mut stage = stage(&[]);
    let days = |days: u64| NOW.millis() + days * 86_400_000 - 3 * 86_400_000;
    let gone = |at| Record::plain(7, Status::Dead, at, Vec::new());
    let dead = [(addr(3), gone(days(0))), (addr(4), gone(days(6)))];
    stage.shake_hands(1, &dead);
    let known = |stage: &Stage, number| stage.peer.members().get(&addr(number)).is_some();
    stage.pass(Duration::from_secs(60));
    assert!(known(&stage, 3) && known(&stage, 4), "whatever the clocks of those who tell say");
    stage.pass(Duration::from_secs(86_400));
    assert!(!known(&stage, 3) && !known(&stage, 4), "a day is over");
    let teller = stage.shake_hands(1, &[]);
    stage.hear(teller, Message::Members(Members::Changed(dead.to_vec())));
    assert!(!known(&stage, 3) && !known(&stage, 4), "and nobody brings them back");
}

#[test]
fn in_a_group_stop_a_lost_link_shows_a_kill_only_if_the_member_has_used_it() {
    for was_used in [true, false] {
        let mut stage = stage(&[]);
        let witness = stage.shake_hands(1, &[2, 3, 4].map(|number| told(number, 7, Status::Alive)));
        let leaves = vec![told(3, 7, Status::Left), told(4, 7, Status::Left)];
        stage.hear(witness, Message::Members(Members::Changed(leaves)));

        let conn = if was_used { stage.shake_hands(2, &[]) } else { stage.link(2) };
        stage.give(Input::Closed { conn });
        while !stage.peer.detector.is_suspected(&addr(2)) {
            let probe = stage.probing(2).expect("its link is lost");
            stage.effects.clear();
            stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
        }
        stage.hear(
            witness,
            Message::Detection(Detection::Witness { peer: addr(2), incarnation: 7 }),
        );

        assert_eq!(stage.knows(2), !was_used);
    }
}

#[test]
fn a_peer_probes_before_it_accepts_a_reported_death() {
    let dead = told(2, 7, Status::Dead);
    for answers in [true, false] {
        let mut stage = stage(&[]);
        stage.shake_hands(2, &[]);
        let teller = stage.shake_hands(1, &[]);
        // A neighbour whose messages still arrive would not be suspected.
        stage.pass(Duration::from_secs(8));
        stage.effects.clear();
        stage.hear(teller, Message::Members(Members::Changed(vec![dead.clone()])));
        assert!(stage.knows(2), "not on hearsay");
        let probe = stage.probing(2).expect("a probe of its own");
        if answers {
            stage.welcome(probe, addr(2), Role::Peer, 7);
            assert!(stage.knows(2));
            let refutes = |m: &Message| matches!(m, Message::Detection(Detection::Refute { peer, .. }) if *peer == addr(2));
            assert_eq!(stage.sent(refutes), 1, "the one who told hears otherwise");
            let told_so = stage.opened(|to, why| to == addr(2) && why == Purpose::Errand);
            assert!(told_so.is_some(), "and so does the one in question, to rise above it");
        } else {
            stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
            assert!(!stage.knows(2), "its own finding, and that of the one who told");
            let confirmed =
                |event: &Event| matches!(event, Event::DeadNodeConfirmed { votes: 2, .. });
            assert_eq!(stage.events(confirmed), 1);
            let passed_on = |m: &Message| matches!(m, Message::Members(Members::Changed(_)));
            assert_eq!(stage.sent(passed_on), 2, "to all whom it is linked with");
        }
    }
}

#[test]
fn a_peer_refutes_its_own_death_with_a_higher_incarnation() {
    let mut stage = stage(&[]);
    let conn = stage.shake_hands(1, &[]);
    let before = stage.peer.incarnation();
    stage.hear(conn, Message::Members(Members::Changed(vec![told(5, before, Status::Dead)])));
    assert_eq!(stage.peer.incarnation(), before + 1);
    let says_so = |m: &Message| {
        matches!(m, Message::Members(Members::Changed(news))
            if news[0].0 == addr(5) && news[0].1.incarnation == before + 1)
    };
    assert_eq!(stage.sent(says_so), 1);
}

#[test]
fn a_lone_empty_peer_waits_for_a_connection_before_it_is_ready() {
    // The peer may have lost its disk. It waits for its old network, whose oldest members probe it.
    let mut alone = stage(&[]);
    alone.pass(Duration::from_millis(990));
    assert!(!alone.peer.is_ready() && alone.peer.replica.is_on_hold(), "it may still be found");
    alone.pass(Duration::from_millis(10));
    assert!(alone.peer.is_ready() && !alone.peer.replica.is_on_hold(), "nobody has called");
    // A peer that is dialled during that wait also waits for the caller's data.
    let mut called = stage(&[]);
    called.skip_tags();
    called.pass(Duration::from_millis(900));
    let link = called.shake_hands(1, &[]);
    let context: VersionVector = [("127.0.0.1:6001@7".into(), 3)].into_iter().collect();
    let records = vec![told(1, 7, Status::Alive)];
    called.hear(link, Message::Members(Members::Peers { records, context, caught_up: true }));
    called.pass(Duration::from_secs(12));
    assert!(!called.peer.is_ready(), "it lacks what that one has");
    assert!(called.peer.replica.is_on_hold(), "and would answer that keys do not exist");
}

#[test]
fn an_empty_peer_serves_nothing_while_a_running_peer_has_not_answered() {
    let mut stage = stage(&[]);
    stage.shake_hands(1, &[]);
    stage.pass(Duration::from_secs(5));
    assert!(stage.peer.replica.is_on_hold() && !stage.peer.knows_members());
}

#[test]
fn only_the_oldest_members_search_and_lost_contacts_come_first() {
    for (older, probes) in [(1, 4), (3, 0)] {
        let mut stage = stage(&[9]);
        let mut records: Vec<_> = (100..200).map(|n| told(n, 7, Status::Dead)).collect();
        records.extend((1..=older).map(|number| told(number, 7, Status::Alive)));
        stage.shake_hands(1, &records);
        stage.effects.clear();
        stage.pass(Duration::from_secs(1));
        let dials = stage.peer.cx.connections.dials();
        let searches = || dials.iter().filter(|(_, dial)| matches!(dial, Dial::Search(_)));
        let of_contact: Vec<_> = searches().filter(|(_, it)| it.address() == addr(9)).collect();
        assert_eq!((of_contact.len(), searches().count()), (probes, 16 * probes));
    }
}

#[test]
fn a_contact_gets_time_to_start() {
    let mut stage = stage(&[1, 2]);
    assert!(stage.knows(1) && stage.knows(2), "the peers named are the start of the network");
    let refuse_all = |stage: &mut Stage| {
        for (conn, _) in stage.peer.cx.connections.dials() {
            stage.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
        }
    };
    assert!(!stage.peer.is_ready(), "somebody may have something that it lacks");
    (0..3).for_each(|_| refuse_all(&mut stage));
    assert!(!stage.peer.is_ready(), "somebody may call");
    for _ in 0..14 {
        stage.pass(Duration::from_secs(1));
        refuse_all(&mut stage);
    }
    assert!(stage.peer.is_ready(), "there is nobody");
    assert!(stage.knows(1) && stage.knows(2), "not yet");
    for _ in 0..14 {
        stage.pass(Duration::from_secs(1));
        refuse_all(&mut stage);
    }
    assert!(!stage.knows(1) && !stage.knows(2), "they have had their time");
    stage.effects.clear();
    stage.pass(Duration::from_secs(30));
    assert!(stage.opened(|_, why| why == Purpose::Link).is_some(), "they are called all the same");
}

#[test]
fn a_replica_is_ready_once_it_has_caught_up_with_another() {
    let mut stage = stage(&[1]);
    stage.skip_tags();
    let link = stage.dialled(addr(1)).unwrap();
    stage.welcome(link, addr(1), Role::Peer, 7);
    let context: VersionVector = [("127.0.0.1:6001@7".into(), 1)].into_iter().collect();
    let records = vec![told(1, 7, Status::Alive)];
    let peers = |caught_up| {
        let (records, context) = (records.clone(), context.clone());
        // A peer belongs to a network once it has caught up, and names that network with its list.
        let foundings = if caught_up { vec![Founding { at: 1, by: addr(1) }] } else { Vec::new() };
        Envelope::members(Members::Peers { records, context, caught_up }, foundings)
    };
    let state = |replica| Custody::State(PeerState { is_stopping: false, replica });
    stage.hear(link, state(ReplicaState::Fetching));
    stage.hear(link, peers(false));
    assert!(!stage.peer.is_ready(), "that one has not caught up itself, and is older");
    stage.hear(link, state(ReplicaState::Synced(context.clone())));
    stage.hear(link, peers(true));
    assert!(!stage.peer.is_ready());
    stage.give(Input::Persisted { batch: 1 });
    let nothing_else = Message::StoreSync(StoreSync::SnapshotOffer);
    stage.hear(link, nothing_else);
    let part = |versions| {
        Message::StoreSync(StoreSync::SnapshotPart {
            round: 1,
            part: 0,
            context: context.clone(),
            lamport: 1,
            seals: Vec::new(),
            standing: Vec::new(),
            entries: versions,
            more: false,
        })
    };
    stage.hear(link, part(Vec::new()));
    assert!(stage.peer.is_ready());
}

#[test]
fn the_oldest_peer_calls_a_silent_contact_although_it_has_links_enough() {
    let mut stage = stage(&[1, 2, 3, 4]);
    stage.skip_tags();
    let younger = |number| {
        let (peer, record) = told(number, 7, Status::Alive);
        (peer, record.with(|facts| facts.at = NOW.millis() + 1))
    };
    let says = |number| {
        Message::Members(Members::Peers {
            records: vec![younger(number)],
            context: VersionVector::new(),
            caught_up: false,
        })
    };
    // Only peers 1 to 3 run so far, and they open links before this peer's own attempts succeed.
    let links = [1, 2, 3].map(|number| (number, stage.link(number)));
    while let Some(conn) = stage.peer.cx.connections.dials().keys().next().copied() {
        stage.give(Input::OpenFailed { conn, error: OpenError::TimedOut.into() });
    }
    for (number, link) in links {
        stage.hear(link, says(number));
    }
    stage.hear(links[0].1, Message::Members(Members::Changed(vec![younger(4)])));
    stage.pass(Duration::from_millis(500));
    assert!(!stage.peer.is_ready(), "that one may have something");
    let call = stage.dialled(addr(4)).expect("nobody else is going to link the two");
    stage.welcome(call, addr(4), Role::Peer, 7);
    stage.hear(call, says(4));
    assert!(stage.peer.is_ready());
}

#[test]
fn a_removed_peer_stays_out_until_it_is_readmitted() {
    let mut stage = stage(&[]);
    stage.pass(Duration::from_secs(7));
    assert!(stage.peer.is_ready());
    let conn = stage.shake_hands(1, &[]);
    let me = stage.peer.incarnation();
    stage.hear(conn, Message::Members(Members::Changed(vec![told(5, me, Status::Left)])));
    assert!(!stage.peer.is_ready() && stage.peer.neighbours().is_empty());
    assert!(!stage.knows(5));
    // A peer that has not received the record of the removal is sent it, and then gets no link.
    stage.effects.clear();
    stage.shake_hands(1, &[told(5, me, Status::Alive)]);
    assert!(stage.peer.neighbours().is_empty());
    let says_so = |m: &Message| {
        let out =
            |(peer, record): &(Addr, Record)| *peer == addr(5) && record.status == Status::Left;
        matches!(m, Message::Members(Members::Peers { records, .. }) if records.iter().any(out))
    };
    assert_eq!(stage.sent(says_so), 1);
    stage.shake_hands(1, &[told(5, me + 1, Status::Alive)]);
    assert!(stage.peer.is_ready() && stage.knows(5) && stage.peer.neighbours() == [addr(1)]);
    assert!(stage.peer.incarnation() > me + 1, "above what others say of it");
}

#[test]
fn operator_commands_are_answered() {
    let mut stage = stage(&[]);
    stage.shake_hands(1, &[]);
    for (order, outcome) in [
        (OperatorCommand::Admit(addr(1)), OperatorReply::AlreadyMember),
        (OperatorCommand::Admit(addr(5)), OperatorReply::AlreadyMember),
        (OperatorCommand::Admit(addr(2)), OperatorReply::Admitted),
        (OperatorCommand::Remove(addr(2)), OperatorReply::Removed),
        (OperatorCommand::Remove(addr(2)), OperatorReply::NoMember),
        (OperatorCommand::Admit(addr(2)), OperatorReply::Admitted),
    ] {
        assert_eq!(stage.order(order.clone()), outcome, "{order:?}");
    }
    assert!(matches!(stage.order(OperatorCommand::Sync), OperatorReply::Synced(1..)));
    let mut voted = Stage::new(2, 1);
    assert_eq!(voted.order(OperatorCommand::Admit(addr(7))), OperatorReply::NotOurs);
    assert_eq!(voted.order(OperatorCommand::Remove(addr(0))), OperatorReply::NotOurs);
}

#[test]
fn the_death_of_an_unknown_peer_is_forwarded_but_is_no_loss() {
    let mut stage = stage(&[]);
    let teller = stage.shake_hands(1, &[]);
    stage.shake_hands(2, &[]);
    stage.effects.clear();
    stage.hear(teller, Message::Members(Members::Changed(vec![told(3, 7, Status::Dead)])));
    let lost = stage.effects.iter().any(
        |effect| matches!(effect, Effect::Reply(ToHost::Member(diff)) if diff.events().any(|event| event == MemberEvent::Dead(addr(3)))),
    );
    assert!(!lost, "nobody here has lost it");
    let passed_on =
        |m: &Message| matches!(m, Message::Members(Members::Changed(news)) if news[0].0 == addr(3));
    assert_eq!(stage.sent(passed_on), 1, "but all must know, to keep old news of it out");
}

#[test]
fn a_replica_does_not_found_a_network_while_a_contact_is_incompatible() {
    for (reason, ready) in [(Refused::Version, false), (Refused::Network, true)] {
        let mut stage = stage(&[1]);
        for _ in 0..60 {
            while let Some(conn) = stage.peer.cx.connections.dials().keys().next().copied() {
                stage.give(Input::OpenFailed { conn, error: refused(reason, Vec::new()) });
            }
            stage.pass(Duration::from_secs(1));
        }
        assert_eq!(stage.peer.is_ready(), ready, "{reason:?}");
        assert!(stage.knows(1) && stage.events(suspected) == 0, "{reason:?}");
    }
}

/// A peer that the settings name by host.
fn named() -> Addr {
    Addr::named("other.test", 6000).unwrap()
}

#[test]
fn a_peer_is_found_by_its_name_and_known_by_its_address() {
    let mut stage = stage_of(vec![named()]);
    let members = |stage: &Stage| stage.peer.members().iter().map(|(a, _)| *a).collect::<Vec<_>>();
    assert_eq!(members(&stage), [addr(5)], "a name is no member");
    // The peer at that name answers with its own address.
    let probe = stage.dialled(named()).expect("it is looked for");
    stage.welcome(probe, addr(1), Role::Peer, 7);
    let link = stage.opened(|to, why| to == addr(1) && why == Purpose::Link);
    stage.welcome(link.expect("as if its address had been named"), addr(1), Role::Peer, 7);
    assert_eq!((stage.peer.neighbours(), members(&stage)), (vec![addr(1)], vec![addr(1), addr(5)]));
    stage.effects.clear();
    stage.pass(Duration::from_secs(10));
    assert_eq!(stage.dialled(named()), None, "who is there is known");
    // Peer 1 leaves, and then another peer answers under its host name.
    let conn = stage.peer.cx.links()[0];
    let left = Members::Changed(vec![told(1, 7, Status::Left)]);
    stage.hear(conn, Message::Members(left));
    stage.pass(Duration::from_secs(10));
    let probe = stage.dialled(named()).expect("it is looked for again");
    stage.welcome(probe, addr(2), Role::Peer, 8);
    assert!(stage.opened(|to, why| to == addr(2) && why == Purpose::Link).is_some());
}

#[test]
fn a_peer_waits_for_an_unresolved_contact_but_not_for_a_refusing_one() {
    // The seconds after which this peer counts as the first of its network.
    for (error, earliest, latest) in [
        (OpenError::Unreachable.into(), 1, 1),
        (OpenError::Unresolved.into(), 15, 21),
        // A peer of another version runs there, and may have data.
        (refused(Refused::Version, Vec::new()), 30, 30),
        (refused(Refused::Network, Vec::new()), 1, 1),
        (refused(Refused::Myself, Vec::new()), 1, 1),
    ] {
        let mut stage = stage_of(vec![named()]);
        let is_me = error == refused(Refused::Myself, Vec::new());
        stage.peer.cx.connections.has_reached_itself = is_me;
        let fail = |stage: &mut Stage| {
            while let Some(conn) = stage.dialled(named()) {
                stage.effects.clear();
                stage.give(Input::OpenFailed { conn, error: error.clone() });
            }
        };
        let mut ready = 0;
        while !stage.peer.is_ready() && ready < 30 {
            fail(&mut stage);
            stage.pass(Duration::from_secs(1));
            ready += 1;
        }
        assert!((earliest..=latest).contains(&ready), "{error:?}: after {ready} s");
        assert_eq!(stage.events(suspected), 0);
        // Another peer may have dialled it in the last second.
        fail(&mut stage);
        stage.effects.clear();
        stage.pass(Duration::from_secs(6));
        assert_eq!(stage.dialled(named()).is_none(), is_me, "{error:?}: it may start yet");
    }
}

impl Stage {
    /// Peer `number` probes the tested peer. Returns whether it is welcome.
    fn probed(
        &mut self,
        number: u16,
        incarnation: Incarnation,
        introduction: Option<Introduction>,
    ) -> bool {
        self.incoming += 2;
        let hello =
            self.peer.network().hello(Role::Peer, addr(number), incarnation, Purpose::Probe);
        self.effects.clear();
        self.give(Input::Incoming {
            conn: self.incoming,
            hello: Hello { introduction, ..hello },
            version: HIGHEST,
        });
        self.effects.iter().any(|it| {
            matches!(it, Effect::Answer { answer: Response::Base(Answer::Welcome(_)), .. })
        })
    }
}

#[test]
fn peers_of_earlier_releases_and_members_behind_them_are_no_strangers() {
    let mut stage = stage(&[]);
    stage.pass(Duration::from_secs(1));
    stage.shake_hands(1, &[told(2, 9, Status::Alive)]);
    let other = [Founding { at: 1, by: addr(2) }];
    let of_other = || Some(Introduction::new(addr(5), false, other.into_iter()));
    assert!(stage.probed(3, 9, None), "it names no network");
    assert!(stage.probed(2, 9, of_other()), "this run is a member");
    assert!(!stage.probed(2, 10, of_other()), "only its address is known");
}

#[test]
fn a_newcomer_founds_no_network_while_the_list_of_a_synced_neighbour_is_late() {
    let mut stage = stage(&[]);
    let link = stage.link(1);
    let replica = ReplicaState::Synced(VersionVector::new());
    stage.hear(link, Custody::State(PeerState { is_stopping: false, replica }));
    stage.pass(Duration::from_secs(4));
    assert_eq!(stage.peer.cx.lineage.foundings().count(), 0);
    let (records, context) = (vec![told(1, 1, Status::Alive)], VersionVector::new());
    let (list, founding) =
        (Members::Peers { records, context, caught_up: true }, Founding { at: 1, by: addr(1) });
    stage.hear(link, Envelope::members(list, vec![founding]));
    assert!(stage.peer.data.is_synced());
    assert!(stage.peer.cx.lineage.foundings().eq([founding]));
}

#[test]
fn a_newcomer_waits_for_the_writes_of_a_contact_whose_link_ends_before_its_list() {
    let mut stage = stage(&[1]);
    let link = stage.link(1);
    let replica = ReplicaState::Synced([("127.0.0.1:6001@1".into(), 3)].into_iter().collect());
    stage.hear(link, Custody::State(PeerState { is_stopping: false, replica }));
    stage.pass(Duration::from_secs(2));
    stage.hear(link, Message::Parting(Parting::Unlink));
    stage.pass(Duration::from_secs(2));
    assert!(!stage.peer.data.is_synced());
}

#[test]
fn a_join_of_stores_is_logged_whichever_link_brings_the_founding() {
    let mut stage = stage(&[]);
    stage.pass(Duration::from_secs(1));
    let request = Request::put("key", Value::new(&1.into()).unwrap());
    stage.give(Input::Command(PeerCommand::store(1, request, None)));
    let (link, founding) = (stage.link(2), Founding { at: 1, by: addr(2) });
    let (first, message) = (stage.link(1), Members::Handshake(vec![told(1, 7, Status::Alive)]));
    stage.hear(first, Envelope::members(message, vec![founding]));
    let context = [("127.0.0.1:6002@7".into(), 3)].into_iter().collect();
    let records = vec![told(2, 7, Status::Alive)];
    stage.hear(
        link,
        Envelope::members(Members::Peers { records, context, caught_up: true }, vec![founding]),
    );
    assert_eq!(stage.events(|event| event.to_string().contains("different pasts")), 1);
}

#[test]
fn a_probe_that_was_sent_to_a_host_name_does_not_show_that_the_address_works() {
    let mut stage = stage(&[]);
    let link = stage.shake_hands(1, &[]);
    let report = Envelope::NotReached { address: addr(5), incarnation: stage.peer.incarnation() };
    for _ in 0..7 {
        stage.pass(Duration::from_secs(5));
        stage.hear(link, report.clone());
    }
    let sent_to = |to| Some(Introduction::new(to, true, std::iter::empty()));
    assert!(stage.probed(1, 7, sent_to(named())));
    assert!(!stage.knows(5) && stage.peer.neighbours().is_empty());
    assert!(stage.probed(1, 7, sent_to(addr(5))));
    assert!(stage.knows(5));
}

#[test]
fn a_host_name_invites_the_network_at_its_address_only_at_the_first_contact() {
    let mut stage = stage_of(vec![named()]);
    stage.skip_data();
    let find = |stage: &mut Stage, incarnation| {
        let probe = stage.dialled(named()).expect("it is looked for");
        stage.effects.clear();
        stage.welcome(probe, addr(1), Role::Peer, incarnation);
        let link = stage.effects.iter().find_map(|effect| match effect {
            Effect::Open { conn, hello, .. } if hello.purpose == Purpose::Link => {
                Some((*conn, hello.introduction.as_ref()?.joins))
            }
            _ => None,
        });
        link.expect("its address is dialled")
    };
    let (link, joins) = find(&mut stage, 7);
    assert!(joins);
    stage.welcome(link, addr(1), Role::Peer, 7);
    // The contact passes on its founding, so the two have been in one network.
    let founding = Founding { at: 5, by: addr(1) };
    stage.hear(link, Envelope::members(Members::Changed(Vec::new()), vec![founding]));
    stage.hear(link, Message::Members(Members::Changed(vec![told(1, 7, Status::Left)])));
    stage.pass(Duration::from_secs(10));
    assert!(!find(&mut stage, 8).1);
}

impl Stage {
    /// A peer whose member 1 has died. Peer 9 has never been a member.
    fn with_lost_member() -> Self {
        let mut stage = stage(&[]);
        stage.pass(Duration::from_secs(1));
        let link = stage.shake_hands(1, &[]);
        stage.hear(link, Message::Members(Members::Changed(vec![told(1, 7, Status::Dead)])));
        stage
    }

    /// Lets the process at address 1 refuse each dial for some seconds, or stay silent without an
    /// `origin`. Returns the number of warnings so far.
    fn refused_for(&mut self, seconds: u32, origin: Option<&Origin>) -> usize {
        let error = origin.cloned().map_or(OpenError::TimedOut.into(), OpenFailure::Stranger);
        for _ in 0..seconds * 10 {
            for (conn, dial) in self.peer.cx.connections.dials() {
                if dial.address() == addr(1) {
                    self.give(Input::OpenFailed { conn, error: error.clone() });
                }
            }
            self.pass(Duration::from_millis(100));
        }
        self.events(|event| event.to_string().contains("address taken by another network"))
    }
}

#[test]
fn a_peer_that_is_still_joining_is_not_reported_as_another_network() {
    let known = vec![addr(1), addr(9)];
    let blank = Origin::Blank { known: known.clone() };
    let foreign = Origin::Founded { founding: Founding { at: 1, by: addr(9) }, known };

    let mut stage = Stage::with_lost_member();
    assert_eq!(stage.refused_for(50, Some(&blank)), 0, "its contact is slow");
    assert_eq!(stage.refused_for(60, None), 0, "it has stopped before it joined");

    let mut stage = Stage::with_lost_member();
    assert_eq!(stage.refused_for(10, Some(&blank)), 0);
    assert_eq!(stage.refused_for(10, Some(&foreign)), 1, "it has joined another network");
    assert_eq!(stage.refused_for(120, Some(&foreign)), 1, "the warning is not repeated");

    let mut stage = Stage::with_lost_member();
    assert_eq!(stage.refused_for(180, Some(&blank)), 1, "it stays a network of its own");
}
