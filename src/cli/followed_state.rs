//! The state that `on members` or `on key` follows, as its stream has shown it.
//!
//! Behind a balancer a read may reach another peer than the stream does. That peer may lag, and the
//! stream would not show when it catches up. So the members come from the stream itself, and a read
//! of the key carries the stream's metadata.

use std::net::SocketAddr;

use serde_json::Value;
use tokio::sync::watch;

use super::exit_reason::ExitReason;
use super::feed::{Feed, FeedEvent, text_of};
use crate::client::{Client, ClientError, encoded};
use crate::config::fleet_args::Filter;
use crate::console::fleet::parameters_of;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;

/// The state that a handler follows.
pub(super) enum Subject<'a> {
    Members(&'a Filter),
    Key(&'a str),
}

/// What the stream has shown so far.
#[derive(Default)]
pub(super) struct Streamed {
    /// The last change of a member, or the last event that concerns the key.
    pub last: Value,
    members: SortedMap<Addr, Value>,
}

/// The state as a command gets it.
#[derive(PartialEq)]
pub(super) struct State {
    /// The part whose change calls for a run. None if there is no such key.
    pub essence: Option<String>,
    /// The text that the command gets on stdin.
    pub input: String,
    /// The line for stderr, if the key has several values.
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

    /// Lists a member or removes it, as `GET /members` would.
    fn set(&mut self, filter: &Filter, mut member: Value) {
        let Ok(address) = text_of(&member, "address").parse::<SocketAddr>() else { return };

        // Former members are listed only without a filter.
        let is_listed = match text_of(&member, "status") {
            "" => false,
            "left" | "dead" => filter.tags.is_empty(),
            _ => filter.tags.iter().all(|(name, value)| member["tags"][name] == *value),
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
    /// Reads the peer's stream, and applies to `streamed` each event that may have changed the
    /// state. That wakes the handler. Returns only with an error that waiting will not end.
    pub async fn follow(
        &self,
        client: Client,
        streamed: watch::Sender<Streamed>,
    ) -> Result<(), ExitReason> {
        let mut feed = self.feed(client);
        loop {
            let FeedEvent { kind, data: event } = feed.next().await?;

            // The kind `missed` reports a gap in the stream.
            match (self, kind.as_str()) {
                // The whole list of members follows each gap.
                (Self::Members(_), "missed") => {}
                (Self::Members(filter), _) => {
                    streamed.send_modify(|state| state.apply(filter, event))
                }
                // Only the event `synced` of a new stream has metadata that covers the changes in
                // the gap.
                (Self::Key(_), "missed") => feed.begin_anew(),
                // The stream also has the longer keys that begin with this one.
                (Self::Key(key), "") if event["key"] != **key => {}
                (Self::Key(_), _) => streamed.send_modify(|state| state.last = event),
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
        }
    }

    /// Reads a state that is no older than the stream's. That needs care, because behind a balancer
    /// the read may reach a peer that lags.
    pub async fn read(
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

                // The members come from the stream, and only their change calls for a run.
                let members: Value = streamed.borrow().members.values().cloned().collect();
                let essence = Some(members.to_string());
                list.insert("members".to_owned(), members);
                Ok(State { essence, input: format!("{}\n", Value::from(list)), conflict: None })
            }
            Self::Key(key) => {
                // With this metadata a peer answers only once it has the writes that the stream has
                // shown.
                client.learn(&streamed.borrow().last["causal-metadata"]);
                let versions = versions_of(key, client).await;

                // Writes that an earlier stream or answer has shown may be lost for good. So after
                // a refusal the client stops demanding them.
                if versions.as_ref().is_err_and(|error| error.status() == Some(503)) {
                    client.forget();
                }
                Ok(latest(key, &versions?.unwrap_or_default()))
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

/// The state of a key with these versions. It takes the first version, as every reader does. That
/// is the one that was written last.
fn latest(key: &str, versions: &Value) -> State {
    let versions = versions.as_array().map_or(&[][..], Vec::as_slice);
    let Some(first) = versions.first() else {
        return State { essence: None, input: String::new(), conflict: None };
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

    // The command gets a string as plain text, and any other value as JSON.
    let input = chosen.as_str().map_or_else(|| chosen.to_string(), str::to_owned);
    State { essence: Some(input.clone()), input, conflict }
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
