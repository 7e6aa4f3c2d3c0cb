//! A machine and all nodes around it, whose actions are read from the fuzzer's bytes.

use rumormill::Network;
use rumormill::internals::net::codec;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::identity::Identity;
use rumormill::internals::proto::base::protocol_version::HIGHEST;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::interface::{Effect, EffectOf, Input, StateMachine};
use rumormill::internals::proto::machine::{Conn, OpenError};
use rumormill::internals::proto::message::{Purpose, Role, Welcome};

/// The lower six bits of a step's first byte name the connection of a message. This value selects
/// another action instead.
const ENDS: u8 = 0x3f;
const CALLS: u8 = 0x3e;
const FAILS: u8 = 0x3d;
const FILLS: u8 = 0x3c;
const EMPTIES: u8 = 0x3b;

pub fn addr(port: u16) -> Addr {
    ([127, 0, 0, 1], port).into()
}

pub struct Stage<M: StateMachine> {
    pub machine: M,
    pub now: Time,
    /// Open connections, which the input can name.
    pub conns: Vec<Conn>,
    network: Network,
    /// Connections that the machine has opened and that are not answered yet, with their addresses.
    dialled: Vec<(Conn, Addr)>,
    /// The last incoming connection.
    called: Conn,
}

impl<M: StateMachine> Stage<M> {
    pub fn new(machine: M, network: Network) -> Self {
        let now = Time::from_millis(1_700_000_000_000);
        let mut stage =
            Self { machine, now, conns: Vec::new(), network, dialled: Vec::new(), called: 99 };
        stage.give(Input::Start);
        stage
    }

    /// Hands an input to the machine. Its writes are durable at once.
    pub fn give(&mut self, input: Input<M::Command>) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut effects: Vec<EffectOf<M>> = Vec::new();
            self.machine.handle(self.now, input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist { batch, .. } => inputs.push(Input::Persisted { batch }),
                    Effect::Open { conn, to, .. } => self.dialled.push((conn, to)),
                    _ => {}
                }
            }
        }
    }

    /// Answers all connections that the machine has opened.
    pub fn answer_all(&mut self) {
        for (conn, from) in std::mem::take(&mut self.dialled) {
            let seed = self.network.seeds().contains(&from);
            let role = if seed { Role::Seed } else { Role::Peer };
            let welcome =
                Welcome { role, from, incarnation: 1, leaving: false, clock: 0, identity: None };
            self.give(Input::Opened { conn, welcome, version: HIGHEST });
            if self.conns.len() < usize::from(EMPTIES) {
                self.conns.push(conn);
            }
        }
    }

    pub fn call(&mut self, role: Role, from: Addr, purpose: Purpose, identity: Option<Identity>) {
        self.called += 2;
        let hello = self.network.hello(role, from, 1, purpose);
        let hello = rumormill::internals::proto::message::Hello { identity, ..hello };
        self.give(Input::Incoming { conn: self.called, hello, version: HIGHEST });
        self.conns.push(self.called);
    }

    /// Opens a connection to the machine. Four bytes choose the caller and the purpose.
    fn call_as(&mut self, how: &[u8]) {
        let &[role, port, purpose, identity] = how.first_chunk().unwrap_or(&[0; 4]);
        let purpose = match purpose % 7 {
            0 => Purpose::Probe,
            1 => Purpose::Link,
            2 => Purpose::Membership,
            3 => Purpose::Council,
            4 => Purpose::Errand,
            5 => Purpose::Sync,
            _ => Purpose::Ask,
        };
        let role = if role % 4 == 0 { Role::Seed } else { Role::Peer };
        let identity = (identity % 4 != 0).then_some(Identity([identity % 4; 32]));
        self.call(role, addr(u16::from(port % 24)), purpose, identity);
    }

    /// Runs the steps in `data`. Each has a byte for its kind, two for its length, and that many
    /// more.
    pub fn play(&mut self, data: &[u8]) {
        let mut rest = data;
        while let Some((&[which, high, low], behind)) = rest.split_first_chunk() {
            let length = usize::from(u16::from_be_bytes([high, low])).min(behind.len());
            let (frame, next) = behind.split_at(length);
            rest = next;
            self.step(which & 0x3f, frame);
            if which & 0x80 != 0 {
                self.answer_all();
            }
            if which & 0x40 != 0
                && let Some(at) = self.machine.wake_at()
            {
                self.now = self.now.max(at);
                self.give(Input::Tick);
            }
        }
    }

    fn step(&mut self, what: u8, frame: &[u8]) {
        let place = frame.first().map_or(0, |place| usize::from(*place));
        let conn = self.conns.get(place % self.conns.len().max(1)).copied();
        match (what, conn) {
            (ENDS, Some(conn)) => {
                self.conns.retain(|open| *open != conn);
                self.give(Input::Closed { conn });
            }
            (FILLS, Some(conn)) => self.give(Input::Congested { conn }),
            (EMPTIES, Some(conn)) => self.give(Input::Relieved { conn }),
            (CALLS, _) => self.call_as(frame),
            (FAILS, _) => {
                if let Some((conn, _)) = self.dialled.pop() {
                    self.give(Input::OpenFailed { conn, error: OpenError::Unreachable.into() });
                }
            }
            _ => {
                let conn = self.conns.get(usize::from(what) % self.conns.len().max(1)).copied();
                let message = codec::decode_envelope(frame, codec::HIGHEST);
                if let (Some(conn), Ok(message)) = (conn, message) {
                    self.give(Input::Received { conn, message });
                }
            }
        }
    }
}
