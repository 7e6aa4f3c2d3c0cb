//! Tests of the owner of an address: which process may register it, and which may send requests for
//! it.

use super::*;
use crate::proto::base::identity::Identity;
use crate::proto::base::protocol_version::HIGHEST;
use crate::proto::message::Envelope;

/// The member, and another process that has the network's key.
const OWNER: Option<Identity> = Some(Identity([1; 32]));
const OTHER: Option<Identity> = Some(Identity([2; 32]));

impl Stage {
    fn call_as(&mut self, from: Addr, identity: Option<Identity>) -> Conn {
        self.next += 2;
        let (conn, purpose) = (self.next, Purpose::Membership);
        let hello = self.seed.electorate.network().hello(Role::Peer, from, 1, purpose);
        self.give(Input::Incoming { conn, hello: Hello { identity, ..hello }, version: HIGHEST });
        conn
    }

    /// A process requests to be registered as peer 0 in this incarnation. Returns its connection.
    fn register_as(&mut self, identity: Option<Identity>, incarnation: Incarnation) -> Conn {
        let conn = self.call_as(peer_addr(0), identity);
        self.receive(conn, Message::ToSeed(ToSeed::Register { request: 7, incarnation }));
        conn
    }

    /// Ends the probe of peer 0 that is under way.
    fn answers_as(&mut self, identity: Option<Identity>, incarnation: Incarnation) {
        self.answers_at(0, identity, incarnation);
    }

    /// Ends the probe of any peer that is under way.
    fn answers_at(&mut self, number: u16, identity: Option<Identity>, incarnation: Incarnation) {
        let (role, from) = (Role::Peer, peer_addr(number));
        let conn = self.dialled(from).expect("the seed probes by itself");
        let welcome = Welcome { role, from, incarnation, leaving: false, clock: 0, identity };
        self.give(Input::Opened { conn, welcome, version: HIGHEST });
        self.effects.retain(|effect| !matches!(effect, Effect::Open { conn: c, .. } if *c == conn));
    }

    /// A seed with peer 0 as a member, in incarnation 9, with the identity of its owner.
    fn owned() -> Self {
        let mut stage = Stage::new(3);
        stage.register_as(OWNER, 9);
        stage.answers_as(OWNER, 9);
        stage.vote(1, true);
        assert_eq!(stage.owner(), Some((9, OWNER)));
        stage.effects.clear();
        stage
    }

    /// The owner of peer 0 has come back as peer 7, in incarnation 10. A quorum has that on disk.
    fn moved() -> Self {
        let mut stage = Self::owned();
        let conn = stage.call_as(peer_addr(7), OWNER);
        stage.receive(conn, Message::ToSeed(ToSeed::Register { request: 7, incarnation: 10 }));
        stage.answers_at(7, OWNER, 10);
        stage.vote(1, true);
        let ballot = stage.seed.parts.proposals.counts().0;
        stage.receive(stage.conn_to(1), Message::Council(Council::Committed { ballot, list: 1 }));
        assert_eq!(stage.status(7), Some(Status::Alive));
        stage
    }

    /// The change that was proposed last.
    fn proposed(&self) -> Option<Change> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::SendMany {
                message: Envelope::Base(Message::Council(Council::Propose { change, .. })),
                ..
            } => Some(change.clone()),
            _ => None,
        })
    }

    fn owner(&self) -> Option<(Incarnation, Option<Identity>)> {
        let record = self.seed.registry().alive(&peer_addr(0))?;
        Some((record.incarnation, record.identity))
    }

    fn is_closed(&self, conn: Conn) -> bool {
        self.effects.iter().any(|effect| matches!(effect, Effect::Close { conn: c } if *c == conn))
    }
}

#[test]
fn an_address_is_registered_for_the_identity_that_answers_there() {
    for (asks, answers, accepts) in
        [(OWNER, OWNER, true), (OTHER, OWNER, false), (OWNER, None, false), (None, None, true)]
    {
        let mut stage = Stage::new(3);
        stage.register_as(asks, 9);
        stage.answers_as(answers, 9);
        let voted =
            |wanted| stage.events(|e| matches!(e, Event::Vote { accept, .. } if *accept == wanted));
        assert_eq!((voted(true), voted(false)), (accepts.into(), (!accepts).into()), "{asks:?}");
    }
}

#[test]
fn an_accept_for_one_identity_does_not_count_for_another() {
    let mut stage = Stage::new(3);
    // Two processes request the same address and incarnation at the same time.
    stage.register_as(OWNER, 9);
    stage.register_as(OTHER, 9);
    stage.answers_as(OWNER, 9);
    stage.answers_as(OWNER, 9);
    let votes = |stage: &Stage, wanted| {
        stage.events(|e| matches!(e, Event::Vote { accept, .. } if *accept == wanted))
    };
    assert_eq!((votes(&stage, true), votes(&stage, false)), (1, 1));
    // Another seed now proposes the join of `OTHER`. The cached accept for `OWNER` must not be
    // reused.
    let (kind, peer, reporters) = (ChangeKind::Join, peer_addr(0), Vec::new());
    let change = Change { kind, peer, incarnation: 9, at: 1, reporters, identity: OTHER };
    stage.receive(
        stage.conn_to(1),
        Message::Council(Council::Propose { ballot: 77, change, list: 1 }),
    );
    stage.answers_as(OWNER, 9);
    let yes = |m: &Message| matches!(m, Message::Council(Council::Vote { accept: true, .. }));
    assert_eq!(stage.sent(yes), 0);
}

#[test]
fn an_address_in_use_is_taken_over_only_by_the_identity_that_answers_there() {
    for (answers, expected) in [(OWNER, (9, OWNER)), (OTHER, (10, OTHER))] {
        let mut stage = Stage::owned();
        stage.register_as(OTHER, 10);
        stage.answers_as(answers, 10);
        stage.vote(1, true);
        assert_eq!(stage.owner(), Some(expected), "{answers:?} answers there");
    }
    // In the same incarnation the address stays with its owner, and a request alone changes
    // nothing.
    let mut stage = Stage::owned();
    stage.register_as(OTHER, 9);
    stage.vote(1, true);
    assert_eq!(stage.sent(|m| matches!(m, Message::ToPeer(ToPeer::Granted { .. }))), 0);
    assert_eq!(stage.owner(), Some((9, OWNER)));
}

#[test]
fn no_other_process_can_send_requests_for_a_member() {
    // Another seed may have registered the caller, which then requests news and reports its links
    // like any member. Only messages that no honest process would send end its connection.
    let says = [
        (ToSeed::Leave { request: 1, incarnation: 9 }, true),
        (ToSeed::DeadNode { peer: peer_addr(1), incarnation: 1, text: String::new() }, true),
        (ToSeed::Refresh { request: 1, digest: [0; 32], list: 1 }, false),
        (ToSeed::Links { number: 1, neighbours: vec![peer_addr(1)] }, false),
    ];
    for (said, is_breach) in says {
        for (caller, allowed) in [(OWNER, true), (OTHER, false), (None, false)] {
            let mut stage = Stage::owned();
            let conn = stage.call_as(peer_addr(0), caller);
            let before = stage.seed.clone();
            stage.receive(conn, Message::ToSeed(said.clone()));
            assert_eq!(stage.is_closed(conn), !allowed && is_breach, "{said:?} of {caller:?}");
            if !allowed && !is_breach {
                assert_eq!(stage.seed, before, "{said:?} of {caller:?} changes nothing");
                let told = stage.sent(|m| matches!(m, Message::ToPeer(ToPeer::List { .. })));
                assert_eq!(told, 0);
            }
        }
    }
}

#[test]
fn a_member_is_dead_if_another_identity_answers_at_its_address() {
    for (answers, accepts) in [(OWNER, 0), (OTHER, 1)] {
        let mut stage = Stage::owned();
        (1..4).for_each(|number| stage.member(number));
        for reporter in 1..3 {
            let conn = stage.call_as(peer_addr(reporter), None);
            let (peer, text) = (peer_addr(0), String::new());
            stage.receive(conn, Message::ToSeed(ToSeed::DeadNode { peer, incarnation: 9, text }));
        }
        stage.answers_as(answers, 9);
        let yes = |e: &Event| matches!(e, Event::Vote { accept: true, .. });
        assert_eq!(stage.events(yes), accepts, "{answers:?} answers there");
    }
}

#[test]
fn a_moved_member_leaves_its_old_address_unless_it_still_answers_there() {
    /// Result of the probe of the former address.
    enum There {
        Nobody(OpenError),
        Somebody(Option<Identity>),
    }
    for (there, expected) in [
        (There::Nobody(OpenError::Unreachable), Status::Left),
        (There::Nobody(OpenError::TimedOut), Status::Left),
        (There::Somebody(OTHER), Status::Left),
        (There::Somebody(OWNER), Status::Alive),
        (There::Nobody(OpenError::Local), Status::Alive),
    ] {
        let mut stage = Stage::moved();
        let change = stage.proposed().unwrap();
        assert_eq!((change.kind, change.peer), (ChangeKind::Leave, peer_addr(0)));
        match there {
            There::Nobody(error) => stage.probe(peer_addr(0), Err(error)),
            There::Somebody(identity) => stage.answers_as(identity, 9),
        }
        stage.vote(1, true);
        let one_vote = stage.status(0) == Some(Status::Alive);
        assert_eq!(one_vote, expected == Status::Alive, "{:?}", stage.status(0));
    }
}

#[test]
fn a_member_that_has_moved_is_not_voted_dead_at_its_old_address() {
    let mut stage = Stage::moved();
    stage.probe(peer_addr(0), Err(OpenError::Unreachable));
    (1..3).for_each(|seed| stage.vote(seed, false));
    assert_eq!(stage.status(0), Some(Status::Alive), "the others do not know of its return yet");
    // Two members report its death. Since it has moved, the seed proposes a leave.
    (1..4).for_each(|number| stage.member(number));
    for reporter in 1..3 {
        let conn = stage.call_as(peer_addr(reporter), None);
        let (peer, text) = (peer_addr(0), String::new());
        stage.receive(conn, Message::ToSeed(ToSeed::DeadNode { peer, incarnation: 9, text }));
    }
    assert_eq!(stage.events(|e| matches!(e, Event::DeadNodeProposed { .. })), 0);
    assert_eq!(stage.proposed().map(|change| change.kind), Some(ChangeKind::Leave));
    // Another seed lacks the member's new address, and proposes the member's death. This seed votes
    // no.
    let (kind, peer, reporters) =
        (ChangeKind::Dead, peer_addr(0), vec![peer_addr(1), peer_addr(2)]);
    let change = Change { kind, peer, incarnation: 9, at: 1, reporters, identity: OWNER };
    stage.receive(
        stage.conn_to(1),
        Message::Council(Council::Propose { ballot: 77, change, list: 1 }),
    );
    let no = |m: &Message| matches!(m, Message::Council(Council::Vote { accept: false, .. }));
    assert_eq!(stage.sent(no), 1);
}

#[test]
fn a_move_of_a_member_that_is_at_no_other_address_is_refused() {
    let mut stage = Stage::owned();
    let (kind, peer, reporters) = (ChangeKind::Leave, peer_addr(0), vec![peer_addr(7)]);
    let change = Change { kind, peer, incarnation: 9, at: 1, reporters, identity: OWNER };
    stage.receive(
        stage.conn_to(1),
        Message::Council(Council::Propose { ballot: 77, change, list: 1 }),
    );
    let no = |m: &Message| matches!(m, Message::Council(Council::Vote { accept: false, .. }));
    assert_eq!((stage.sent(no), stage.dialled(peer_addr(0))), (1, None));
}

#[test]
fn a_moved_member_needs_a_higher_incarnation() {
    let mut stage = Stage::owned();
    let conn = stage.call_as(peer_addr(7), OWNER);
    // The member has moved to a machine whose clock is behind, so its new incarnation is too low.
    stage.receive(conn, Message::ToSeed(ToSeed::Register { request: 7, incarnation: 8 }));
    let told = |m: &Message| matches!(m, Message::ToPeer(ToPeer::Denied { known: 9, .. }));
    assert_eq!((stage.sent(told), stage.proposed()), (1, None));
}
