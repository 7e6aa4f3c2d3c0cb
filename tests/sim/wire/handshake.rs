//! The opening of a connection, as the hosts at its two ends carry it out.
//!
//! The caller sends a hello in `dial`. It arrives in `knock`, and the called machine gets it as an
//! input. That machine's `answer` arrives in `answered`. If it does not, `give_up` ends the dial.

use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::commands::AboutSeeds;
use rumormill::internals::proto::machine::interface::{Input, OpenFailure};
use rumormill::internals::proto::machine::{Conn, OpenError};
use rumormill::internals::proto::message::{Answer, Hello, Refusal, Refused, Response};

use super::super::conditions::{Vacancy, has_node};
use super::super::dns::Resolved;
use super::super::node::{Kind, NodeId, State};
use super::super::world::{Action, World};
use super::{CALLED, CALLER, End, Link, Packet, Phase, Side};

/// Interval at which a host checks a *patient* dial: one that goes on after its timeout, because
/// the called kernel has accepted the connection.
const DIAL_CHECK: Duration = Duration::from_secs(1);
/// Time without an acknowledgement after which the caller's host ends such a dial.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);
/// Time after which the called host ends a connection whose answer is not acknowledged.
const ANSWER_UNACKNOWLEDGED: Duration = Duration::from_secs(5);

impl World {
    /// Opens a connection for a machine, and sends its hello. The dial fails after `within` without
    /// an answer. If the called kernel has accepted the connection, the caller waits for up to
    /// `patience` longer.
    pub fn dial(
        &mut self,
        id: NodeId,
        conn: Conn,
        dialled: Addr,
        mut hello: Hello,
        within: Duration,
        patience: Duration,
    ) {
        hello.identity = self.identity(id);
        let resolved = self.resolve(id, dialled);
        let link = self.add_link(id, conn, dialled, resolved.map_or(dialled, |found| found.addr));

        // A probe for a near member has a shorter limit, which far members have to miss.
        let is_for_near = match &self.nodes[id].kind {
            Kind::Peer(config) => within < config.detection.probe_timeout,
            Kind::Seed(_) | Kind::Script => false,
        };
        self.schedule(self.now + within, Action::GiveUp { link, is_for_near });
        if let Some(watch) = &mut self.watch {
            watch.count_dial(hello.role, hello.purpose, is_for_near);
        }

        match resolved {
            Some(resolved) => self.send_hello(link, resolved, hello, patience),
            None => self.schedule(self.now + Duration::from_millis(1), Action::Unresolved { link }),
        }
    }

    /// Adds the link of a new dial, which has led to the address `to`. Returns the link's number.
    fn add_link(&mut self, id: NodeId, conn: Conn, dialled: Addr, to: Addr) -> usize {
        let link = self.links.len();
        let node = &mut self.nodes[id];
        assert!(
            conn.is_multiple_of(2) && conn > node.opened,
            "{} opens connection {conn}, which is not an even number that it never used",
            node.addr
        );
        node.opened = conn;
        node.conns.insert(conn, Side::caller(link));

        let caller = End { node: id, conn, phase: Phase::Calling };
        let called = End { node: id, conn: 0, phase: Phase::AwaitsHello };
        self.links.push(Link {
            ends: [caller, called],
            inbound: Default::default(),
            dialled,
            to,
            looked_up: self.look_up(id, dialled),
            patience: Duration::ZERO,
            acknowledged: self.now,
            answer_lost: None,
            disorderly: false,
            is_forgotten: false,
        });
        link
    }

    /// Schedules the arrival of a new link's hello at the called host, unless the dial is lost. The
    /// caller learns of such a loss only by its timeout.
    fn send_hello(&mut self, link: usize, to: Resolved, hello: Hello, patience: Duration) {
        let caller = self.links[link].ends[CALLER].node;
        let called = self.places.get(&to.addr).copied();
        if called.is_some_and(|called| !self.has_round_trip(caller, called))
            || self.dns.silent.contains(&to.addr)
            || has_node(self.conditions.undialling, caller)
            || self.is_handshake_lost()
        {
            self.tally.one("lost frames");
            return;
        }

        // TCP takes a round trip before the hello, and so do the keys of a link. Only a world with
        // regions counts them.
        let trips_before = if self.keyed { 4 } else { 2 };
        let trips = if self.conditions.regions.is_some() { trips_before + 1 } else { 1 };
        let mut at = self.now;
        for _ in 0..trips {
            at = at + self.draw_latency(caller, called.unwrap_or(caller));
        }

        if called.is_some_and(|called| self.accepts_connections(called)) {
            self.links[link].patience = patience;
        }

        // On shared cores, first the called process and then the caller has to take a step of the
        // handshake.
        let mut next = Action::Knock { link, hello };
        if self.processors.is_some()
            && let Some(called) = called
        {
            next = Action::HandshakeStep { node: caller, next: Box::new(next) };
            next = Action::HandshakeStep { node: called, next: Box::new(next) };
        }
        self.schedule(at + to.delay, next);
    }

    /// Whether the kernel of a node accepts new connections. It also does so while the process
    /// hangs.
    fn accepts_connections(&self, id: NodeId) -> bool {
        self.nodes[id].state != State::Down && self.conditions.error_of_callers(id).is_none()
    }

    /// Handles a hello that reaches the called address, as the host does before it calls the
    /// machine.
    pub fn knock(&mut self, link: usize, hello: Hello) {
        let End { node: caller, phase, .. } = self.links[link].ends[CALLER];
        if phase != Phase::Calling {
            return;
        }

        // TCP repeats a hello whose packet is lost.
        let called = self.places.get(&self.links[link].to).copied();
        if self.conditions.is_orderly
            && called.is_some_and(|called| self.drops(caller, called, Packet::Bytes))
        {
            return self.repeat(Side::called(link), Action::Knock { link, hello });
        }
        self.inbound(Side::called(link)).losses = 0;

        let vacant = called.filter(|called| self.nodes[*called].state == State::Down);
        match vacant.and_then(|node| self.conditions.vacancies.get(&node)).cloned() {
            Some(Vacancy::Vanished) => return self.tally.one("dials of vanished machines"),
            Some(Vacancy::Foreign(error)) => {
                self.tally.one("dials of foreign programs");
                let at = self.now + self.draw_link_latency(link);
                return self.schedule(at, Action::Rebuffed { link, error });
            }
            None => {}
        }

        // If no process accepts the connection, the caller gets a reset, unless the test wants it
        // to time out.
        let error = called.and_then(|called| self.conditions.error_of_callers(called));
        if error == Some(&OpenError::TimedOut) {
            return;
        }
        let Some(called) = called.filter(|called| self.accepts_connections(*called)) else {
            let at = self.now + self.draw_latency(called.unwrap_or(caller), caller);
            self.schedule(at, Action::Unreachable { link });
            return;
        };

        let node = &mut self.nodes[called];
        let conn = node.incoming;
        node.incoming += 2;
        node.conns.insert(conn, Side::called(link));
        self.links[link].ends[CALLED] = End { node: called, conn, phase: Phase::Called };

        // The host itself refuses a caller from another network.
        if node.config().is_some_and(|network| network.name != hello.network) {
            let refusal = Refusal { reason: Refused::Network, others: Vec::new() };
            self.answer(called, conn, Answer::Refused(refusal).into());
        } else {
            let version = self.version_of(Side::caller(link));
            self.give(called, Input::Incoming { conn, hello, version });
        }
    }

    /// Sends a node's answer to the hello on one of its incoming connections. It does nothing if
    /// that connection has ended or has its answer already.
    pub fn answer(&mut self, id: NodeId, conn: Conn, mut answer: Response) {
        if let Response::Base(Answer::Welcome(welcome)) = &mut answer {
            welcome.identity = self.identity(id);
        }
        let Some(&side) = self.nodes[id].conns.get(&conn) else { return };
        if side.end != CALLED || self.end_at(side).phase != Phase::Called {
            return;
        }

        // A welcome opens this end. After a refusal the host closes it.
        if matches!(answer, Response::Base(Answer::Welcome(_))) {
            self.set_phase(side, Phase::Open);
        } else {
            self.set_phase(side, Phase::Gone);
            self.nodes[id].conns.remove(&conn);
        }

        // On an orderly connection a partition only delays the answer, which `answered` handles.
        let link = side.link;
        let is_lost_in_partition = !self.conditions.is_orderly && self.is_cut(link);
        if is_lost_in_partition || self.is_handshake_lost() {
            self.tally.one("lost frames");
            return self.lose_answer(link);
        }

        // No later message and no close may arrive before the answer.
        let at = self.now + self.draw_link_latency(link);
        let to_caller = self.inbound(side.opposite());
        to_caller.last_in_order = at;
        to_caller.last_of_all = at;
        self.schedule(at, Action::Answered { link, answer });
    }

    pub(super) fn lose_answer(&mut self, link: usize) {
        self.links[link].answer_lost.get_or_insert(self.now);
    }

    /// Checks a dial that goes on after its timeout, because the called kernel has accepted it. As
    /// a host does, it ends the dial if that kernel no longer acknowledges it or has reset it, or
    /// if the dialled name has moved. Otherwise it schedules the next check.
    pub fn check_dial(&mut self, link: usize) {
        let Link { ends: [caller, called], dialled, to, looked_up, answer_lost, .. } =
            self.links[link];
        if caller.phase != Phase::Calling {
            return;
        }

        let is_hello_lost =
            called.phase == Phase::AwaitsHello && self.links[link].inbound[CALLED].losses > 0;
        let is_reachable = !is_hello_lost && self.has_round_trip(caller.node, called.node);
        if is_reachable {
            self.links[link].acknowledged = self.now;
        }
        let is_silent = self.links[link].acknowledged + UNACKNOWLEDGED <= self.now;

        // A kernel that no longer has the connection answers with a reset.
        let is_forgotten = called.phase == Phase::Vanished
            || answer_lost.is_some_and(|at| at + ANSWER_UNACKNOWLEDGED <= self.now);
        let is_reset = is_reachable && is_forgotten;

        // An unchanged answer of DNS is no move, even if a hint has led the dial elsewhere.
        let has_moved = self
            .look_up(caller.node, dialled)
            .is_some_and(|addr| addr != to && Some(addr) != looked_up);

        if is_reset || is_silent || has_moved {
            self.give_up(link, false);
        } else {
            self.schedule(self.now + DIAL_CHECK, Action::CheckDial { link });
        }
    }

    /// Handles the answer to a hello when it reaches the caller. A welcome opens the connection,
    /// and any other answer fails the dial.
    pub fn answered(&mut self, link: usize, answer: Response) {
        let caller = Side::caller(link);
        let End { node, conn, phase } = self.end_at(caller);
        if phase != Phase::Calling {
            return;
        }

        // TCP repeats an answer whose packet is lost.
        if self.conditions.is_orderly && self.drops_bytes_for(caller) {
            self.lose_answer(link);
            return self.repeat(caller, Action::Answered { link, answer });
        }

        let welcome = match OpenFailure::check(answer) {
            Ok(welcome) => welcome,
            Err(failure) => return self.dial_failed(link, failure),
        };
        let seed = welcome.from;
        let version = self.version_of(caller);
        self.set_phase(caller, Phase::Open);
        self.give(node, Input::Opened { conn, welcome, version });

        // If the machine keeps a connection to a seed with a name, it learns the address at which
        // that seed was reached.
        if seed.is_of_name() && self.nodes[node].conns.contains_key(&conn) {
            self.command(node, AboutSeeds::Reached { seed, at: self.links[link].to });
        }

        // Messages may have waited behind the answer.
        self.deliver_held(caller);
    }

    /// Fails a dial with this error, unless it has ended.
    pub fn fail_if_calling(&mut self, link: usize, error: impl Into<OpenFailure>) {
        if self.links[link].ends[CALLER].phase == Phase::Calling {
            self.dial_failed(link, error.into());
        }
    }

    /// Fails the dial of a host name that has led to no address, unless it has ended.
    pub fn fail_lookup(&mut self, link: usize) {
        self.fail_if_calling(link, OpenError::Unresolved);
    }

    /// Handles the timeout of a dial that has no answer yet. A dial with patience gets that further
    /// time once. Any other one fails.
    pub fn give_up(&mut self, link: usize, is_for_near: bool) {
        let patience = std::mem::take(&mut self.links[link].patience);
        if self.links[link].ends[CALLER].phase != Phase::Calling {
            return;
        }

        if !patience.is_zero() {
            self.schedule(self.now + patience, Action::GiveUp { link, is_for_near });
            return self.check_dial(link);
        }

        self.tally.one(if is_for_near { "members that are not near" } else { "dials timed out" });
        self.dial_failed(link, OpenError::TimedOut.into());
        self.send_close(Side::caller(link));
    }

    fn dial_failed(&mut self, link: usize, error: OpenFailure) {
        let End { node, conn, .. } = self.links[link].ends[CALLER];
        self.links[link].ends[CALLER].phase = Phase::Gone;
        self.nodes[node].conns.remove(&conn);
        self.give(node, Input::OpenFailed { conn, error });
    }
}
