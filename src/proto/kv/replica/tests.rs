//! Tests of a replica with single messages.

use serde_json::json;

use super::*;
use crate::proto::base::protocol_version::HIGHEST;
use crate::proto::kv::request::{ClientRequest, Copies, KeyError, MAX_EDITS, Reply};
use crate::proto::kv::store::{MAX_KEY, ReceiveResult};
use crate::proto::kv::write::Edited;
use crate::proto::machine;
use crate::proto::machine::DiskRoom;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Event;
use crate::proto::message::{Envelope, Message};

mod batches;
mod clients;
mod expiry;
mod large;
mod liars;

type Effect = machine::interface::Effect<ToHost, StoreChange>;

const NOW: Time = Time::from_millis(1_800_000_000_000);
const LINK: Conn = 1;

/// A request that is answered once it is on this replica's disk.
fn one_copy(token: u64, request: Request, seen: Option<Seen>) -> ClientRequest {
    ClientRequest { copies: Copies::One, ..ClientRequest::plain(token, request, seen) }
}

/// Makes the offers that are due, as a peer does at the end of a turn if its uplink has room. The
/// `busy` links get none.
fn make_offers(
    replica: &mut Replication,
    turn: &mut PeerTurn<'_>,
    flow: &mut Flow,
    busy: &BTreeSet<Conn>,
) {
    let due = replica.feeds.owing_links().filter(|link| link.not_before <= turn.now);
    let conns: Vec<Conn> = due.map(|link| link.conn).filter(|conn| !busy.contains(conn)).collect();
    for conn in conns {
        replica.make_offer(turn, &mut flow.uplink, conn);
    }
}

/// The message for a replica that an envelope carries.
fn for_replica(envelope: Envelope) -> ReplicaMessage {
    match envelope {
        Envelope::Base(Message::StoreSync(message)) => message.into(),
        Envelope::Exchange(step) => step.into(),
        Envelope::Progress(report) => ReplicaMessage::Progress(report),
        other => panic!("no message for a replica: {other:?}"),
    }
}

/// A replica with one neighbour, whose messages the test sends.
struct TestReplica {
    replica: Replication,
    flow: Flow,
    now: Time,
    effects: Vec<Effect>,
}

impl TestReplica {
    fn new() -> Self {
        Self::of(StoreConfig { seal_from: 4, ..StoreConfig::default() })
    }

    fn of(config: StoreConfig) -> Self {
        let store = StoreState::new("127.0.0.1:1@7".into());
        Self::linked(Replication::new(store, config), NOW)
    }

    /// Gives a replica its link to the neighbour.
    fn linked(mut replica: Replication, now: Time) -> Self {
        replica.feeds.link_up(LINK, HIGHEST);
        replica.feeds.mark_checked(LINK);
        Self { replica, flow: Flow::default(), now, effects: Vec::new() }
    }

    fn paths() -> OpenPaths {
        OpenPaths { eager: vec![LINK], all: vec![LINK] }
    }

    /// Receives a message. Returns true if it was valid.
    fn hear(&mut self, message: impl Into<Envelope>) -> bool {
        let message = for_replica(message.into());
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        let result = self.replica.on_message(turn, &mut self.flow, LINK, message, &Self::paths());
        self.replica.hasten_part(turn, LINK);
        result.is_ok()
    }

    /// The neighbour sends an empty context, and accepts an offer with it, even if it gets none.
    fn is_asked_for_all(&mut self) {
        assert!(self.hear(StoreSync::Context { context: VersionVector::new(), answer: true }));
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        make_offers(&mut self.replica, turn, &mut self.flow, &BTreeSet::default());
        assert!(self.hear(Envelope::Exchange(Exchange::Accept(VersionVector::new()))));
    }

    /// The neighbour gets the replica's version vector and offers a snapshot.
    fn is_offered(&mut self) {
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        self.replica.begin_sync(turn, LINK);
        self.persisted();
        self.hear(Message::StoreSync(StoreSync::SnapshotOffer));
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        self.replica.tick(turn, &mut self.flow, &Self::paths(), |addr| addr.port() < 9);
    }

    fn put(&mut self, key: &str, value: Value) {
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        self.replica.on_request(turn, one_copy(1, Request::put(key, value), None), &Self::paths());
        self.persisted();
    }

    /// Reports all pending writes as synced.
    fn persisted(&mut self) {
        let batches = self.effects.iter().filter_map(|effect| match effect {
            Effect::Persist { batch, .. } => Some(*batch),
            _ => None,
        });
        let last = batches.max().unwrap_or(0);
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        self.replica.persisted(turn, &self.flow.uplink, last, &Self::paths());
    }

    fn sent(&self, wanted: impl Fn(&Message) -> bool) -> usize {
        let is = |effect: &&Effect| matches!(effect, Effect::Send { message: Envelope::Base(message), .. } if wanted(message));
        self.effects.iter().filter(is).count()
    }

    fn kept(&self) -> Vec<StoreChange> {
        let changes = self.effects.iter().filter_map(|effect| match effect {
            Effect::Persist { changes, .. } => Some(changes.clone()),
            _ => None,
        });
        changes.flatten().collect()
    }
}

fn value(json: serde_json::Value) -> Value {
    Value::new(&json).unwrap()
}

/// Writes of another replica, one after another.
fn writes(count: usize) -> Vec<Arc<Write>> {
    let mut other = StoreState::new("127.0.0.1:2@7".into());
    let put = |n| other.put(NOW, &format!("k{n}"), value(json!(n)), None).0;
    (0..count).map(put).collect()
}

#[test]
fn a_replica_without_room_fetches_a_store_that_has_shrunk_while_it_fetched_a_larger_one() {
    let mut stage = TestReplica::new();
    let wanted: VersionVector = [("127.0.0.1:2@7".into(), 9)].into_iter().collect();
    stage.replica.disk.set_room(DiskRoom::new(0, 5 << 20, 0));
    let lacks_room = |stage: &mut TestReplica| {
        let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
        stage.replica.end_fetch(NOW);
        let attempt = shortage::Attempt { context: wanted.clone(), bytes: 8 << 20, room: 5 << 20 };
        stage.replica.room.note_failed_snapshot(turn, &mut stage.replica.timers, &attempt);
    };
    let fetches_after = |stage: &mut TestReplica, bytes| {
        let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
        stage.replica.on_store_size(turn, LINK, bytes, wanted.clone());
        stage.sent(|message| matches!(message, Message::StoreSync(StoreSync::SnapshotAsk { .. })))
    };
    let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
    let timers = &mut stage.replica.timers;
    stage.replica.room.note_shortage(turn, timers, wanted.clone(), 6 << 20, 3 << 20);
    assert_eq!(fetches_after(&mut stage, 8 << 20), 1);
    assert_eq!(fetches_after(&mut stage, 1 << 10), 1, "the first fetch still runs");
    lacks_room(&mut stage);
    assert_eq!(fetches_after(&mut stage, 8 << 20), 1, "nothing has changed");
    assert_eq!(fetches_after(&mut stage, 6 << 20), 1, "too little was deleted");
    assert_eq!(fetches_after(&mut stage, 1 << 10), 2);
}

#[test]
fn a_snapshot_that_seemed_to_fit_and_has_failed_waits_for_more_room() {
    let mut stage = TestReplica::new();
    let wanted: VersionVector = [("127.0.0.1:2@7".into(), 9)].into_iter().collect();
    let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
    let attempt = shortage::Attempt { context: wanted, bytes: 7 << 20, room: 8 << 20 };
    stage.replica.room.note_failed_snapshot(turn, &mut stage.replica.timers, &attempt);
    for (room, waits) in [(8 << 20, true), (9 << 20, true), (10 << 20, false)] {
        stage.replica.disk.set_room(DiskRoom::new(0, room, 0));
        assert_eq!(stage.replica.room.is_awaited(NOW, &stage.replica.disk), waits, "{room}");
    }
}

#[test]
fn reordered_relayed_writes_are_all_applied() {
    for count in 2..5 {
        let mut stage = TestReplica::new();
        for number in (1..=count).rev() {
            let mut clock = VersionVector::new();
            clock.raise(&"other".into(), number);
            let request = Request::Relayed("key".into(), Some(value(json!(number))), clock);
            let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
            stage.replica.on_request(turn, one_copy(number, request, None), &TestReplica::paths());
        }
        stage.persisted();
        let answered = |effect: &Effect| match effect {
            Effect::Reply(ToHost::Stored { token, reply: Ok(_) }) => Some(*token),
            _ => None,
        };
        let answered: BTreeSet<u64> = stage.effects.iter().filter_map(answered).collect();
        assert_eq!(answered, (1..=count).collect());
    }
}

#[test]
fn writes_before_an_invalid_one_are_stored_with_their_context() {
    let mut stage = TestReplica::new();
    let mut writes = writes(2);
    Arc::get_mut(&mut writes[1]).unwrap().lamport = u64::MAX;
    let good = writes[0].clone();
    assert!(
        !stage.hear(Message::StoreSync(StoreSync::Writes(writes))),
        "the link is closed for it"
    );
    assert!(stage.replica.store().context().contains(&good.dot));
    let versions = StoreChange::Versions(good.key.clone(), good.version().into_iter().collect());
    let kept = [StoreChange::Write(good), versions];
    assert_eq!(stage.kept(), kept, "or a crash would lose what was seen");
}

#[test]
fn remote_writes_are_dropped_while_the_disk_lags_and_repaired_later() {
    let mut stage = TestReplica::new();
    let mut other = StoreState::new("127.0.0.1:2@7".into());
    let long = value(json!("x".repeat(500_000)));
    let writes: Vec<_> =
        (0..200).map(|n| other.put(NOW, &format!("k{n}"), long.clone(), None).0).collect();
    let hear = |stage: &mut TestReplica| {
        for write in &writes {
            assert!(stage.hear(Message::StoreSync(StoreSync::Write(write.clone()))));
        }
        writes.iter().filter(|write| stage.replica.store().context().contains(&write.dot)).count()
    };
    let taken = hear(&mut stage);
    assert!((50..100).contains(&taken), "200 MB wait for the disk: {taken}");
    let dropped = |effect: &&Effect| {
        matches!(effect, Effect::Log(Event::OverLimit { limit: Limit::Unwritten, .. }))
    };
    assert_eq!(stage.effects.iter().filter(dropped).count(), 200 - taken);
    stage.persisted();
    assert!(hear(&mut stage) > taken, "the disk goes on");
    stage.persisted();
    hear(&mut stage);
    stage.persisted();
    assert_eq!(hear(&mut stage), 200);
}

#[test]
fn a_neighbour_gets_one_repair_for_each_offer_that_it_accepts() {
    let mut stage = TestReplica::new();
    stage.put("k", value(json!(1)));
    stage.effects.clear();
    let repairs = |m: &Message| matches!(m, Message::StoreSync(StoreSync::Writes(_)));

    assert!(stage.hear(StoreSync::Context { context: VersionVector::new(), answer: true }));
    assert_eq!(stage.sent(repairs), 0, "a context only causes an offer");

    stage.is_asked_for_all();
    assert_eq!(stage.sent(repairs), 1);

    assert!(stage.hear(Envelope::Exchange(Exchange::Accept(VersionVector::new()))));
    assert_eq!(stage.sent(repairs), 1, "the offer has been served");
}

#[test]
fn a_new_link_gets_no_own_write_before_its_first_message() {
    for has_spoken in [false, true] {
        let mut stage = TestReplica::new();
        stage.replica.link_down(LINK);
        stage.replica.feeds.link_up(LINK, HIGHEST);
        if has_spoken {
            stage.hear(StoreSync::Context { context: VersionVector::new(), answer: false });
        }

        stage.put("k", value(json!(1)));
        let pushes =
            stage.sent(|message| matches!(message, Message::StoreSync(StoreSync::Write(_))));
        assert_eq!(pushes, usize::from(has_spoken));
    }
}

#[test]
fn a_replica_whose_disk_is_an_old_copy_takes_another_name() {
    for told_by in ["context", "write", "snapshot"] {
        let mut stage = TestReplica::new();
        stage.replica.runs.note_registration(7);
        let mine = stage.replica.store().name().clone();
        stage.put("k", value(json!(1)));
        // The next write of the replica, before its disk was replaced by an older copy.
        let mut before = StoreState::new(mine.clone());
        before.put(NOW, "k", value(json!(1)), None);
        let (lost, _) = before.put(NOW, "k", value(json!(2)), None);
        match told_by {
            "context" => {
                let context = before.context().clone();
                stage.hear(Message::StoreSync(StoreSync::Context { context, answer: false }));
            }
            "write" => {
                stage.hear(Message::StoreSync(StoreSync::Write(lost)));
            }
            _ => {
                stage.is_offered();
                let part = before.snapshot(&VersionVector::new());
                assert!(stage.hear(Message::StoreSync(StoreSync::SnapshotPart {
                    round: 1,
                    part: 0,
                    context: part.context,
                    lamport: part.lamport,
                    seals: part.seals,
                    standing: Vec::new(),
                    entries: part.versions,
                    more: false,
                })));
            }
        }
        let name = stage.replica.store().name().clone();
        assert_ne!(name, mine, "told by a {told_by}");

        // The incarnation 0 on the disk shows a later run that it may lack own writes.
        let (address, _) = name.split_once('@').unwrap();
        assert!(stage.kept().contains(&StoreChange::Named(format!("{address}@0").into())));
    }
}

#[test]
fn an_invalid_remote_snapshot_is_refused() {
    let version = || writes(1)[0].version().unwrap();
    let context: VersionVector = [("127.0.0.1:2@7".into(), 1)].into_iter().collect();
    let long: Arc<str> = "k".repeat(MAX_KEY + 1).into();
    let far: VersionVector = [("127.0.0.1:2@7".into(), u64::MAX)].into_iter().collect();
    let named: VersionVector = [("x".repeat(129).into(), 1)].into_iter().collect();
    let unseen: VersionVector = [("127.0.0.1:3@7".into(), 1)].into_iter().collect();
    for (context, lamport, key) in [
        (context.clone(), 1, long),
        (context, u64::MAX, "k".into()),
        (far, 1, "k".into()),
        (named, 1, "k".into()),
        (unseen, 1, "k".into()),
    ] {
        let mut stage = TestReplica::new();
        stage.is_offered();
        let sane = stage.hear(Message::StoreSync(StoreSync::SnapshotPart {
            round: 1,
            part: 0,
            context,
            lamport,
            seals: Vec::new(),
            standing: Vec::new(),
            entries: vec![(key, vec![version()])],
            more: false,
        }));
        assert!(!sane && stage.kept().is_empty());
    }
}

#[test]
fn versions_of_one_key_travel_in_as_many_frames_as_they_need() {
    let mut theirs = TestReplica::new();
    for letter in ["a", "b", "c"] {
        let big = value(json!(letter.repeat(1 << 19)));
        let seen = Some(Seen::default()); // nothing: they stand beside each other
        let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut theirs.effects };
        let put = Request::put("k", big);
        theirs.replica.on_request(turn, one_copy(1, put, seen), &TestReplica::paths());
        theirs.persisted();
    }
    let mut mine = TestReplica::new();
    mine.replica.store.rename("127.0.0.1:9@7".into());
    mine.is_offered();
    for _ in 0..10 {
        let ask = mine.effects.iter().rev().find_map(|effect| match effect {
            Effect::Send {
                message: ask @ Envelope::Base(Message::StoreSync(StoreSync::SnapshotAsk { .. })),
                ..
            } => Some(ask.clone()),
            _ => None,
        });
        mine.effects.clear();
        let Some(ask) = ask else { break };
        theirs.effects.clear();
        theirs.hear(ask);
        let parts: Vec<Message> = theirs
            .effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::Send { message: Envelope::Base(message), .. } => Some(message.clone()),
                _ => None,
            })
            .collect();
        for part in parts {
            if let Message::StoreSync(StoreSync::SnapshotPart { entries, .. }) = &part {
                assert!(
                    entries.iter().map(|(_, of)| of.len()).sum::<usize>() <= 1,
                    "one at a time"
                );
            }
            assert!(mine.hear(part));
        }
    }
    assert_eq!(mine.replica.store().get("k").len(), 3);
    assert_eq!(mine.replica.store().get("k"), theirs.replica.store().get("k"));
}

/// A version vector of this size in bytes, with replicas that do not exist here.
fn crowd(from: u64, bytes: usize) -> VersionVector {
    let name = |number: u64| format!("[fe80:1111:2222:3333:4444:5555:6666:7777]:60000@{number}");
    let first = 10_000_000_000_000_000_000 + from;
    let size = name(first).len() + 16;
    (first..).take(bytes.div_ceil(size)).map(|number| (name(number).into(), 1)).collect()
}

impl TestReplica {
    /// Lets the replica accept a snapshot with `context` as its version vector.
    fn has_seen(&mut self, context: VersionVector) {
        let round = self.replica.counters().snapshots + 1;
        self.is_offered();
        let part = Message::StoreSync(StoreSync::SnapshotPart {
            round,
            part: 0,
            context,
            lamport: 1,
            seals: Vec::new(),
            standing: Vec::new(),
            entries: Vec::new(),
            more: false,
        });
        assert!(self.hear(part));
        self.persisted();
    }

    fn last_write(&self) -> Arc<Write> {
        let writes = self.kept().into_iter().rev().find_map(|change| match change {
            StoreChange::Write(write) => Some(write),
            _ => None,
        });
        writes.expect("it is kept")
    }

    fn last_reply(&self) -> Option<&Reply> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Reply(ToHost::Stored { reply, .. }) => Some(reply),
            _ => None,
        })
    }
}

#[test]
fn a_write_that_other_replicas_would_refuse_is_refused_locally() {
    let mut stage = TestReplica::new();
    stage.has_seen(crowd(0, 500 << 10));
    let before = stage.kept().len();
    stage.put("k", value(json!(1)));
    assert_eq!(stage.last_reply(), Some(&Err(StoreError::TooManyReplicas)));
    assert_eq!(stage.kept().len(), before, "nothing was written");
    // A replica with earlier writes continues to write, and no other replica refuses its writes.
    let mut stage = TestReplica::new();
    stage.put("k", value(json!(1)));
    stage.has_seen(crowd(0, 500 << 10));
    stage.put("k", value(json!(2)));
    assert!(matches!(stage.last_reply(), Some(Ok(_))), "{:?}", stage.last_reply());
    let write = stage.last_write();
    let mut other = StoreState::new("127.0.0.1:2@7".into());
    assert_eq!(other.receive(write), Ok(ReceiveResult::Held));
}

#[test]
fn a_neighbour_whose_replica_names_do_not_fit_stays_linked() {
    let mut stage = TestReplica::new();
    let mut known = StoreState::new("127.0.0.1:3@7".into());
    let first = known.put(NOW, "k", value(json!(1)), None).0;
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(first))));
    let mut full = crowd(0, (512 << 10) - 300);
    full.merge(stage.replica.store().context());
    let mut short = 0;
    while full.has_room_for("127.0.0.1:2@7") {
        full.raise(&format!("127.0.0.1:4@{short}").into(), 1);
        short += 1;
    }
    stage.has_seen(full);
    stage.effects.clear();
    let mut batch = writes(2);
    batch.push(known.put(NOW, "k", value(json!(2)), None).0);
    assert!(
        stage.hear(Message::StoreSync(StoreSync::Writes(batch))),
        "it says what is so where it is"
    );
    assert_eq!(stage.replica.store().context().get("127.0.0.1:3@7"), 2, "and the rest counts");
    assert_eq!(stage.replica.store().context().get("127.0.0.1:2@7"), 0);
    let dropped = Event::OverLimit { limit: Limit::Replicas, from: None, times: 1 };
    let noted: Vec<_> =
        stage.effects.iter().filter(|effect| matches!(effect, Effect::Log(_))).collect();
    assert_eq!(noted, [&Effect::Log(dropped.clone()), &Effect::Log(dropped)]);
}

#[test]
fn many_seals_are_applied_in_steps() {
    let mut stage = TestReplica::new();
    let first = writes(1)[0].clone();
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(first.clone()))));
    let seal = |incarnation: u64| {
        let replica: Replica = format!("127.0.0.1:3@{incarnation}!").into();
        Arc::new(Write {
            dot: Dot { replica, count: 1 },
            past: Seen::default(),
            own: 0,
            lamport: 1,
            at: NOW,
            key: "".into(),
            replaces: vec![first.dot.clone()],
            value: None,
            more: false,
        })
    };
    let all: Vec<_> = (0..3_000).map(seal).collect();
    for minute in 1..4 {
        assert!(stage.hear(Message::StoreSync(StoreSync::Writes(all.clone()))));
        let taken = stage.replica.store().seals().len();
        assert_eq!(taken, 64 * minute, "each makes all clocks slower");
        stage.pass(Duration::from_secs(60));
    }
}

#[test]
fn each_incarnation_writes_under_a_new_replica_name() {
    let mut stage = TestReplica::new();
    stage.put("k", value(json!(1)));
    let store = stage.replica.store().clone();
    let mut restored = TestReplica::linked(Replication::new(store, StoreConfig::default()), NOW);
    let turn = &mut PeerTurn { now: restored.now, ahead: 0, effects: &mut restored.effects };
    restored.replica.start(turn, "127.0.0.1:1@8".into());
    // The write after the copy was made, and the first write after the copy was restored, are two
    // different writes.
    stage.put("later", value(json!(2)));
    restored.put("other", value(json!(3)));
    assert_ne!(stage.last_write().dot, restored.last_write().dot);
    assert!(restored.hear(Message::StoreSync(StoreSync::Write(stage.last_write()))));
    assert_eq!(restored.replica.store().keys().count(), 3);
}

#[test]
fn an_invalid_query_is_not_answered() {
    let mut stage = TestReplica::new();
    stage.put("k", value(json!(1)));
    let seen = Some(crowd(0, 600 << 10));
    assert!(!stage.hear(Message::StoreSync(StoreSync::SnapshotAsk { round: 1, seen })));
    assert_eq!(
        stage.sent(|message| matches!(message, Message::StoreSync(StoreSync::SnapshotPart { .. }))),
        0
    );
}

#[test]
fn an_oversized_merged_context_stays_valid_and_is_logged() {
    let mut stage = TestReplica::new();
    stage.has_seen(crowd(0, 400 << 10));
    stage.has_seen(crowd(1_000_000, 400 << 10));
    assert!(stage.replica.store().context().is_sane(), "others would refuse all that it says");
    let noted = |effect: &Effect| matches!(effect, Effect::Log(_));
    assert!(stage.effects.iter().any(noted), "and it says so");
}

#[test]
fn a_write_after_the_largest_lamport_time_is_still_accepted() {
    let mut stage = TestReplica::new();
    let mut last = Write::clone(&writes(1)[0]);
    last.lamport = crate::proto::base::version_vector::MAX_COUNT;
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(Arc::new(last.clone())))));
    stage.put("k", value(json!(1)));
    let write = stage.last_write();
    let mut other = StoreState::new("127.0.0.1:3@7".into());
    other.receive(Arc::new(last)).unwrap();
    assert!(matches!(other.receive(write), Ok(ReceiveResult::Applied(_))));
}

/// One write by each of `count` processes that ran at one address. The last process has not ended.
fn lives(count: u64) -> Vec<Arc<Write>> {
    let incarnation = |incarnation: u64| {
        let mut store = StoreState::new(format!("127.0.0.1:2@{incarnation}").into());
        store.put(NOW, &format!("k{incarnation}"), value(json!(incarnation)), None).0
    };
    (1..=count).map(incarnation).collect()
}

/// A replica that has seen the writes of five processes at one address, four of which have ended.
fn with_lives() -> TestReplica {
    let mut stage = TestReplica::new();
    stage.replica.store.rename("127.0.0.1:1@1".into());
    stage.put("mine", value(json!(1)));
    assert!(stage.hear(Message::StoreSync(StoreSync::Writes(lives(5)))));
    stage
}

const LOOK: Duration = Duration::from_secs(15);

#[test]
fn stopped_replicas_are_sealed_after_two_checks() {
    let mut stage = with_lives();
    stage.pass(LOOK);
    assert_eq!(stage.replica.counters().seals, 0, "one look is not enough");
    stage.pass(LOOK);
    let seal = stage.last_write();
    assert!(seal.is_seal(), "{seal:?}");
    let ended: Vec<&str> = seal.replaces.iter().map(|last| &*last.replica).collect();
    assert_eq!(
        ended,
        (1..5).map(|incarnation| format!("127.0.0.1:2@{incarnation}")).collect::<Vec<_>>()
    );
    stage.persisted();
    assert_eq!(
        stage.sent(|message| *message == Message::StoreSync(StoreSync::Write(seal.clone()))),
        1
    );
    let store = stage.replica.store();
    assert_eq!(store.context().len(), 3, "the living and the seal: {}", store.context());
    assert_eq!(store.seals().lives(), 4);
    // The values of these processes are still there, and their writes count as seen.
    assert!(lives(5).iter().all(|write| store.has(&write.dot) && store.get(&write.key).len() == 1));
    assert!(stage.hear(Message::StoreSync(StoreSync::Writes(lives(5)))));
    assert_eq!(stage.replica.counters().duplicates, 5);
    // One of these processes had not ended after all.
    let mut again = StoreState::new("127.0.0.1:2@4".into());
    again.put(NOW, "k4", value(json!(4)), None);
    let (late, _) = again.put(NOW, "k4", value(json!("late")), None);
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(late.clone()))));
    assert_eq!(stage.replica.store().get("k4").len(), 1);
    assert_eq!(stage.replica.store().context().get("127.0.0.1:2@4"), 2);
}

#[test]
fn a_replica_that_becomes_the_oldest_seals_without_waiting_for_others() {
    let mut stage = TestReplica::new();
    let set_rank = |stage: &mut TestReplica, rank| {
        let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
        stage.replica.set_rank(turn, rank);
    };
    set_rank(&mut stage, 3);
    assert!(stage.hear(Message::StoreSync(StoreSync::Writes(lives(5)))));
    set_rank(&mut stage, 0);
    (0..2).for_each(|_| stage.pass(Duration::from_secs(5)));
    assert_eq!(stage.replica.counters().seals, 1);
}

#[test]
fn replicas_at_unused_addresses_are_sealed() {
    let mut stage = TestReplica::new();
    stage.replica.store.rename("127.0.0.1:1@1".into());
    for port in 7..14 {
        let mut other = StoreState::new(format!("127.0.0.1:{port}@1").into());
        stage.hear(Message::StoreSync(StoreSync::Write(
            other.put(NOW, "k", value(json!(port)), None).0,
        )));
    }
    stage.pass(LOOK);
    stage.pass(LOOK);
    let seal = stage.last_write();
    let ended: Vec<&str> = seal.replaces.iter().map(|last| &*last.replica).collect();
    assert_eq!(
        ended,
        (9..14)
            .map(|port| format!("127.0.0.1:{port}@1"))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>()
    );
}

#[test]
fn a_replica_whose_disk_is_older_than_its_seal_takes_another_name() {
    for whole in [false, true] {
        let mut stage = with_lives();
        stage.pass(LOOK);
        // Another replica that was away, and whose disk is older than its last write.
        let mut old = TestReplica::new();
        old.replica.store.rename("127.0.0.1:2@4".into());
        stage.pass(LOOK);
        stage.persisted();
        let theirs = stage.replica.store().snapshot(&VersionVector::new());
        if whole {
            old.is_offered();
            assert!(old.hear(Message::StoreSync(StoreSync::SnapshotPart {
                round: 1,
                part: 0,
                context: theirs.context,
                lamport: theirs.lamport,
                seals: theirs.seals,
                standing: Vec::new(),
                entries: theirs.versions,
                more: false,
            })));
        } else {
            old.hear(Message::StoreSync(StoreSync::Write(stage.last_write())));
        }
        assert_ne!(&**old.replica.store().name(), "127.0.0.1:2@4", "whole: {whole}");
    }
}

#[test]
fn a_neighbour_that_names_a_sealed_replica_gets_its_final_count() {
    let mut stage = with_lives();
    stage.pass(LOOK);
    stage.pass(LOOK);
    stage.persisted();
    stage.effects.clear();
    let context: VersionVector =
        [("127.0.0.1:2@3".into(), 1), ("127.0.0.1:2@9".into(), 1)].into_iter().collect();
    stage.hear(Message::StoreSync(StoreSync::Context { context, answer: false }));
    let tells = |message: &Message| {
        matches!(message, Message::StoreSync(StoreSync::Context { context, .. })
            if context.get("127.0.0.1:2@3") == 1 && context.get("127.0.0.1:2@2") == 0)
    };
    assert_eq!(stage.sent(tells), 1);
}

/// Limits for clients do not apply to replicated writes, or the replicas would not converge.
#[test]
fn remote_writes_are_exempt_from_quota_and_key_length() {
    let mut stage =
        TestReplica::of(StoreConfig { max_bytes: 1, max_key: 5, ..StoreConfig::default() });
    stage.put("k", value(json!(1)));
    assert_eq!(stage.last_reply(), Some(&Err(StoreError::Full)));
    stage.put("longer", value(json!(1)));
    assert_eq!(stage.last_reply(), Some(&Err(KeyError::TooLong.into())));
    assert!(stage.kept().is_empty(), "nothing of that was written");
    let mut other = StoreState::new("127.0.0.1:2@7".into());
    let long = "k".repeat(MAX_KEY);
    for key in ["k", &long] {
        let (write, _) = other.put(NOW, key, value(json!(1)), None);
        assert!(stage.hear(StoreSync::Write(write)));
        assert_eq!(stage.replica.store.get(key).len(), 1);
    }
    let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
    let clock: VersionVector = [(Replica::from("r1"), 1)].into_iter().collect();
    let relayed = Request::Relayed("short".into(), Some(value(json!(2))), clock);
    stage.replica.on_request(turn, one_copy(2, relayed, None), &TestReplica::paths());
    assert_eq!(stage.replica.store.get("short").len(), 1);
    let (write, _) = other.put(NOW, &format!("{long}k"), value(json!(1)), None);
    assert!(!stage.hear(StoreSync::Write(write)), "no peer lets a client write that");
}
