//! Parses and validates request bodies. A line that is not a message is reported on stderr. An
//! unsupported message gets a reply with Maelstrom's error code (docs/reference/maelstrom.md).

use std::fmt::Display;

use serde_json::{Map, Value};

use super::delivery::DeliveryHeader;
use super::workload::Workload;

type Body = Map<String, Value>;

/// Maelstrom's code for a request that a node does not serve.
const UNSUPPORTED: u32 = 10;
/// Maelstrom's code for a malformed request.
const MALFORMED: u32 = 12;
/// Maelstrom's code for a failure of the node.
const CRASH: u32 = 13;

/// Maximum number of characters of an invalid line that an error quotes.
const SHOWN: usize = 200;

/// A parsed request.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Call {
    Init {
        name: String,
        all: Vec<String>,
    },
    Topology,
    Echo(Value),
    /// `broadcast`, or `add` to a set.
    AddElement {
        workload: Workload,
        element: Value,
    },
    /// `add` to a counter.
    Count(i64),
    Generate,
    Read,
    /// `gossip_round`.
    Round,
    /// `gossip_sync`, with the elements of another node.
    Sync(Vec<Value>),
    Digest,
    DigestSync {
        digest: String,
        messages: Option<Vec<Value>>,
    },
    Stats,
    /// Frames of another node's machine.
    Frames(Frames),
    /// Bodies to pass on to another node.
    Relay {
        to: String,
        bodies: Vec<Value>,
    },
    /// A batch of bodies from node `from`, sent directly or through a relay.
    Relayed {
        from: String,
        bodies: Vec<Value>,
    },
    /// An answer to a message of this node. It is ignored.
    Answer,
}

/// A body of the type `frames`. It carries the traffic of the machine's connections to one node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Frames {
    pub frames: Vec<Value>,
    pub header: Option<DeliveryHeader>,
    /// Whether the sender requests an acknowledgement even if nothing is lost.
    pub requests_ack: bool,
    /// For each node, in address order, the number of its newest message that the sender received
    /// directly.
    pub held: Vec<u64>,
    /// The sender's clock in milliseconds, and its echo of the receiver's if it has one.
    pub clocks: Vec<u64>,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MaelstromError {
    /// Maelstrom's code for this kind of error.
    pub code: u32,
    pub text: String,
}

impl MaelstromError {
    /// An unsupported request.
    fn unsupported(what: impl Display) -> Self {
        Self { code: UNSUPPORTED, text: format!("this node does not serve {what}") }
    }

    /// A missing or malformed field.
    pub(crate) fn malformed(text: impl Into<String>) -> Self {
        Self { code: MALFORMED, text: text.into() }
    }

    /// A failure of this node.
    pub(crate) fn crash(text: impl Into<String>) -> Self {
        Self { code: CRASH, text: text.into() }
    }
}

/// A message as it arrives in a line.
#[derive(Debug)]
pub(super) struct Envelope {
    pub src: String,
    /// The receiver, if the message names one.
    pub dest: Option<String>,
    pub body: Body,
}

/// Parses a line. Returns an error text for stderr if it is not a message.
pub(super) fn parse_line(line: &str) -> Result<Envelope, String> {
    // An error quotes the line with escapes, so that it stays on one line.
    let shown = || line.trim().escape_debug().take(SHOWN).collect::<String>();

    let value: Value = serde_json::from_str(line)
        .map_err(|error| format!("not JSON, skipped: {error}: {}", shown()))?;
    let Value::Object(mut message) = value else {
        return Err(format!("not a message, skipped: {}", shown()));
    };

    match (message.remove("src"), message.remove("body")) {
        (Some(Value::String(src)), Some(Value::Object(body))) if !src.is_empty() => {
            let dest = message.get("dest").and_then(Value::as_str).map(str::to_owned);
            Ok(Envelope { src, dest, body })
        }
        _ => Err(format!("a message without src or body, skipped: {}", shown())),
    }
}

impl Call {
    /// Parses the body of a message. The error is the reply for its sender. The workload, if it is
    /// known, decides which field an `add` needs.
    pub(crate) fn read(body: &Body, workload: Option<Workload>) -> Result<Self, MaelstromError> {
        let Some(kind) = body.get("type") else {
            return Err(MaelstromError::malformed("type is missing"));
        };
        let Some(kind) = kind.as_str() else {
            return Err(MaelstromError::malformed("type is not a string"));
        };

        // An answer is never answered. Otherwise two nodes might answer each other for ever.
        if body.contains_key("in_reply_to") {
            return Ok(Call::Answer);
        }

        // Of several errors the sender gets one, in this order: an unsupported type, an invalid
        // `msg_id`, any other field.
        let call = Fields { kind, body }.read(workload);
        let is_unsupported = call.as_ref().is_err_and(|error| error.code == UNSUPPORTED);
        let has_invalid_id = body.get("msg_id").is_some_and(|id| !id.is_u64());
        if has_invalid_id && !is_unsupported {
            return Err(MaelstromError::malformed("msg_id is not a whole number from 0 up"));
        }
        call
    }
}

/// Reads the fields of a body whose type is `kind`. Each error names that type and the field.
struct Fields<'a> {
    kind: &'a str,
    body: &'a Body,
}

impl Fields<'_> {
    fn wrong(&self, key: &str, what: &str) -> MaelstromError {
        MaelstromError::malformed(format!("{}: {key} {what}", self.kind))
    }

    fn any(&self, key: &str) -> Result<Value, MaelstromError> {
        self.body.get(key).cloned().ok_or_else(|| self.wrong(key, "is missing"))
    }

    fn list(&self, key: &str) -> Result<Vec<Value>, MaelstromError> {
        match self.any(key)? {
            Value::Array(list) => Ok(list),
            _ => Err(self.wrong(key, "is not a list")),
        }
    }

    fn text(&self, key: &str) -> Result<String, MaelstromError> {
        match self.any(key)? {
            Value::String(text) => Ok(text),
            _ => Err(self.wrong(key, "is not a string")),
        }
    }

    /// Reads an optional list of numbers, up to its first other element.
    fn numbers(&self, key: &str) -> Vec<u64> {
        let list = self.body.get(key).and_then(Value::as_array);
        list.into_iter().flatten().map_while(Value::as_u64).collect()
    }

    fn frames(&self) -> Result<Frames, MaelstromError> {
        Ok(Frames {
            frames: self.list("frames")?,
            header: self.body.get("mark").and_then(DeliveryHeader::read),
            requests_ack: self.body.get("asks").and_then(Value::as_bool).unwrap_or_default(),
            held: self.numbers("held"),
            clocks: self.numbers("clocks"),
        })
    }

    /// Parses the fields that the body's type needs (docs/reference/maelstrom.md lists them).
    /// `frames`, `relay` and `relayed` come from other nodes, and carry the traffic of the peers'
    /// protocol.
    fn read(&self, workload: Option<Workload>) -> Result<Call, MaelstromError> {
        Ok(match self.kind {
            "init" => self.init()?,
            "topology" => match self.any("topology")? {
                Value::Object(_) => Call::Topology,
                _ => return Err(self.wrong("topology", "is not an object")),
            },
            "echo" => Call::Echo(self.any("echo")?),
            "broadcast" => {
                Call::AddElement { workload: Workload::Broadcast, element: self.any("message")? }
            }
            "add" => self.add(workload)?,
            "generate" => Call::Generate,
            // No workload of this node has keys.
            "read" if self.body.contains_key("key") => {
                return Err(MaelstromError::unsupported("reads of a key"));
            }
            "read" => Call::Read,
            "gossip_round" => Call::Round,
            "gossip_sync" => Call::Sync(self.list("messages")?),
            "digest" => Call::Digest,
            "digest_sync" => {
                let messages = match self.body.get("remote_messages") {
                    None | Some(Value::Null) => None,
                    Some(_) => Some(self.list("remote_messages")?),
                };
                Call::DigestSync { digest: self.text("remote_digest")?, messages }
            }
            "stats" => Call::Stats,
            "frames" => Call::Frames(self.frames()?),
            "relay" => Call::Relay { to: self.text("to")?, bodies: self.list("bodies")? },
            "relayed" => Call::Relayed { from: self.text("from")?, bodies: self.list("bodies")? },
            other => return Err(MaelstromError::unsupported(format_args!("{other:?}"))),
        })
    }

    fn init(&self) -> Result<Call, MaelstromError> {
        let name = self.text("node_id")?;
        let all = self.list("node_ids")?.into_iter().map(|name| match name {
            Value::String(name) => Ok(name),
            _ => Err(self.wrong("node_ids", "are not all strings")),
        });
        let all = all.collect::<Result<_, _>>()?;

        if name.is_empty() {
            return Err(self.wrong("node_id", "is empty"));
        }
        Ok(Call::Init { name, all })
    }

    /// Parses an `add`, which has an `element` for a set or a `delta` for a counter.
    fn add(&self, workload: Option<Workload>) -> Result<Call, MaelstromError> {
        let is_for_counter = match workload {
            Some(Workload::GSet) => false,
            Some(Workload::GCounter | Workload::PnCounter) => true,
            // If the workload is unknown, infer it from the fields.
            _ => !self.body.contains_key("element") && self.body.contains_key("delta"),
        };
        if !is_for_counter {
            return Ok(Call::AddElement {
                workload: Workload::GSet,
                element: self.any("element")?,
            });
        }

        let delta = self.any("delta")?.as_i64();
        let delta = delta.ok_or_else(|| self.wrong("delta", "is not a whole number of 64 bits"))?;
        if delta < 0 && workload == Some(Workload::GCounter) {
            return Err(MaelstromError::malformed("add: a g-counter only grows"));
        }
        Ok(Call::Count(delta))
    }
}
