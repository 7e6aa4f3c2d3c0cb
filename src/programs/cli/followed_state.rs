//! The state that `on members`, `on key` or `on prefix` follows, as its stream has shown it.
//!
//! Behind a balancer a read may reach another peer than the stream does. That peer may lag, and the
//! stream would not show when it catches up. So the members and the values of a prefix come from the
//! stream itself, and a read of the key carries the stream's metadata.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;
use tokio::sync::watch;

use super::exit_reason::ExitReason;
use super::followed_prefix::PrefixValues;
use crate::client::{Client, ClientError, encoded};
use crate::programs::config::attach_args::Filter;
use crate::programs::console::about_conflicts;
use crate::programs::console::feed::{Feed, FeedEvent, text_of};
use crate::programs::console::fleet::parameters_of;
use crate::proto::base::address::Addr;

/// The state that a handler follows.
pub(super) enum Subject<'a> {
    Members(&'a Filter),
    Key(&'a str),
    Prefix(&'a str),
}

/// What the stream has shown so far.
#[derive(Default)]
pub(super) struct Streamed {
    /// The last change of a member, or the last event that concerns the key.
    pub last: Value,
    members: BTreeMap<Addr, Value>,
    values: PrefixValues,
}

/// The state as a command gets it.
#[derive(PartialEq)]
pub(super) struct State {
    /// The part that is compared with the last run's: only its change calls for a run. None if
    /// there is no such key.
    pub compared_part: Option<String>,
    /// The text that the command gets on stdin.
    pub input: String,
    /// The line for stderr, if a key has several values.
    pub conflict: Option<String>,
}

impl Streamed {
    /// Applies an event of the stream of members. It has either the whole list, or one member.
    fn apply(&mut self, filter: &Filter, mut event: Value) {
        if let Some(Value::Array(list)) = event.get_mut("members").map(Value::take) {
            self.members.clear();
            for member in list {
                self.set(filter, member);
            }
        } else {
            self.set(filter, event.clone());
        }
        self.last = event;
    }

    /// Updates the local member list with one member from the stream of events. The list has to
    /// equal the answer of `GET /members` with this `filter`.
    fn set(&mut self, filter: &Filter, mut member: Value) {
        let Ok(address) = text_of(&member, "address").parse::<SocketAddr>() else { return };

        // A member without a status has no record. Former members are listed only without a filter.
        let is_listed = match text_of(&member, "status") {
            "" => false,
            "left" | "dead" => filter.tags.is_empty(),
            _ => filter.tags.iter().flatten().all(|(name, value)| member["tags"][name] == *value),
        };
        if !is_listed {
            self.members.remove(&address.into());
            return;
        }

        // The kind of the change belongs to the event, and not to the member.
        if let Some(fields) = member.as_object_mut() {
            fields.remove("change");
        }
        self.members.insert(address.into(), member);
    }
}

impl Subject<'_> {
    /// Follows the peer's events about this subject. Each relevant event updates `streamed`, which
    /// wakes the loop that runs the user's command. Returns only with an error that a retry cannot mend.
    pub(crate) async fn follow(
        &self,
        client: Client,
        streamed: watch::Sender<Streamed>,
    ) -> Result<(), ExitReason> {
        let mut feed = self.feed(client);
        loop {
            let FeedEvent { kind, data: event } = feed.next().await?;

            // The kind `missed` reports a gap in the stream.
            match (self, kind.as_str()) {
                // After a gap the peer sends the whole list of members, so nothing is lost.
                (Self::Members(_), "missed") => {}
                (Self::Members(filter), _) => {
                    streamed.send_modify(|state| state.apply(filter, event))
                }
                // A read of the key uses the causal metadata of the last event, which has to cover
                // the missed changes. Only the event `synced` of a new stream has such metadata.
                (Self::Key(_), "missed") => feed.begin_anew(),
                // An ordinary event has no kind. The stream selects by prefix, so it also has
                // longer keys.
                (Self::Key(key), "") if event["key"] != **key => {}
                (Self::Key(_), _) => streamed.send_modify(|state| state.last = event),
                (Self::Prefix(_), _) => {
                    if kind == "missed" {
                        feed.begin_anew();
                    }
                    let event = FeedEvent { kind, data: event };
                    streamed.send_if_modified(|state| state.values.take(event));
                }
            }
        }
    }

    /// The stream of the changes of this subject.
    fn feed(&self, client: Client) -> Feed {
        match self {
            Self::Members(filter) => {
                let path = format!("/members?watch=true{}", parameters_of(filter));
                Feed::new(client, path, "following the members".to_owned())
            }
            Self::Key(key) => {
                let path = format!("/kvs?watch=true&initial=true&prefix={}", encoded(key));
                Feed::new(client, path, format!("following the key {key}"))
            }
            Self::Prefix(prefix) => {
                let query = format!("initial=true&changed=true&prefix={}", encoded(prefix));
                let path = format!("/kvs?watch=true&{query}");
                Feed::new(client, path, format!("following the prefix {prefix}"))
            }
        }
    }

    /// Reads the present state, as the input for a handler's command.
    ///
    /// Behind a load balancer the read may reach a peer that lags behind the one whose events are
    /// in `streamed`. The result is never older than those events.
    pub(crate) async fn read(
        &self,
        client: &mut Client,
        streamed: &watch::Receiver<Streamed>,
    ) -> Result<State, ClientError> {
        match self {
            Self::Members(filter) => {
                // Only the neighbours and their round trips are taken from this answer.
                let path = format!("/members?watch=false{}", parameters_of(filter));
                let answer = client.ask("GET", &path, &Value::Null).await?;
                let mut list = answer.as_object().cloned().unwrap_or_default();

                // The members come from the events. Only they are compared with the last run, so a
                // new round trip does not run the command again.
                let members: Value = streamed.borrow().members.values().cloned().collect();
                let compared_part = Some(members.to_string());
                list.insert("members".to_owned(), members);
                Ok(State {
                    compared_part,
                    input: format!("{}\n", Value::from(list)),
                    conflict: None,
                })
            }
            Self::Key(key) => {
                // With this metadata a peer answers only once it has the writes that the stream has
                // shown.
                client.learn(&streamed.borrow().last["causal-metadata"]);
                let versions = versions_of(key, client).await;

                // 503 means that the peer lacks writes which the client's metadata demands. Those
                // of an earlier stream or answer may be lost for good, so the client drops its
                // metadata before the caller's retry.
                if versions.as_ref().is_err_and(|error| error.status() == Some(503)) {
                    client.forget();
                }
                Ok(latest(key, &versions?.unwrap_or_default()))
            }
            Self::Prefix(_) => {
                let values = &streamed.borrow().values;
                let input = values.json() + "\n";
                Ok(State {
                    compared_part: (!values.is_empty()).then(|| input.clone()),
                    input,
                    conflict: about_conflicts(values.conflicts()),
                })
            }
        }
    }
}

/// Reads the versions of a key. None only if a peer that is ready has no such key.
async fn versions_of(key: &str, client: &mut Client) -> Result<Option<Value>, ClientError> {
    if let Some(versions) = client.versions(key).await? {
        return Ok(Some(versions));
    }

    // A peer that is not ready may only lack the data of the others.
    client.ask("GET", "/ready", &Value::Null).await?;
    client.versions(key).await
}

/// Builds the input for the command of `on key` from the key's `versions`. Concurrent writes leave
/// several. Like every reader it takes the first, which was written last, and adds a warning.
fn latest(key: &str, versions: &Value) -> State {
    let versions = versions.as_array().map_or(&[][..], Vec::as_slice);
    let Some(first) = versions.first() else {
        return State { compared_part: None, input: String::new(), conflict: None };
    };
    let chosen = &first["value"];

    let has_siblings = versions.len() > 1;
    let conflict = has_siblings.then(|| {
        let short = |value: &Value| format!("{:.60}", value.to_string());
        let all: Vec<String> = versions.iter().map(|version| short(&version["value"])).collect();
        format!(
            "conflict: the key {key} has the concurrent values {}; using the one written last, {}; \
             the next put replaces them all",
            all.join(", "),
            short(chosen)
        )
    });

    // The command gets a string as plain text, and any other value as JSON. It runs again only if
    // `compared_part` differs from that of its last run. For a key, that is the whole input.
    let input = chosen.as_str().map_or_else(|| chosen.to_string(), str::to_owned);
    State { compared_part: Some(input.clone()), input, conflict }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_value_wins_whatever_the_clocks_have_shown() {
        let version = |value: Value, ts| json!({ "value": value, "ts": ts });
        let both = json!([version("v2".into(), "9.000002"), version("v1".into(), "10.000001")]);
        let State { input, conflict, .. } = latest("version", &both);
        assert_eq!(input, "v2");
        assert!(
            conflict.unwrap().contains(r#"values "v2", "v1"; using the one written last, "v2""#)
        );
        let one = latest("config", &json!([version(json!({"a": "b"}), "1.000000")]));
        assert_eq!((one.input, one.conflict), (r#"{"a":"b"}"#.to_owned(), None));
    }
}
