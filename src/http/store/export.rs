//! `GET /kvs/export`: the whole store, or the keys with a prefix, as JSON lines.
//!
//! A line has a key and its value, such as `{"key": "colour", "value": "blue"}`. If clients have
//! written several values concurrently, `siblings` has all of them. `ttl` is the time that the
//! value has left, and `expires` its deadline by the wall clock. With siblings, both are lists.
//! Large siblings get a line each, and `add` marks all but the first. Lines are streamed, so the
//! size of the store does not matter.
//!
//! A *framed* export begins and ends with a line without a key. So a cut file can be told from a
//! whole one. It has to be requested, because readers of plain exports expect a key in each line.
//! The first line also has the prefix, if there is one, so that an import prunes no other keys.

use std::time::{Duration, SystemTime};

use axum::http::HeaderName;
use serde_json::{Value, json};

use super::dump::in_pieces;
use super::store_routes::StoreRoutes;
use crate::http::answer::text::Text;
use crate::http::answer::{ApiError, LINES_IN_UTF8, Served};
use crate::http::code::Code;
use crate::http::guards::request_body::MAX_BODY;
use crate::http::json::{self, TTL};
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::store::{Entry, Listing};
use crate::proto::kv::write::Version;
use crate::proto::peer::PeerMachine;

/// The name of the export. It may also be that of a key. Then only a client that prefers lines gets
/// the backup.
pub(crate) const EXPORT: &str = "export";
/// The field of the first line of a framed export. Like `END`, it has the number of keys.
pub(crate) const BEGIN: &str = "begin";
/// The field of its last line.
pub(crate) const END: &str = "end";
/// The field with the deadline of a value.
pub(crate) const EXPIRES: &str = "expires";
/// Maximum number of siblings in a line. More get a line each.
pub(crate) const MAX_SIBLINGS: usize = 1_024;
/// The header with the number of keys.
const KEYS: HeaderName = HeaderName::from_static("export-keys");

/// Streams the keys with this prefix and their values as JSON lines, as they are at one moment. The
/// replica first waits for the writes in `seen`. A framed export has a first and a last line with
/// the number of keys, so that a cut file can be recognised.
pub(crate) async fn export(
    routes: &StoreRoutes,
    seen: Option<Seen>,
    prefix: &str,
    is_framed: bool,
) -> Served {
    let peer = &routes.peer;
    peer.store().settle(seen).await?;

    // The export of a new replica would look like a whole backup, and lack the keys of the others.
    if let Some(reason) = peer.look(PeerMachine::export_refusal).await? {
        let error = "This replica has not heard from the others yet; try again later";
        return Err(ApiError::new(Code::ReplicaJoining, error).with("reason", reason));
    }

    let open = routes.views.open(peer, None).await?;
    let now = open.taken;
    let keys = open.view.count_keys(prefix);
    let listing = Listing { prefix: prefix.to_owned(), values: true, ..Listing::default() };
    let entries = open.view.entries(&listing);
    let key_lines = entries.map(move |entry| lines_of(entry, now));

    // Clients look for the closing line in the last 64 bytes, so it has no room for the prefix.
    let mut begin = json!({ "keys": keys });
    let mut end = begin.clone();
    if !prefix.is_empty() {
        begin["prefix"] = prefix.into();
        end["partial"] = true.into();
    }
    let first = is_framed.then(|| frame_line(BEGIN, &begin));
    let last = is_framed.then(|| frame_line(END, &end));
    let lines = first.into_iter().chain(key_lines).chain(last);
    let mut response = in_pieces(LINES_IN_UTF8, lines, open);
    response.headers_mut().insert(KEYS, keys.into());
    Ok(response)
}

/// The first or last line of a framed export.
fn frame_line(name: &str, content: &Value) -> Text {
    Text::from(format!("{}\n", json!({ name: content })))
}

/// The lines of a key that was read at `now`. That is one line, unless an import would refuse it
/// for its length or its number of siblings.
fn lines_of((key, versions): Entry, now: SystemTime) -> Text {
    let value_bytes: usize = versions.iter().map(|version| version.value.text().len()).sum();
    if value_bytes <= MAX_BODY && versions.len() <= MAX_SIBLINGS {
        let line = line_of(&key, &versions, false, now);
        if line.len() <= MAX_BODY {
            return line;
        }
    }

    // Each version gets a line, the oldest first. At an import the first line replaces the key's
    // values, and the others add siblings.
    let mut lines = Text::default();
    for (index, version) in versions.chunks(1).rev().enumerate() {
        lines.append(line_of(&key, version, index > 0, now));
    }
    lines
}

/// One line of JSON for these versions of a key, which were read at `now`. With `adds`, an import
/// keeps the key's present values beside them.
fn line_of(key: &str, versions: &[Version], adds: bool, now: SystemTime) -> Text {
    let add = if adds { "\"add\":true," } else { "" };
    let expires = times_field(EXPIRES, versions, &|left| {
        humantime::format_rfc3339_millis(now + left).to_string().into()
    });
    let ttl = times_field(TTL, versions, &json::format_ttl);

    let mut line = Text::from(format!("{{{add}{expires}\"key\":"));
    line.json(key).push(",");
    if versions.len() > 1 {
        line.push("\"siblings\":").values(versions).push(",");
    }
    if let Some(first) = versions.first() {
        line.push(&ttl).push("\"value\":").value(&first.value);
    }
    line.push("}\n");
    line
}

/// The field `name` with the time that each version has left, and a comma. Several versions get a
/// list, with null for each that does not expire. Empty if none expires.
fn times_field(name: &str, versions: &[Version], format: &dyn Fn(Duration) -> Value) -> String {
    let times: Vec<_> =
        versions.iter().map(|version| version.value.time_left().map(format)).collect();
    if times.iter().all(Option::is_none) {
        return String::new();
    }

    match &times[..] {
        [time] => format!("\"{name}\":{},", json!(time)),
        _ => format!("\"{name}\":{},", json!(times)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::address::Addr;
    use crate::proto::base::protocol_version::HIGHEST;
    use crate::proto::base::time::Time;
    use crate::proto::base::version_vector::VersionVector;
    use crate::proto::machine::config::{Membership, PeerConfig};
    use crate::proto::machine::interface::{Effect, Input, StateMachine};
    use crate::proto::machine::network::Network;
    use crate::proto::message::custody::{Custody, PeerState, ReplicaState};
    use crate::proto::message::lineage::Founding;
    use crate::proto::message::{Envelope, Members, Purpose, Role, Welcome};

    #[test]
    fn a_new_replica_waits_for_the_context_of_its_neighbour_and_not_just_for_the_link() {
        let [me, from]: [Addr; 2] = [1, 2].map(|port| ([127, 0, 0, 1], port).into());
        let config = PeerConfig::new(me, Network::without_seeds("test"));
        let mut peer = PeerMachine::new(config.membership(Membership::Open(vec![from])), 1);
        let (now, mut effects) = (Time::from_millis(1_800_000_000_000), Vec::new());
        peer.handle(now, Input::Start, &mut effects);
        let conn = effects.iter().find_map(|effect| match effect {
            Effect::Open { conn, hello, .. } if hello.purpose == Purpose::Link => Some(*conn),
            _ => None,
        });
        let (conn, role) = (conn.unwrap(), Role::Peer);
        let welcome =
            Welcome { role, from, incarnation: 7, leaving: false, clock: 0, identity: None };
        peer.handle(now, Input::Opened { conn, welcome, version: HIGHEST }, &mut effects);
        assert!(peer.neighbours() == [from] && peer.export_refusal().is_some());
        let replica = ReplicaState::Synced(VersionVector::new());
        let message = Custody::State(PeerState { is_stopping: false, replica }).into();
        peer.handle(now, Input::Received { conn, message }, &mut effects);

        // A synced neighbour names its network with its list of members.
        let list =
            Members::Peers { records: Vec::new(), context: VersionVector::new(), caught_up: true };
        let message = Envelope::members(list, vec![Founding { at: 1, by: from }]);
        peer.handle(now, Input::Received { conn, message }, &mut effects);
        assert_eq!(peer.export_refusal(), None);
    }
}
