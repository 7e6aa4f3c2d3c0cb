//! Values with a time to live.

use super::*;
use crate::proto::message::Envelope;

const TTL: Duration = Duration::from_secs(30);

impl TestReplica {
    fn has(&self, key: &str) -> bool {
        !self.replica.store().get(key).is_empty()
    }
}

#[test]
fn a_value_is_gone_after_its_time_to_live_and_not_before() {
    let mut stage = TestReplica::new();
    stage.put("session", value(json!("on")).with_ttl(TTL));
    stage.put("kept", value(json!(1)));
    stage.pass(TTL - Duration::from_millis(1));
    assert!(stage.has("session"));
    stage.effects.clear();
    stage.pass(Duration::from_millis(1));
    stage.persisted();
    assert!(!stage.has("session") && stage.has("kept"));
    let is_delete = |message: &Message| matches!(message, Message::StoreSync(StoreSync::Write(write)) if write.value.is_none());
    assert_eq!(stage.sent(is_delete), 1, "the neighbour is sent the delete");
    assert_eq!(stage.replica.wake_at().filter(|at| *at > stage.now + TTL), None);
}

#[test]
fn a_rewrite_restarts_the_time_to_live() {
    let mut stage = TestReplica::new();
    for _ in 0..5 {
        stage.put("session", value(json!("on")).with_ttl(TTL));
        stage.pass(TTL / 2);
    }
    assert!(stage.has("session"));
    stage.put("session", value(json!("for good")));
    stage.pass(TTL * 2);
    assert!(stage.has("session"));
}

/// The other replica has crashed, or is cut off.
#[test]
fn a_value_whose_writer_is_silent_is_deleted_by_another_replica() {
    let mut stage = TestReplica::new();
    let mut other = StoreState::new("127.0.0.1:2@7".into());
    let (write, _) = other.put(NOW, "session", value(json!("on")).with_ttl(TTL), None);
    // A client that has not seen that value writes another one beside it.
    assert!(stage.hear(Message::StoreSync(StoreSync::Write(write))));
    let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
    let request = Request::put("session", value(json!("beside")));
    let seen = Some(Seen::default());
    stage.replica.on_request(turn, one_copy(1, request, seen), &TestReplica::paths());
    stage.pass(TTL);
    assert_eq!(stage.replica.store().get("session").len(), 2, "the writer may still delete it");
    stage.pass(Duration::from_secs(3));
    let left: Vec<_> =
        stage.replica.store().get("session").iter().map(|it| it.value.json()).collect();
    assert_eq!(left, [json!("beside")]);
}

/// A replica that starts at the same address with these versions of the key `session`, and is
/// synced without a neighbour.
fn restarted(before: &TestReplica, versions: Vec<Version>) -> TestReplica {
    let context = before.replica.store().context().clone();
    let kept = [("session".into(), versions)];
    let store = StoreState::recovered("127.0.0.1:1@7".into(), context, 1, [], kept);
    let replica = Replication::new(store, StoreConfig::default());
    let mut again = TestReplica::linked(replica, before.now);
    let turn = &mut PeerTurn { now: again.now, ahead: 0, effects: &mut again.effects };
    again.replica.start(turn, "127.0.0.1:1@8".into());
    again.replica.end_downtime(turn, &[]);
    again.persisted();
    again
}

#[test]
fn a_restart_keeps_the_deadline() {
    let mut stage = TestReplica::new();
    stage.put("session", value(json!("on")).with_ttl(TTL));
    stage.pass(TTL / 2);
    let on_disk = serde_json::to_vec(stage.replica.store().get("session")).unwrap();
    let mut again = restarted(&stage, serde_json::from_slice(&on_disk).unwrap());
    again.pass(TTL / 2 - Duration::from_millis(1));
    assert!(again.has("session"));
    again.pass(Duration::from_millis(1));
    assert!(!again.has("session"));
}

#[test]
fn a_value_that_was_stored_without_a_deadline_gets_one() {
    let mut stage = TestReplica::new();
    stage.put("session", value(json!("on")).with_ttl(TTL));
    let mut versions = stage.replica.store().get("session").to_vec();
    versions[0].value = value(json!("on")).with_ttl(TTL);
    let mut again = restarted(&stage, versions);
    let is_dated = |change: &StoreChange| matches!(change, StoreChange::Versions(_, of) if of[0].value.deadline() == Some(NOW + TTL));
    assert!(again.kept().iter().any(is_dated));
    again.pass(TTL);
    assert!(!again.has("session"));
}

#[test]
fn a_repair_carries_the_whole_time_to_live_and_then_the_time_that_is_left() {
    let mut stage = TestReplica::new();
    stage.put("session", value(json!("on")).with_ttl(TTL));
    stage.pass(TTL / 3);
    stage.effects.clear();
    stage.is_asked_for_all();
    let ttls = stage.effects.iter().find_map(|effect| match effect {
        Effect::Send {
            message: Envelope::Base(Message::StoreSync(it @ StoreSync::Writes(_))),
            ..
        } => Some(it.ttls()),
        _ => None,
    });
    assert_eq!(ttls, Some(vec![(0, TTL), (0, TTL * 2 / 3)]));

    let mut writer = StoreState::new("127.0.0.1:2@7".into());
    let write = Write::clone(&writer.put(NOW, "session", value(json!("on")), None).0);
    let (mut message, mut other) = (StoreSync::Write(Arc::new(write)), TestReplica::new());
    assert!(message.set_ttls(ttls.unwrap()) && other.hear(message));
    let value = &other.replica.store().get("session")[0].value;
    assert_eq!((value.ttl(), value.deadline()), (Some(TTL), Some(NOW + TTL * 2 / 3)));
}

#[test]
fn a_sibling_keeps_its_deadline_when_another_one_expires() {
    let mut stage = TestReplica::new();
    for ttl in [TTL, TTL * 2] {
        let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
        let request = Request::put("session", value(json!(ttl.as_secs())).with_ttl(ttl));
        stage.replica.on_request(
            turn,
            one_copy(1, request, Some(Seen::default())),
            &TestReplica::paths(),
        );
    }
    stage.pass(TTL);
    assert_eq!(stage.replica.store().get("session").len(), 1);
    stage.persisted();
    stage.pass(TTL);
    assert!(!stage.has("session"));
}

/// Writes a batch of new keys that expire after a second.
fn write_batch(stage: &mut TestReplica, batch: usize) {
    let value = Some(value(json!(1)).with_ttl(Duration::from_secs(1)));
    let edits =
        (0..1_000).map(|key| Edit { key: format!("{batch}/{key}").into(), value: value.clone() });
    let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
    stage.replica.on_request(
        turn,
        one_copy(1, Request::All(edits.collect()), None),
        &TestReplica::paths(),
    );
}

#[test]
#[ignore = "deep suite"]
fn writers_cannot_outrun_the_deletes() {
    let mut stage = TestReplica::new();
    // In each turn of 200 ms, two clients write four times as many values as one step deletes.
    for turn in 0..15 {
        (0..2).for_each(|client| write_batch(&mut stage, 2 * turn + client));
        stage.pass(Duration::from_millis(200));
        stage.persisted();
        stage.effects.clear();
        let lag = stage.replica.expiry_lag(stage.now);
        assert!(lag <= Duration::from_millis(400), "{lag:?} in turn {turn}");
    }
}

#[test]
fn a_read_shows_no_expired_value_while_earlier_ones_wait_for_their_deletes() {
    let mut stage = TestReplica::new();
    write_batch(&mut stage, 0);
    stage.put("token", value(json!("on")).with_ttl(Duration::from_secs(2)));
    stage.pass(Duration::from_secs(2));
    assert!(stage.has("token"), "one step deletes only half of the batch");
    let turn = &mut PeerTurn { now: stage.now, ahead: 0, effects: &mut stage.effects };
    stage.replica.on_request(
        turn,
        one_copy(2, Request::Get("token".into()), None),
        &TestReplica::paths(),
    );
    stage.persisted();
    assert!(matches!(stage.last_reply(), Some(Err(StoreError::NotFound(_)))));
}
