//! This peer's connections to the seeds. One is opened when there is something to send.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::{Backoff, Time, track_since};
use crate::proto::machine::event::Severity;
use crate::proto::machine::{Conn, OpenError, Remote};
use crate::proto::message::{Envelope, Message, Purpose, Refused};
use crate::proto::peer::connections::{Dial, Session};
use crate::proto::peer::context::Context;

/// Silence after an urgent message at which a seed is pinged.
const PING_AFTER: Duration = Duration::from_millis(500);
/// Silence after that ping at which the connection is replaced. After a cut, TCP would repeat the
/// lost bytes only seconds later.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of messages that wait for one dial, which may take minutes. Further ones are
/// lost, as all are if the dial fails, and their senders repeat them.
const MAX_QUEUED: usize = 16_384;
/// Time without a quorum of seeds after which a peer warns, and requests the lists of other
/// members. A seed restarts in less.
pub(super) const WITHOUT_QUORUM: Duration = Duration::from_secs(5);
/// First and greatest pause before a further dial to a seed whose machine has accepted the first
/// one, and stays silent.
const SPARE_DIALS: Backoff =
    Backoff { first: Duration::from_secs(10), longest: Duration::from_secs(20) };

/// What a seed has refused this peer, and why.
#[derive(Clone, Debug)]
enum Refusal {
    Connection(Refused),
    Registration(String),
}

/// The state that this peer keeps for each seed.
#[derive(Clone, Debug, Default)]
struct KnownSeed {
    /// The dial that is under way.
    dialling: Option<Conn>,
    /// A further dial beside `dialling`, because that one is overdue.
    spare: Option<Conn>,
    /// Number of spare dials since `dialling` began.
    spares: u32,
    /// Time of the last dial of either kind.
    dialled: Time,
    /// The last dial that has replaced another one.
    replacement: Option<Conn>,
    conn: Option<Conn>,
    /// Messages that wait for the connection.
    queue: Vec<Envelope>,
    /// When the seed's last message about members arrived.
    heard: Time,
    /// The message to which the seed owes an answer. Any message of the seed counts as one.
    unanswered: Option<Unanswered>,
    /// The seed's reason for refusing this peer.
    refusal: Option<Refusal>,
}

/// A message after which a seed has sent nothing, with the time at which it was sent.
#[derive(Clone, Copy, Debug)]
enum Unanswered {
    /// The first urgent message since the seed's last message.
    Urgent(Time),
    /// The ping that has followed it.
    Ping(Time),
}

impl KnownSeed {
    fn dial(&mut self, cx: &mut Context, seed: Addr) {
        self.dialling = Some(cx.dial(seed, Purpose::Membership, Dial::Seed(seed)));
        self.spares = 0;
        self.dialled = cx.now();
    }

    /// Begins a spare dial beside the one that is under way, and abandons the previous spare dial.
    fn dial_spare(&mut self, cx: &mut Context, seed: Addr) {
        self.spares += 1;
        self.dialled = cx.now();

        let spare = cx.dial(seed, Purpose::Membership, Dial::Seed(seed));
        if let Some(earlier) = self.spare.replace(spare) {
            abandon_dial(cx, earlier);
        }
    }
}

/// The connections and dials to the seeds, and the messages that wait for them.
#[derive(Debug, Default)]
pub(crate) struct SeedConnections {
    seeds: BTreeMap<Addr, KnownSeed>,
    /// Time since which no quorum of the present seeds is connected.
    without_quorum_since: Option<Time>,
}

impl SeedConnections {
    /// Number of connected seeds.
    pub(crate) fn connected(&self) -> usize {
        self.all_connected().count()
    }

    pub(crate) fn is_connected(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(|seed| seed.conn.is_some())
    }

    pub(super) fn is_dialling(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(|seed| seed.dialling.is_some())
    }

    /// The first connected seed, by address.
    pub(super) fn first_connected(&self) -> Option<Addr> {
        self.all_connected().next().copied()
    }

    /// The connected seeds.
    pub(super) fn all_connected(&self) -> impl Iterator<Item = &Addr> {
        self.seeds.iter().filter(|(_, seed)| seed.conn.is_some()).map(|(addr, _)| addr)
    }

    /// Time for which no quorum of the present seeds has been connected.
    pub(super) fn without_quorum_for(&self, now: Time) -> Duration {
        self.without_quorum_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// A seed's reason for refusing this peer.
    pub(super) fn refusal_of(&self, seed: &Addr) -> Option<String> {
        Some(match self.seeds.get(seed)?.refusal.as_ref()? {
            Refusal::Connection(reason) => reason.words().to_owned(),
            Refusal::Registration(reason) => reason.clone(),
        })
    }

    /// Whether a seed takes this peer's connection, and has denied its registration.
    pub(super) fn has_denied(&self, seed: &Addr) -> bool {
        self.seeds
            .get(seed)
            .is_some_and(|known| matches!(known.refusal, Some(Refusal::Registration(_))))
    }

    /// The open connection with a seed.
    pub(crate) fn conn_of(&self, seed: &Addr) -> Option<Conn> {
        self.seeds.get(seed)?.conn
    }

    /// Whether the last dial has found another identity at the address of a seed.
    pub(super) fn has_wrong_identity(&self, seed: &Addr) -> bool {
        let refusal = self.seeds.get(seed).and_then(|known| known.refusal.as_ref());
        matches!(refusal, Some(Refusal::Connection(Refused::WrongIdentity)))
    }

    /// Records why a seed has denied this peer's registration. None after a grant.
    pub(super) fn set_refusal(&mut self, seed: &Addr, refusal: Option<String>) {
        self.change(seed, |known| known.refusal = refusal.map(Refusal::Registration));
    }

    /// When the last message of a seed about members arrived.
    pub(super) fn heard(&self, seed: &Addr) -> Time {
        self.seeds.get(seed).map_or(Time::default(), |known| known.heard)
    }

    pub(super) fn mark_heard(&mut self, now: Time, seed: &Addr) {
        self.change(seed, |known| known.heard = now);
    }

    /// Notes that any message of a seed has arrived.
    pub(crate) fn mark_answering(&mut self, seed: &Addr) {
        self.change(seed, |known| known.unanswered = None);
    }

    fn change(&mut self, seed: &Addr, change: impl FnOnce(&mut KnownSeed)) {
        if let Some(known) = self.seeds.get_mut(seed) {
            change(known);
        }
    }

    /// Sends a message to a seed. Opens a connection first if there is none.
    pub(crate) fn send(&mut self, cx: &mut Context, seed: Addr, message: impl Into<Envelope>) {
        let known = self.seeds.entry(seed).or_default();
        if let Some(conn) = known.conn {
            cx.turn().send(conn, message);
            return;
        }

        if known.queue.len() < MAX_QUEUED {
            known.queue.push(message.into());
        }
        if known.dialling.is_none() {
            known.dial(cx, seed);
        }
    }

    /// Replaces a dial that is under way, because the seed has a new address. The old dial may stay
    /// silent up to the time limit. The replacement runs to its end, or a seed could prevent each
    /// connection by reporting ever new addresses.
    pub(super) fn dial_anew(&mut self, cx: &mut Context, seed: Addr) {
        let Some(known) = self.seeds.get_mut(&seed) else { return };
        if let Some(conn) = known.dialling
            && known.replacement != Some(conn)
        {
            abandon_dial(cx, conn);
            known.dial(cx, seed);
            known.replacement = known.dialling;
        }
    }

    /// Dials the seeds once more whose dials are long overdue. The first dial keeps its place in
    /// the queue of a busy seed, but another program may have accepted it before the seed started.
    pub(crate) fn dial_overdue(&mut self, cx: &mut Context) {
        // If several seeds are all silent they are busy, and further dials of a whole fleet would
        // only add to their work.
        let are_all_dialled = self.seeds.values().all(|known| known.dialling.is_some());
        if self.seeds.len() > 1 && are_all_dialled {
            return;
        }

        for (seed, known) in self.seeds.iter_mut().filter(|(_, known)| known.dialling.is_some()) {
            if cx.now() >= known.dialled + SPARE_DIALS.after(known.spares) {
                known.dial_spare(cx, *seed);
            }
        }
    }

    /// Handles the end of a seed's first dial or of its spare dial, and abandons the other one.
    /// Returns false if only the spare dial has failed. The first dial then goes on.
    pub(super) fn end_dials(&mut self, cx: &mut Context, seed: Remote, has_failed: bool) -> bool {
        let Some(known) = self.seeds.get_mut(&seed.addr) else { return true };
        let spare = known.spare.take();
        let has_spare_ended = spare == Some(seed.conn);
        if has_spare_ended && has_failed {
            return false;
        }

        let other = if has_spare_ended { known.dialling } else { spare };
        if let Some(conn) = other {
            abandon_dial(cx, conn);
        }
        true
    }

    /// Checks the connection with a seed, before an urgent message is sent over it. Returns true if
    /// the caller should replace the connection.
    ///
    /// Urgent messages are repeated until they are answered, so repeated calls take these steps:
    /// note the time of the first message, ping the seed if it stays silent, and give up if the
    /// ping has no answer either.
    pub(super) fn is_silent(&mut self, cx: &mut Context, seed: Addr) -> bool {
        let now = cx.now();
        let known = self.seeds.entry(seed).or_default();
        let Some(conn) = known.conn else {
            known.unanswered = None;
            return false;
        };

        // A far seed gets more time for each step.
        let allowance = cx.limits.allowance(&seed);
        match known.unanswered {
            None => {
                known.unanswered = Some(Unanswered::Urgent(now));
                false
            }
            Some(Unanswered::Urgent(sent)) => {
                // A seed that is not ready answers nothing but a ping.
                if now.since(sent) >= PING_AFTER + allowance {
                    known.unanswered = Some(Unanswered::Ping(now));
                    ping(cx, conn);
                }
                false
            }
            Some(Unanswered::Ping(sent)) => now.since(sent) >= PING_TIMEOUT + allowance,
        }
    }

    /// Closes the connection with a seed that is assumed to hang. Returns false if there was none.
    pub(super) fn hang_up(&mut self, cx: &mut Context, seed: Addr) -> bool {
        self.mark_answering(&seed);
        let Some(conn) = self.seeds.get_mut(&seed).and_then(|known| known.conn.take()) else {
            return false;
        };

        cx.connections.remove(conn);
        cx.turn().close(conn);
        self.update_quorum(cx);
        true
    }

    /// Takes a new connection with a seed into use, and sends the messages that have waited for it.
    pub(super) fn opened(&mut self, cx: &mut Context, Remote { conn, addr: seed }: Remote) {
        cx.connections.insert(conn, Session::Seed(seed));

        // A slow handshake may have waited in the seed's queue, and must not count as distance. A
        // ping measures the round trip again.
        if cx.limits.was_slow(&seed) {
            ping(cx, conn);
        }

        if let Some(known) = self.seeds.get_mut(&seed) {
            known.dialling = None;
            known.conn = Some(conn);
            known.refusal = None;
            known.unanswered = None;
            for message in std::mem::take(&mut known.queue) {
                cx.turn().send(conn, message);
            }
        }

        self.update_quorum(cx);
    }

    /// Handles a failed dial. Drops the messages that have waited for it, and keeps the reason if
    /// the seed has refused.
    pub(super) fn not_opened(&mut self, cx: &mut Context, seed: Addr, error: &OpenError) {
        log_unreachable(cx, seed, error);
        self.change(&seed, |known| {
            known.dialling = None;
            known.queue.clear();
            known.refusal = match error {
                OpenError::Refused(refusal) => Some(Refusal::Connection(refusal.reason)),
                _ => None,
            };
        });
    }

    /// Handles the loss of a connection. Returns false if it had been replaced.
    pub(super) fn lost(&mut self, cx: &mut Context, Remote { conn, addr: seed }: Remote) -> bool {
        let Some(known) = self.seeds.get_mut(&seed) else { return false };
        if known.conn != Some(conn) {
            return false;
        }

        known.conn = None;
        self.update_quorum(cx);
        true
    }

    /// Closes the connections to seeds that are no longer in force.
    pub(super) fn drop_replaced(&mut self, cx: &mut Context) {
        self.seeds.retain(|seed, known| {
            if cx.config.network.seeds().contains(seed) {
                return true;
            }
            for conn in known.conn.into_iter().chain(known.dialling).chain(known.spare) {
                cx.connections.remove(conn);
                cx.turn().close(conn);
            }
            false
        });

        self.update_quorum(cx);
    }

    /// Notes whether a quorum is connected.
    fn update_quorum(&mut self, cx: &mut Context) {
        let has_quorum = self.connected() >= cx.quorum();
        cx.own.update_seed_quorum(cx.now(), has_quorum);
        track_since(&mut self.without_quorum_since, !has_quorum, cx.now());
    }

    /// Logs a warning once a minute while this peer reaches no quorum of seeds.
    pub(super) fn check_quorum(&self, cx: &mut Context) {
        if self.without_quorum_for(cx.now()) < WITHOUT_QUORUM {
            return;
        }

        let mut missing = cx.config.network.seeds().to_vec();
        missing.retain(|seed| !self.is_connected(seed));
        let keys = vec![
            ("reached", self.connected().to_string()),
            ("quorum", cx.quorum().to_string()),
            ("missing", Addr::join(&missing)),
            ("advice", advice::NO_QUORUM.words(cx.config.reader).to_owned()),
        ];
        cx.warn_once("no quorum of seeds", keys);
    }
}

fn ping(cx: &mut Context, conn: Conn) {
    let ping = Message::Ping(cx.wall().micros());
    cx.turn().send(conn, ping);
}

fn abandon_dial(cx: &mut Context, conn: Conn) {
    cx.connections.end_dial(conn);
    cx.turn().close(conn);
}

fn log_unreachable(cx: &mut Context, seed: Addr, error: &OpenError) {
    // A seed that is down or busy is normal. A refusal or an unknown name needs an operator.
    let (severity, what) = match error {
        OpenError::Refused(_) => (Severity::Warn, "seed refused the link"),
        OpenError::Unresolved => (Severity::Warn, "seed not reached"),
        _ => (Severity::Debug, "seed not reached"),
    };
    cx.log_reason(severity, what, "seed", seed, error.to_string());
}
