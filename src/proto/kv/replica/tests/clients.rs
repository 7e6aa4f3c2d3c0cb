//! Requests for several keys and with conditions, and the stream of changes.

use super::*;
use crate::proto::kv::condition::{Condition, ETag, Tags};
use crate::proto::machine::commands::ToHost;
use crate::proto::message::Envelope;

/// The number of missed changes, then keys and their values.
type Told = (u64, Vec<(String, Option<serde_json::Value>)>);

impl TestReplica {
    /// Sends a request with the metadata `seen`. Returns the answer once all writes are on disk.
    fn ask(&mut self, request: Request, seen: Option<Seen>) -> Reply {
        let turn = &mut PeerTurn { now: self.now, ahead: 0, effects: &mut self.effects };
        self.replica.on_request(turn, one_copy(1, request, seen), &Self::paths());
        self.persisted();
        self.last_reply().expect("an answer").clone()
    }

    /// The events that followers of the store receive.
    fn told(&self) -> Vec<Told> {
        let shown = |change: &KeyChange| {
            let value = change.versions.first().map(|version| version.value.json());
            (change.key.to_string(), value)
        };
        let told = self.effects.iter().filter_map(|effect| match effect {
            Effect::Reply(ToHost::Changed { changes, missed }) => {
                Some((*missed, changes.iter().map(shown).collect()))
            }
            _ => None,
        });
        told.collect()
    }
}

fn edit(key: &str, json: serde_json::Value) -> Edit {
    Edit { key: key.into(), value: (!json.is_null()).then(|| value(json)) }
}

#[test]
fn several_writes_are_one_batch_for_the_disk_and_travel_together() {
    let mut stage = TestReplica::new();
    stage.put("b", value(json!(1)));
    stage.effects.clear();
    let edits = vec![edit("a", json!(1)), edit("b", json!(2)), edit("c", json!(null))];
    let done = stage.ask(Request::All(edits), None).unwrap();
    let [Edited::Created(first), Edited::Replaced(second), Edited::Absent] = &done.edited[..]
    else {
        panic!("{done:?}")
    };
    assert_eq!(first.count + 1, second.count);
    let persists = stage.effects.iter().filter(|e| matches!(e, Effect::Persist { .. })).count();
    assert_eq!(persists, 1, "a crash leaves all or none");
    let together =
        |m: &Message| matches!(m, Message::StoreSync(StoreSync::Writes(all)) if all.len() == 2);
    assert_eq!(stage.sent(together), 1);
    // A client that sends the metadata of its last answer has seen the results of all writes in it.
    let again = [edit("a", json!(3)), edit("b", json!(null))];
    stage.ask(Request::All(again.to_vec()), Some(done.seen)).unwrap();
    assert_eq!(stage.replica.store().get("a").len(), 1);
    assert!(stage.replica.store().get("b").is_empty());
}

#[test]
fn a_batch_fails_as_a_whole_if_one_write_fails() {
    let mut stage = TestReplica::of(StoreConfig { max_bytes: 2_000, ..StoreConfig::default() });
    stage.put("theirs", value(json!(1)));
    stage.effects.clear();
    let nothing = || Some(Seen::default());
    let good = || edit("a", json!(1));
    let error = |reply: Reply| match reply {
        Err(StoreError::OneOf { key, error }) => (key.to_string(), error.to_string()),
        Err(error) => (String::new(), error.to_string()),
        Ok(done) => panic!("{done:?}"),
    };
    for (edits, key, says) in [
        (vec![good(), edit("theirs", json!(null))], "theirs", "has not seen"),
        (vec![good(), edit(&"k".repeat(1_025), json!(1))], &*"k".repeat(1_025), "too long"),
        (vec![good(), edit("sync", json!(1))], "sync", "reserved"),
        (vec![good(), edit("b", json!(1)), good()], "a", "another key"),
        (vec![good(), edit("b", json!("x".repeat(2_000)))], "", "full"),
        (vec![good(); MAX_EDITS + 1], "", "at most 1000"),
    ] {
        let (of, why) = error(stage.ask(Request::All(edits), nothing()));
        assert!(of == key && why.contains(says), "{of}: {why}");
    }
    assert!(stage.kept().is_empty() && stage.replica.store().get("a").is_empty());
    assert_eq!(stage.replica.store().iter().count(), 1);
}

#[test]
fn a_conditional_write_replaces_only_the_named_versions() {
    let mut stage = TestReplica::new();
    let put = |json, is, is_not| Request::Edit(edit("k", json), Condition { is, is_not });
    let nothing = || Some(Seen::default());
    let only_new = || put(json!("new"), None, Some(Tags::Any));
    assert!(stage.ask(only_new(), nothing()).is_ok());
    let Err(StoreError::Changed { versions, seen }) = stage.ask(only_new(), nothing()) else {
        panic!("the key is there")
    };
    let tag = ETag::of(&versions);
    assert!(seen.contains(&versions[0].dot), "it was shown them");
    // A client that has the ETag has seen the key's values, so its write replaces them.
    let swap = |json, tag| put(json, Some(Tags::Of(vec![tag])), None);
    assert!(stage.ask(swap(json!("next"), tag), nothing()).is_ok());
    assert_eq!(stage.replica.store().get("k").len(), 1, "nothing stands beside it");
    let late = stage.ask(swap(json!("late"), tag), nothing());
    assert!(matches!(late, Err(StoreError::Changed { .. })), "{late:?}");
    assert_eq!(stage.replica.store().get("k")[0].value, value(json!("next")));
    // If the condition only requires that there is any value, the client does not count as having
    // seen the values.
    assert!(stage.ask(put(json!("beside"), Some(Tags::Any), None), nothing()).is_ok());
    let both = ETag::of(stage.replica.store().get("k"));
    assert_eq!(stage.replica.store().get("k").len(), 2);
    assert!(stage.ask(swap(json!(null), both), nothing()).is_ok());
    assert!(stage.replica.store().get("k").is_empty());
    let gone = stage.ask(swap(json!(null), both), nothing());
    let Err(StoreError::Changed { versions, .. }) = gone else { panic!("{gone:?}") };
    assert!(versions.is_empty());
}

#[test]
fn changes_are_reported_once_durable_and_only_while_watched() {
    let mut stage = TestReplica::new();
    stage.put("before", value(json!(0)));
    assert!(stage.told().is_empty());
    stage.replica.watch(None);
    let turn = &mut PeerTurn { now: NOW, ahead: 0, effects: &mut stage.effects };
    stage.replica.on_request(
        turn,
        one_copy(1, Request::put("mine", value(json!(1))), None),
        &TestReplica::paths(),
    );
    assert!(stage.told().is_empty(), "a crash could still undo it");
    stage.persisted();
    let theirs = writes(1).remove(0);
    assert!(stage.hear(StoreSync::Write(theirs)));
    stage.persisted();
    stage.ask(Request::delete("mine"), None).unwrap();
    let one = |key: &str, value| (0, vec![(key.to_owned(), value)]);
    let told = [one("mine", Some(json!(1))), one("k0", Some(json!(0))), one("mine", None)];
    assert_eq!(stage.told(), told);
}

#[test]
fn a_large_change_reports_only_the_number_of_its_keys() {
    let mut stage = TestReplica::new();
    stage.replica.store.rename("127.0.0.1:9@7".into());
    stage.replica.watch(None);
    let mut theirs = TestReplica::new();
    (0..2_000).for_each(|n| theirs.put(&format!("k{n:04}"), value(json!(n))));
    stage.is_offered();
    while stage.told().is_empty() {
        let ask = stage.effects.drain(..).rev().find_map(|effect| match effect {
            Effect::Send { message: Envelope::Base(Message::StoreSync(ask)), .. } => Some(ask),
            _ => None,
        });
        theirs.effects.clear();
        theirs.hear(ask.expect("it asks for the next part"));
        for effect in theirs.effects.drain(..) {
            if let Effect::Send { message, .. } = effect {
                assert!(stage.hear(message));
            }
        }
        stage.persisted();
        while stage.replica.merging.is_some() {
            stage.pass(STEP_PAUSE);
            stage.persisted();
        }
    }
    let told = stage.told();
    let [(missed, changes)] = &told[..] else { panic!("{} times", told.len()) };
    assert_eq!((*missed, changes.len()), (2_000, 0));
}
