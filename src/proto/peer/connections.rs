//! The connections of a peer: the purpose of each open one, and those that are being opened.
//!
//! A connection serves one purpose at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::protocol_version::{LOWEST, ProtocolVersion};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::machine::{Conn, RequestId};
use crate::proto::message::{Role, Welcome};

/// Maximum duration of a one-off session, such as a suspect notice or an inspection. A suspect
/// notice is answered only after a probe, which takes most of this time. For direct requests, it
/// counts from the end of their time limits.
pub(super) const MAX_SHORT_SESSION: Duration = Duration::from_secs(30);

/// The purpose of an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Session {
    /// This peer is a client of that seed.
    Seed(Addr),
    /// A link of the overlay.
    Neighbour(Addr),
    /// This peer sent a suspect notice to `to` and waits for the result of its probe.
    NoticeSent { to: Addr, suspect: Addr, since: Time },
    /// Another peer opened the connection to send a suspect notice.
    NoticeReceived { from: Addr, since: Time },
    /// One round of anti-entropy with a member that is not a neighbour.
    Sync { peer: Addr, since: Time, opened_here: bool },
    /// This peer has requested data from `to`.
    QuestionSent { to: Addr, command: RequestId },
    /// Another peer opened the connection to request this peer's data.
    QuestionReceived { from: Addr, since: Time },
    /// This peer has requested the seed lists of the member `to`.
    ListsRequested { to: Addr, since: Time },
    /// This peer's program sends direct requests to that member.
    CallsSent(Addr),
    /// The program at `from` sends direct requests. Their time limits have ended by `since`.
    CallsReceived { from: Addr, since: Time },
}

impl Session {
    /// The address of the other side, if it is known.
    pub(crate) fn peer(self) -> Option<Addr> {
        match self {
            Session::Seed(addr)
            | Session::Neighbour(addr)
            | Session::CallsSent(addr)
            | Session::CallsReceived { from: addr, .. }
            | Session::NoticeSent { to: addr, .. }
            | Session::NoticeReceived { from: addr, .. }
            | Session::Sync { peer: addr, .. }
            | Session::QuestionSent { to: addr, .. }
            | Session::ListsRequested { to: addr, .. }
            | Session::QuestionReceived { from: addr, .. } => Some(addr),
        }
    }

    /// Start time of a session that `MAX_SHORT_SESSION` applies to. These sessions need a timeout,
    /// because nothing else is certain to end them.
    fn since(self) -> Option<Time> {
        match self {
            Session::NoticeSent { since, .. }
            | Session::NoticeReceived { since, .. }
            | Session::QuestionReceived { since, .. }
            | Session::ListsRequested { since, .. }
            | Session::CallsReceived { since, .. }
            | Session::Sync { since, opened_here: false, .. } => Some(since),
            _ => None,
        }
    }
}

/// The purpose of a connection that is being opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dial {
    /// The connection will carry requests to a seed.
    Seed(Addr),
    /// The connection will be a link of the overlay.
    Link(Addr),
    /// The answer shows whether the process runs.
    Probe(Addr),
    /// The connection will carry a suspect notice.
    Notice { to: Addr, suspect: Addr },
    /// The connection will serve one round of anti-entropy.
    Sync(Addr),
    /// The connection will carry a request for the other peer's data.
    Question { to: Addr, command: RequestId },
    /// The connection will carry a request for the other peer's seed lists.
    Lists(Addr),
    /// The connection will carry direct requests.
    Calls(Addr),
    /// A probe of a host name or of an alias, to learn the address of the peer that runs there.
    Name(Addr),
    /// A probe of a lost peer. Only an answer has a consequence.
    Search(Addr),
    /// A probe of a neighbour that wants to know whether its address is reachable.
    Back(Addr),
    /// A probe that a seed has requested over the connection `seed`.
    Inquiry { peer: Addr, seed: Conn },
    /// A probe that only a near member answers in time.
    Near(Addr),
}

impl Dial {
    /// The address to reach.
    pub(crate) fn address(self) -> Addr {
        match self {
            Dial::Seed(to)
            | Dial::Link(to)
            | Dial::Probe(to)
            | Dial::Notice { to, .. }
            | Dial::Sync(to)
            | Dial::Question { to, .. }
            | Dial::Lists(to)
            | Dial::Calls(to)
            | Dial::Search(to)
            | Dial::Back(to)
            | Dial::Near(to)
            | Dial::Inquiry { peer: to, .. }
            | Dial::Name(to) => to,
        }
    }

    /// The role of the process that has to answer.
    pub(crate) fn role(self) -> Role {
        match self {
            Dial::Seed(_) => Role::Seed,
            _ => Role::Peer,
        }
    }

    /// Whether the handshake is all that the dial is for.
    pub(crate) fn is_probe(self) -> bool {
        matches!(
            self,
            Dial::Probe(_)
                | Dial::Name(_)
                | Dial::Search(_)
                | Dial::Back(_)
                | Dial::Inquiry { .. }
                | Dial::Near(_)
        )
    }

    /// Whether the intended process answered. Another one may listen at that address by now.
    pub(crate) fn is_answered_by(self, welcome: &Welcome) -> bool {
        match self {
            // The peer behind a host name answers with an address that is not known yet.
            Dial::Name(_) => welcome.role == self.role(),
            _ => welcome.is_of(self.role(), self.address()),
        }
    }
}

/// The result of the handshake of an open connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handshake {
    pub version: ProtocolVersion,
    /// The identity that the other side has proven, if the connection is encrypted.
    pub identity: Option<Identity>,
}

/// All connections: the open ones and those that are being opened.
#[derive(Debug, Default)]
pub(super) struct Connections {
    open: BTreeMap<Conn, Session>,
    handshakes: BTreeMap<Conn, Handshake>,
    dials: BTreeMap<Conn, Dial>,
    last_number: Conn,
    /// When the oldest one-off session is overdue.
    overdue: Alarm,
    /// Whether a dial of this process has arrived at this process. Until then, a refusal as
    /// `Myself` is that of another process with the same address.
    pub has_reached_itself: bool,
}

impl Connections {
    /// Adds a connection that is being opened. Returns its number, which is even: the host gives
    /// odd ones to incoming connections.
    pub(crate) fn dial(&mut self, dial: Dial) -> Conn {
        self.last_number += 2;
        self.dials.insert(self.last_number, dial);
        self.last_number
    }

    /// Removes an attempt that has ended or was given up. Returns its purpose.
    pub(crate) fn end_dial(&mut self, conn: Conn) -> Option<Dial> {
        self.dials.remove(&conn)
    }

    /// Whether a connection is being opened for exactly this purpose.
    pub(crate) fn is_dialling(&self, dial: Dial) -> bool {
        self.dials.values().any(|other| *other == dial)
    }

    /// Number of connections that are being opened.
    pub(crate) fn dialled(&self) -> usize {
        self.dials.len()
    }

    /// Number of links that are being opened.
    pub(crate) fn dialled_links(&self) -> usize {
        self.dials.values().filter(|dial| matches!(dial, Dial::Link(_))).count()
    }

    pub(crate) fn insert(&mut self, conn: Conn, session: Session) {
        self.open.insert(conn, session);
    }

    /// Adds a session with a single purpose. It is overdue after [`MAX_SHORT_SESSION`].
    pub(crate) fn insert_short(&mut self, now: Time, conn: Conn, session: Session) {
        self.insert(conn, session);
        self.overdue.set_if_unset(now + MAX_SHORT_SESSION);
    }

    /// Notes the result of a handshake, if the connection is open.
    pub(crate) fn set_handshake(&mut self, conn: Conn, handshake: Handshake) {
        if self.open.contains_key(&conn) {
            self.handshakes.insert(conn, handshake);
        }
    }

    /// The identity that the other side has proven.
    pub(crate) fn proven(&self, conn: Conn) -> Option<Identity> {
        self.handshakes.get(&conn)?.identity
    }

    /// The protocol version of a connection. One that has been closed counts as the oldest.
    pub(crate) fn version(&self, conn: Conn) -> ProtocolVersion {
        self.handshakes.get(&conn).map_or(LOWEST, |handshake| handshake.version)
    }

    pub(crate) fn get(&self, conn: Conn) -> Option<Session> {
        self.open.get(&conn).copied()
    }

    /// Whether the connection is still a link. Handling a received message may have closed the
    /// link.
    pub(crate) fn is_link(&self, conn: Conn) -> bool {
        matches!(self.get(conn), Some(Session::Neighbour(_)))
    }

    /// Whether the connection carries direct requests and their replies.
    pub(crate) fn carries_calls(&self, conn: Conn) -> bool {
        matches!(self.get(conn), Some(Session::CallsSent(_) | Session::CallsReceived { .. }))
    }

    pub(crate) fn remove(&mut self, conn: Conn) -> Option<Session> {
        self.handshakes.remove(&conn);
        self.open.remove(&conn)
    }

    /// The open connections whose sessions match.
    pub(crate) fn matching(&self, matches: impl Fn(Session) -> bool) -> Vec<Conn> {
        self.open.iter().filter(|(_, session)| matches(**session)).map(|(conn, _)| *conn).collect()
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.overdue.next()
    }

    /// Returns the connections that have exceeded [`MAX_SHORT_SESSION`], which the caller closes.
    pub(crate) fn wake(&mut self, now: Time) -> Vec<Conn> {
        self.overdue.cancel();

        let mut overdue = Vec::new();
        for (conn, session) in &self.open {
            let Some(since) = session.since() else { continue };
            if now.since(since) >= MAX_SHORT_SESSION {
                overdue.push(*conn);
            } else {
                self.overdue.set_earlier(since + MAX_SHORT_SESSION);
            }
        }
        overdue
    }

    /// Removes all open connections.
    pub(crate) fn take_all(&mut self) -> Vec<Conn> {
        self.handshakes.clear();
        std::mem::take(&mut self.open).into_keys().collect()
    }

    /// The connections that are being opened.
    #[cfg(test)]
    pub(crate) fn dials(&self) -> BTreeMap<Conn, Dial> {
        self.dials.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_for_one_purpose_become_overdue() {
        let (start, peer) = (Time::from_millis(1), ([127, 0, 0, 1], 6000).into());
        let mut connections = Connections::default();
        let later = start + MAX_SHORT_SESSION / 2;
        let open = [
            (1, Session::NoticeReceived { from: peer, since: start }),
            (3, Session::QuestionReceived { from: peer, since: later }),
            (5, Session::Sync { peer, since: start, opened_here: false }),
            (6, Session::Sync { peer, since: start, opened_here: true }),
            (7, Session::Neighbour(peer)),
        ];
        open.into_iter().for_each(|(conn, session)| connections.insert(conn, session));
        let next = |since: Time| Some(since + MAX_SHORT_SESSION);
        assert_eq!(
            (connections.wake(start + MAX_SHORT_SESSION), connections.wake_at()),
            (vec![1, 5], next(later))
        );
        assert_eq!((connections.wake(start), connections.wake_at()), (vec![], next(start)));
        let is_sync = |session| matches!(session, Session::Sync { .. });
        assert_eq!(connections.matching(is_sync), [5, 6]);
    }

    #[test]
    fn a_dial_is_known_until_it_ends() {
        let peer = ([127, 0, 0, 1], 6000).into();
        let mut connections = Connections::default();
        let (link, probe) =
            (connections.dial(Dial::Link(peer)), connections.dial(Dial::Probe(peer)));
        assert_eq!((link, probe, connections.dialled_links()), (2, 4, 1));
        assert!(connections.is_dialling(Dial::Link(peer)));
        assert_eq!(connections.end_dial(link), Some(Dial::Link(peer)));
        assert_eq!(connections.end_dial(link), None);
        assert!(!connections.is_dialling(Dial::Link(peer)));
    }
}
