//! Passes each input of a peer to its part: connections that open and close, and their messages.

use super::connections::{Dial, Handshake, Session};
use super::copy_waits;
use super::failure_detector::inquiries;
use super::lag;
use super::membership::authority::Authority;
use super::membership::reachability::Reachability;
use super::membership::seed_client::list_lookup;
use super::membership::strangers;
use super::sync_rounds::SyncRounds;
use super::{PeerMachine, inspect, sync_rounds};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::identity::Identity;
use crate::proto::base::limits::Limit;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::message::ReplicaMessage;
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{Input, OpenFailure};
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote, RequestId};
use crate::proto::message::Envelope::Base;
use crate::proto::message::custody::Custody;
use crate::proto::message::inquiry::Inquiry;
use crate::proto::message::lineage::Founding;
use crate::proto::message::order::Ordered;
use crate::proto::message::seed_lists::{ListLookup, ListNews};
use crate::proto::message::signal::Signal;
use crate::proto::message::{
    AntiEntropy, Breach, Broadcast, Envelope, Hello, Inspection, Members, Message, Parting,
    Purpose, Refusal, Refused, Response, Role, Welcome,
};

impl PeerMachine {
    /// Passes an input to the part that owns its subject.
    pub(super) fn input(&mut self, input: Input<PeerCommand>) {
        match input {
            Input::Start => self.start(),
            // A handshake is recorded only for a connection that has a session. So it is set after
            // the call that may begin one.
            Input::Incoming { conn, hello, version } => {
                self.incoming(conn, &hello);
                let handshake = Handshake { version, identity: hello.identity };
                self.cx.connections.set_handshake(conn, handshake);
            }
            Input::Opened { conn, welcome, version } => {
                let handshake = Handshake { version, identity: welcome.identity };
                self.dial_ended(conn, Ok(welcome));
                self.cx.connections.set_handshake(conn, handshake);
            }
            Input::OpenFailed { conn, error } => self.dial_ended(conn, Err(error)),
            Input::Received { conn, message } => self.received(conn, message),
            Input::Arriving { conn, bytes } => self.part_arrived(conn, bytes),
            Input::Closed { conn } => self.connection_lost(conn, true),
            Input::Dropped { conns } => {
                conns.into_iter().for_each(|conn| self.connection_lost(conn, false))
            }

            // The host's send queue of a connection is full, or has room again.
            Input::Congested { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.congested(conn)
            }
            Input::Relieved { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.relieved(&mut self.cx, conn)
            }
            Input::Congested { conn } => {
                self.gossip.links.set_congested(&mut self.flow.uplink, conn, true)
            }
            Input::Relieved { conn } => self.link_relieved(conn),

            // The timers of a tick run after each input. `handle` has taken the other three inputs,
            // which run no timers.
            Input::Tick | Input::DiskRoom(_) | Input::DiskSynced(_) | Input::ClockSet { .. } => {}

            // After news of the disk, this peer samples whether it is slow.
            Input::DiskStalled(is_stalled) => {
                self.lag.watch(self.cx.now());
                self.replica.set_disk_stalled(&mut self.cx.turn(), is_stalled)
            }
            Input::Persisted { batch } => {
                self.lag.watch(self.cx.now());
                let paths = self.paths_of_own_writes();
                self.replica.persisted(&mut self.cx.turn(), &self.flow.uplink, batch, &paths);
                self.claims.writes_confirmed(&mut self.cx, &self.replica);
            }

            Input::Command(command) => self.command(command),
        }
    }

    /// Resumes gossip and the store on a connection that was congested, and compares to repair what
    /// was left out meanwhile.
    fn link_relieved(&mut self, conn: Conn) {
        self.gossip.links.set_congested(&mut self.flow.uplink, conn, false);

        // Only a link without offers has left messages out meanwhile.
        if !self.flow.uplink.has(conn) {
            self.gossip.begin_sync(&mut self.cx.turn(), conn, true);
        }

        // Only links carry messages of the store.
        if self.cx.connections.is_link(conn) {
            self.replica.begin_sync(&mut self.cx.turn(), conn);
        }
    }

    // Connections that other nodes open.

    /// Answers the hello of a connection that another node has opened: refuses it, or welcomes it
    /// and begins the session for its purpose.
    fn incoming(&mut self, conn: Conn, hello: &Hello) {
        let is_own = hello.from == self.cx.me() && hello.incarnation == self.cx.own.incarnation();
        self.cx.connections.has_reached_itself |= is_own;

        if !self.check_callers_network(conn, hello) {
            return;
        }
        if let Some(Refusal { reason, others }) = self.objection(hello) {
            self.log_refusal(hello, reason);
            self.cx.turn().refuse(conn, reason, others);
            return;
        }

        // Ignore the clock in a probe, because the sender's address is not verified.
        if hello.purpose != Purpose::Probe {
            let (mut turn, clocks) = self.cx.turn_with_clocks();
            clocks.observe(&mut turn, hello.from, hello.clock);
        }

        let welcome = Welcome {
            role: Role::Peer,
            from: self.cx.me(),
            incarnation: self.cx.own.incarnation(),
            leaving: self.cx.own.is_leaving(),
            // The clock is filled in on sending, and an identity follows from the encrypted
            // handshake.
            clock: 0,
            identity: None,
        };
        self.cx.turn().welcome(conn, welcome);
        self.begin_session(conn, hello);
    }

    /// Keeps networks without seeds apart. Returns false if the caller is a
    /// [stranger](super::membership::strangers), and has been refused.
    fn check_callers_network(&mut self, conn: Conn, hello: &Hello) -> bool {
        // With seeds there are no strangers, and `objection` refuses a caller with other settings.
        let Authority::Peers(seedless) = &mut self.authority else { return true };
        if self.cx.config.network.objection(hello).is_some() {
            return true;
        }

        let me = self.cx.me();
        if strangers::is_stranger(&self.cx, hello) {
            // The caller may belong to this peer's old network, and bring its data. So an empty
            // replica that is starting waits longer for a link.
            if hello.from != me {
                self.data.mark_probed();
            }

            // The refusal has this peer's `Origin`. A peer that is alone and empty has none, and
            // accepts the caller, so that any network may take it in.
            if let Some(origin) = seedless.origin(&self.cx, self.replica.store(), &self.data) {
                strangers::log_refusal(&mut self.cx, hello.from, &origin);
                self.cx.turn().respond(conn, Response::Stranger(origin));
                return false;
            }
        }

        // The connection shows that this peer's address works, unless the caller has dialled a host
        // name or another address of this host.
        let is_sent_here = hello.introduction.as_ref().is_none_or(|caller| caller.is_sent_to(me));
        if hello.from != me && is_sent_here {
            seedless.address_reached(&mut self.cx);
        }
        true
    }

    /// Gives a connection that this peer has welcomed to the part that serves its purpose. The
    /// other side has dialled, so the parts get `false` for their parameter `opened_here`.
    fn begin_session(&mut self, conn: Conn, hello: &Hello) {
        let from = hello.from;
        let since = self.cx.now();
        match hello.purpose {
            Purpose::Link => {
                let member = MemberId { peer: from, incarnation: hello.incarnation };
                self.overlay.link_up(&mut self.cx, conn, member, false);
            }
            // The caller suspects a member, and will send a notice about it.
            Purpose::Errand => {
                let session = Session::NoticeReceived { from, since };
                self.cx.connections.insert_short(since, conn, session);
            }
            Purpose::Sync => {
                let visitor = Remote { conn, addr: from };
                SyncRounds::visit(&mut self.cx, &mut self.gossip, &mut self.flow, visitor, false);
            }
            Purpose::Ask => {
                let session = Session::QuestionReceived { from, since };
                self.cx.connections.insert_short(since, conn, session);
            }
            // Only a probe is left, and the welcome has answered it. The caller may open a link
            // next, so an empty replica that is starting waits longer for one.
            _ => {
                self.data.mark_probed();
                self.cx.turn().close(conn);
            }
        }
    }

    /// Returns why this peer refuses a connection, and which other peers it suggests instead. None
    /// if it accepts the connection.
    fn objection(&mut self, hello: &Hello) -> Option<Refusal> {
        let plain = |reason| Refusal { reason, others: Vec::new() };
        match (hello.purpose, hello.role) {
            _ if hello.from == self.cx.me() => Some(plain(Refused::Myself)),
            _ if self.network().objection(hello).is_some() => Some(plain(Refused::SeedList)),
            // Any node may probe. All other purposes are for peers with the right identity.
            (Purpose::Probe, _) => None,
            _ if self.network().needs_descent() => Some(plain(Refused::SeedList)),
            (_, Role::Peer) if !self.can_be(&hello.from, hello.identity) => {
                Some(plain(Refused::WrongIdentity))
            }
            (Purpose::Errand, Role::Peer) => None,
            (Purpose::Link, Role::Peer) => self.overlay.objection(&mut self.cx, hello),
            (Purpose::Sync, Role::Peer) => sync_rounds::objection(&self.cx, hello).map(plain),
            (Purpose::Ask, Role::Peer) => inspect::objection(&self.cx).map(plain),
            _ => Some(plain(Refused::WrongRole)),
        }
    }

    /// Logs the refusal of a connection if it may need an operator, or if a limit has caused it.
    fn log_refusal(&mut self, hello: &Hello, reason: Refused) {
        use Refused::{Myself, SeedList, WrongIdentity, WrongRole};

        // A call from this peer's own address needs no operator if the peer has dialled itself.
        // That happens if its settings have its own host name, or if it still has an earlier
        // address.
        let is_own_dial = reason == Myself
            && (hello.purpose == Purpose::Probe || hello.incarnation == self.cx.own.incarnation());
        let needs_operator =
            matches!(reason, Myself | SeedList | WrongRole | WrongIdentity) && !is_own_dial;

        // A member that has lost its disk returns with a new identity, and is refused until its old
        // process is known to be gone. So only a conflict that lasts is a warning.
        let may_heal = reason == WrongIdentity && {
            let has_lasted = self.identity_conflicts.record_refusal(&self.cx, hello.from);
            !has_lasted
        };

        if may_heal {
            let words = "the caller has a new identity, as after a lost disk; it is accepted \
                         once the old process is known to be gone";
            self.cx.log_reason(
                Severity::Info,
                "link refused",
                "from",
                hello.from,
                words.to_owned(),
            );
        } else if needs_operator {
            let keys =
                vec![("from", hello.from.to_string()), ("reason", reason.words().to_owned())];
            let is_logged = self.cx.allow_line_about(&hello.from);
            let severity = if is_logged { Severity::Warn } else { Severity::Debug };
            self.cx.turn().note(severity, "link refused", keys);
        }

        // `Full` normally means that a limit is reached. But a peer that cannot keep up with the
        // data of its neighbours also refuses a comparison of messages (`Sync`) as `Full`, because
        // a further sender would only bring that data again. That refusal is not logged.
        match (reason, hello.purpose) {
            (Refused::Full, Purpose::Sync) if !self.cx.is_behind_neighbours() => {
                self.cx.turn().over_limit(Limit::Guests, Some(hello.from))
            }
            (Refused::Full, Purpose::Ask) => {
                self.cx.turn().over_limit(Limit::Inquirers, Some(hello.from))
            }
            _ => {}
        }
    }

    /// Whether a process with this authenticated `identity` may act as `member`. The seeds have
    /// bound the address to the identity that registered it. For a neighbour without a record, the
    /// identity of its link counts.
    fn can_be(&self, member: &Addr, identity: Option<Identity>) -> bool {
        let neighbour = self.cx.neighbours.get(member);
        let linked = neighbour.and_then(|neighbour| self.cx.connections.proven(neighbour.conn));
        let matches_link = linked.is_none_or(|linked| Some(linked) == identity);
        let matches_record =
            self.cx.members.alive(member).is_none_or(|record| record.can_be(identity));
        matches_link && matches_record
    }

    // Connections that this peer opens.

    /// Handles the result of a dial: checks which process has answered, and passes the result to
    /// the part that has dialled.
    fn dial_ended(&mut self, conn: Conn, result: Result<Welcome, OpenFailure>) {
        // The time limits of later dials learn from this one.
        let failure = result.as_ref().err().cloned();
        let error = failure.clone().map(OpenFailure::into_error);
        self.cx.limits.end_dial(self.cx.now(), conn, error.as_ref());

        // The part may have given the dial up meanwhile.
        let Some(dial) = self.cx.connections.end_dial(conn) else {
            if result.is_ok() {
                self.cx.turn().close(conn);
            }
            return;
        };

        let of_other_process = match &result {
            Ok(welcome) if !dial.is_answered_by(welcome) => Some(welcome.clone()),
            _ => None,
        };
        let result = match result {
            Ok(welcome) => self.accept_welcome(conn, dial, welcome),
            // Without seeds, the refusal may come from a peer of another network.
            Err(failure) => Err(match &mut self.authority {
                Authority::Peers(seedless) => seedless.dial_failed(&mut self.cx, dial, failure),
                _ => failure.into_error(),
            }),
        };

        if self.cx.peers_decide() && error == Some(OpenError::Unreachable) {
            self.cx.mark_ended(dial.address());
        }

        // A starting replica, and a new holder of a lock, both wait for peers that may have writes.
        // A failed dial may show that no such peer runs at this address.
        self.data.dial_ended(&mut self.cx, dial, &result);
        if failure == Some(OpenFailure::Closed) {
            self.data.dial_closed(self.cx.now(), dial.address());
        }
        if let Dial::Question { to, .. } = dial
            && let Err(error) = &result
        {
            self.question_failed(to, error);
        }

        if let Some(welcome) = of_other_process {
            self.follow_contact(dial.address(), welcome);
        }

        // A probe needs nothing but the handshake.
        if dial.is_probe() && result.is_ok() {
            self.cx.turn().close(conn);
        }

        self.pass_dial_result(conn, dial, result);
    }

    /// Checks that the intended process has answered a dial, because another one may listen at that
    /// address by now. Closes the connection and returns an error if it is another one.
    fn accept_welcome(&mut self, conn: Conn, dial: Dial, welcome: Welcome) -> OpenResult {
        let to = dial.address();
        if !dial.is_answered_by(&welcome) || !self.can_be(&to, welcome.identity) {
            // A peer that has accepted the link would take a plain close for a crash of this one.
            if matches!(dial, Dial::Link(_)) && welcome.role == Role::Peer {
                self.cx.turn().send(conn, Parting::Unlink);
            }
            self.cx.turn().close(conn);
            return Err(OpenError::Garbage);
        }

        let (mut turn, clocks) = self.cx.turn_with_clocks();
        clocks.observe(&mut turn, to, welcome.clock);
        if let Dial::Seed(seed) = dial {
            let seeds = self.network().seeds().to_vec();
            self.replica.on_seed_clock(&mut self.cx.turn(), &seeds, seed, welcome.clock);
        }
        if let Authority::Peers(seedless) = &mut self.authority {
            seedless.reached(&mut self.cx, &welcome);
        }

        if let Dial::Lists(_) = dial {
            list_lookup::request(&mut self.cx, Remote { conn, addr: to });
        }
        Ok(welcome)
    }

    /// Handles the welcome of a peer that advertises another address than the `dialled` one. If
    /// that is a contact, the welcome counts as the answer to the probe of a host name.
    fn follow_contact(&mut self, dialled: Addr, welcome: Welcome) {
        let Authority::Peers(seedless) = &mut self.authority else { return };
        if welcome.role == Role::Peer && seedless.treat_as_name(&self.cx, dialled) {
            let result = Ok(welcome);
            self.data.dial_ended(&mut self.cx, Dial::Name(dialled), &result);
            seedless.name_answered(&mut self.cx, dialled, result);
        }
    }

    /// Ends a poll's wait for a member whose dial has failed, if the error shows that it is absent.
    fn question_failed(&mut self, member: Addr, error: &OpenError) {
        if !error.shows_absence() {
            return;
        }

        // Where no process runs, there are no writes. A member that is leaving may not have handed
        // its own over, so its writes are unknown.
        let is_leaving =
            matches!(error, OpenError::Refused(refusal) if refusal.reason == Refused::Leaving);
        let writes = if is_leaving { None } else { Some(VersionVector::new()) };
        self.with_order(|order, cx, from| order.answered(cx, from, member, writes.as_ref()));
    }

    /// Passes the checked result of a dial to the part that has dialled.
    fn pass_dial_result(&mut self, conn: Conn, dial: Dial, result: OpenResult) {
        let cx = &mut self.cx;
        match dial {
            Dial::Seed(seed) => {
                let Authority::Seeds(seeds) = &mut self.authority else { return };
                seeds.dial_ended(cx, Remote { conn, addr: seed }, result);
                // This peer's claims on locks have their own requests for that seed.
                if seeds.connections().is_connected(&seed) {
                    self.claims.seed_connected(cx, seed);
                }
                if seeds.connections().conn_of(&seed) == Some(conn) {
                    self.data.disks.connected(Remote { conn, addr: seed });
                }
            }
            Dial::Link(peer) => self.overlay.dial_ended(cx, Remote { conn, addr: peer }, result),
            Dial::Near(peer) => self.overlay.near_probe_ended(cx, &self.detector, peer, &result),
            Dial::Probe(_) => self.detector.probe_ended(cx, conn, result),
            Dial::Notice { to, suspect } => {
                self.detector.notice_dial_ended(cx, conn, to, suspect, result);
            }
            Dial::Sync(peer) => {
                let partner = Remote { conn, addr: peer };
                self.sync_rounds.dial_ended(cx, &mut self.gossip, &mut self.flow, partner, result);
            }
            Dial::Question { to, command } => {
                self.inspector.dial_ended(cx, conn, to, command, result);
            }
            // `accept_welcome` has sent the request.
            Dial::Lists(_) => {}
            Dial::Calls(to) => self.calls.dial_ended(cx, Remote { conn, addr: to }, result),

            // Without seeds: the probes of a host name, of a lost peer, and of a neighbour that
            // checks its own address.
            Dial::Name(name) => {
                if let Authority::Peers(seedless) = &mut self.authority {
                    seedless.name_answered(cx, name, result);
                }
            }
            Dial::Search(_) => {
                if let Authority::Peers(seedless) = &self.authority
                    && let Ok(welcome) = &result
                {
                    seedless.found(cx, welcome);
                }
            }
            Dial::Back(peer) => Reachability::probe_ended(cx, peer, &result),

            // A seed has requested this probe, and gets its result.
            Dial::Inquiry { peer, seed } => inquiries::probe_ended(cx, seed, peer, &result),
        }
    }

    // Messages.

    /// Handles a message according to the session of its connection. A message that does not belong
    /// there, or is malformed, is a [breach](Breach) of the protocol. Only that connection is
    /// closed then.
    fn received(&mut self, conn: Conn, message: Envelope) {
        let Some(session) = self.cx.connections.get(conn) else { return };
        if let Session::Seed(seed) = session {
            self.mark_seed_reachable(seed);
        }

        let cx = &mut self.cx;
        let result = match (session, message) {
            // Another node has known an earlier run of this peer. Gossip then counts missed
            // messages from the end of that run. The replica can tell from the incarnation whether
            // its disk is outdated.
            (Session::Neighbour(_) | Session::Seed(_), Envelope::EarlierRun { ended }) => {
                self.gossip.expect_since(cx.now(), ended);
                Ok(())
            }
            (Session::Seed(_), Envelope::EarlierIncarnation(earlier)) => {
                self.replica.update_runs(&mut cx.turn(), |runs| runs.note_earlier(earlier));
                Ok(())
            }

            (Session::Seed(addr), Envelope::DataDisks(list)) => {
                self.data.disks.received(&self.cx, Remote { conn, addr }, list)
            }

            // The lasting connections.
            (Session::Neighbour(peer), message) => {
                self.link_received(Remote { conn, addr: peer }, message)
            }
            (Session::Seed(seed), message) => {
                self.seed_received(Remote { conn, addr: seed }, message)
            }

            // Direct requests and replies. `ordered_received` checks the session itself. A plain
            // `Call` names no writes that it has to wait for.
            (_, Envelope::Call(call)) => {
                self.ordered_received(conn, session, Ordered::Call(call, VersionVector::new()))
            }
            (_, Envelope::Ordered(message)) => self.ordered_received(conn, session, *message),

            // The connections for a single purpose.
            (
                Session::NoticeSent { to: from, .. } | Session::NoticeReceived { from, .. },
                Base(Message::Detection(message)),
            ) => {
                self.detector.received(cx, Remote { conn, addr: from }, message);
                Ok(())
            }
            (Session::Sync { .. }, message) => self.visit_received(conn, message),
            (Session::QuestionSent { to, command }, message) => {
                self.answer_received(to, command, message)
            }
            (Session::QuestionReceived { .. }, message) => self.question_received(conn, message),
            (Session::ListsRequested { .. }, Envelope::ListLookup(ListLookup::Lists(lists))) => {
                match &mut self.authority {
                    Authority::Seeds(seeds) => seeds.member_lists_received(cx, conn, &lists),
                    _ => Err(Breach),
                }
            }
            _ => Err(Breach),
        };

        if result.is_err() {
            self.cx.turn().close_for_breach(conn, session.peer());
            self.connection_lost(conn, false);
        }
    }

    /// Handles a message of a member that is no neighbour, over a connection for one comparison of
    /// messages.
    fn visit_received(&mut self, conn: Conn, message: Envelope) -> Result<(), Breach> {
        let cx = &mut self.cx;
        match message {
            // In this form a message has an empty past, so it waits for no writes. It still waits
            // for its publisher's earlier messages, which None (unordered) would skip.
            Base(Message::Broadcast(Broadcast::Gossip(gossip))) => {
                return self.gossip_received(conn, gossip, Some(VersionVector::new()));
            }
            // A digest begins the comparison. That member would then send all that this peer lacks,
            // without asking first. So a peer that is still receiving declines, or it would get
            // messages twice.
            Base(Message::AntiEntropy(AntiEntropy::Digest { .. }))
                if self.flow.downlink.is_receiving(cx.now()) =>
            {
                cx.turn().send(conn, Envelope::SyncDeclined);
                self.close_on_purpose(conn);
            }
            Base(Message::AntiEntropy(message)) => return self.sync_received(conn, message),
            // The member wants only messages up to this age.
            Envelope::Custody(Custody::History(history)) => {
                self.gossip.on_history(&mut cx.turn(), conn, history)
            }
            Envelope::SyncDeclined => self.close_on_purpose(conn),
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Handles a part of a member's answer to the question that `command` waits for.
    ///
    /// A member that is asked for its writes first sends the `Custody` messages that are needed to
    /// judge them: whether it is synced, whether its disk is blocked, which own writes still wait
    /// for the disk, and whether it has restarted with all writes of its address.
    fn answer_received(
        &mut self,
        member: Addr,
        command: RequestId,
        message: Envelope,
    ) -> Result<(), Breach> {
        match message {
            Base(Message::Inspection(message)) => {
                return self.inspector.answer_received(&mut self.cx, command, message);
            }
            Envelope::Custody(Custody::State(state)) => return self.state_received(member, &state),
            Envelope::Custody(Custody::Unheard(unheard)) => {
                return self.data.unheard_reported(&self.cx, member, unheard);
            }
            Envelope::Custody(Custody::Blocked(is_blocked)) => {
                self.data.set_blocked(member, is_blocked)
            }
            Envelope::Custody(Custody::Unconfirmed(first)) if first.is_sane() => {
                let first = [(first.replica, first.count)].into_iter().collect();
                self.order.poll.unconfirmed_reported(member, &first);
            }
            Envelope::Custody(Custody::Unwritten(first)) if first.is_sane() => {
                self.order.poll.unwritten_reported(member, &first)
            }
            Envelope::Custody(Custody::Recovered) => self.order.poll.recovery_reported(member),
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Answers another peer's request for this peer's seed lists or data.
    fn question_received(&mut self, conn: Conn, message: Envelope) -> Result<(), Breach> {
        match message {
            Envelope::ListLookup(ListLookup::Request { known }) => {
                let connected_seeds = self.seeds_reachable();
                list_lookup::answer(&mut self.cx, connected_seeds, conn, known);
                Ok(())
            }
            Base(Message::Inspection(message)) => {
                // The answer ends the connection, so all that goes with it is sent first.
                if message == Inspection::AskWrites {
                    self.describe_replica(conn);
                }

                let list = self.gossip.list();
                inspect::question_received(&mut self.cx, &mut self.replica, list, conn, message)
            }
            _ => Err(Breach),
        }
    }

    /// Sends what a peer needs to judge this replica's writes: the state of the replica, whether it
    /// has restarted with all writes of its holders, and which writes still wait for its disk.
    fn describe_replica(&mut self, conn: Conn) {
        self.send_first_state(conn);
        if self.replica.runs.is_recovered() {
            self.cx.turn().send(conn, Custody::Recovered);
        }
        for (replica, count) in self.replica.disk.first_unconfirmed().iter() {
            let first = Dot { replica: replica.clone(), count };
            self.cx.turn().send(conn, Custody::Unconfirmed(first));
        }
        for (replica, count) in self.replica.disk.first_unwritten().iter() {
            let first = Dot { replica: replica.clone(), count };
            self.cx.send_if_understood(vec![conn], Custody::Unwritten(first).into());
        }
    }

    /// Notes that bytes of a seed have arrived, which shows that the seed is reachable.
    pub(super) fn mark_seed_reachable(&mut self, seed: Addr) {
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.connections_mut().mark_answering(&seed);
        }
        self.silence.seed_answered(self.cx.now());
    }

    /// Handles a message of a seed. Returns a breach if seeds do not send such messages to peers.
    fn seed_received(
        &mut self,
        Remote { conn, addr: seed }: Remote,
        message: Envelope,
    ) -> Result<(), Breach> {
        let Authority::Seeds(seeds) = &mut self.authority else { return Err(Breach) };

        let cx = &mut self.cx;
        match message {
            Base(Message::ToPeer(message)) => return seeds.received(cx, seed, message),
            Envelope::ListNews(ListNews::Addresses(addresses)) => {
                seeds.addresses_received(cx, &addresses)
            }
            Envelope::ToClaimant(message) => self.claims.received(cx, seed, message),
            // The seed does not reach a member, and asks whether this peer does.
            Envelope::Inquiry(Inquiry::Question { peer, within }) => {
                inquiries::asked(cx, conn, peer, within)
            }
            // The number of a ping is the time of its sender's wall clock.
            Base(Message::Ping(number)) => {
                let (mut turn, clocks) = cx.turn_with_clocks();
                clocks.observe_ping(&mut turn, seed, number);
                seeds.connections_mut().send(cx, seed, Message::Pong(number));
            }
            // This peer's ping followed a slow handshake, a correction of its clock, or a silence
            // of the seed.
            Base(Message::Pong(number)) => {
                if let Some(sample) = self.pings.round_trip(cx, number) {
                    cx.limits.add_round_trip(cx.now(), seed, sample);
                }
            }
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Handles a neighbour's message about members. Only a network without seeds has those.
    fn members_received(
        &mut self,
        link: Remote,
        message: Members,
        foundings: Vec<Founding>,
    ) -> Result<(), Breach> {
        let Authority::Peers(seedless) = &mut self.authority else { return Err(Breach) };
        seedless.received(&mut self.cx, &self.detector, link, message, foundings);
        Ok(())
    }

    /// Passes a neighbour's message to the part that owns its subject. Returns a breach if the
    /// message is malformed, or does not belong on a link.
    fn link_received(&mut self, link: Remote, message: Envelope) -> Result<(), Breach> {
        let Remote { conn, addr: peer } = link;

        // Any message is a sign of life.
        self.note_hand_over_progress(conn);
        let cx = &mut self.cx;
        self.overlay.mark_received(cx, &peer);
        self.silence.reset(cx.now());

        match message {
            // Gossip and tags.
            Base(Message::Broadcast(message)) => return self.broadcast_received(link, message),
            Envelope::Flow(signal) => return self.signal_received(link, signal),
            Envelope::Burst(_) => {}
            Base(Message::AntiEntropy(message)) => return self.sync_received(conn, message),
            Base(Message::Tags(message)) => {
                let paths = self.gossip.paths(cx.now(), &self.flow.uplink);
                return self.tags.received(cx, conn, message, &paths);
            }
            Envelope::Ordered(message) => {
                return self.ordered_received(conn, Session::Neighbour(peer), *message);
            }
            Envelope::TagSync(message) => return self.tags.sync_received(cx, conn, message),

            // The store.
            Base(Message::StoreSync(message)) => return self.store_received(link, message.into()),
            Envelope::Exchange(step) => return self.store_received(link, step.into()),
            Envelope::Progress(message) => {
                return self.store_received(link, ReplicaMessage::Progress(message));
            }
            Envelope::Poll(poll) => return self.poll_received(conn, poll),
            Envelope::Custody(message) => return self.custody_received(link, message),

            // Members, and what they require of each other (`Need`).
            Envelope::Needs(members) => {
                self.needs.received(cx, link, members)?;
                self.gossip.links.set_checked(conn, self.needs.checks_signatures(link));
                self.meet_needs();
            }
            Envelope::Slow(report) => {
                lag::spread(cx, Some(conn), *report);
                // If the neighbour itself is slow, this peer may need a link to another member.
                if report.peer == peer {
                    self.fill_links();
                }
            }
            Envelope::MemberSum(sum) => match &mut self.authority {
                Authority::Peers(seedless) => seedless.exchange.sum_received(cx, conn, sum),
                _ => return Err(Breach),
            },
            Base(Message::Members(message)) => {
                return self.members_received(link, message, Vec::new());
            }
            Envelope::Members { message, foundings } => {
                return self.members_received(link, message, foundings);
            }

            // Without seeds, a peer has its neighbours check whether its address is reachable.
            Envelope::ProbeMe { address, .. } => {
                if let Authority::Peers(seedless) = &mut self.authority
                    && address == peer
                {
                    seedless.reachability.probe(cx, peer);
                }
            }
            Envelope::NotReached { address, .. } => {
                if let Authority::Peers(seedless) = &mut self.authority
                    && address == cx.me()
                {
                    seedless.reachability.failed(cx, peer);
                }
            }

            // Failure detection, and the end of the link.
            Base(Message::Detection(message)) => self.detector.received(cx, link, message),
            Base(Message::Ping(number)) => self.ping_received(link, number),
            Base(Message::Pong(number)) => self.pong_received(link, number),
            Base(Message::Parting(message)) => self.parting_received(link, message),

            // These messages belong on other connections.
            Base(
                Message::ToSeed(_)
                | Message::ToPeer(_)
                | Message::Council(_)
                | Message::Reconfiguration(_)
                | Message::Claims(_)
                | Message::Retired14(_)
                | Message::Inspection(_),
            )
            | Envelope::ToVoter { .. }
            | Envelope::ToClaimant(_)
            | Envelope::Inquiry(_)
            | Envelope::EarlierRun { .. }
            | Envelope::EarlierIncarnation(_)
            | Envelope::DataDisks(_)
            | Envelope::DeathVote(_)
            | Envelope::Rejection(_)
            | Envelope::DiskStalled(_)
            | Envelope::Numbered(_)
            | Envelope::KeyProof(_)
            | Envelope::ListNews(_)
            | Envelope::ListLookup(_)
            | Envelope::Expiring(..)
            | Envelope::SyncDeclined
            | Envelope::Call(_) => return Err(Breach),
        }
        Ok(())
    }

    /// Answers a neighbour's ping. Its `number` is the time of the neighbour's wall clock.
    fn ping_received(&mut self, Remote { conn, addr: peer }: Remote, number: u64) {
        self.note_transfer_progress(conn, copy_waits::Progress::Pinged);

        // The ping shows the queue in the direction from the neighbour, in which receipts wait too.
        let cx = &mut self.cx;
        self.pings.ping_received(cx.now(), conn, number);
        self.flow.uplink.set_return_delay(conn, self.pings.last_delay(conn));

        let (mut turn, clocks) = cx.turn_with_clocks();
        clocks.observe_ping(&mut turn, peer, number);
        turn.note(Severity::Debug, "ping received", vec![("from", peer.to_string())]);

        // The pong may wait behind payloads. The neighbour must not take that wait for distance.
        if self.flow.is_busy(cx.now()) {
            cx.turn().send(conn, Signal::Busy);
        }
        cx.turn().send(conn, Message::Pong(number));
    }

    /// Handles a neighbour's answer to the ping with this number.
    fn pong_received(&mut self, link: Remote, number: u64) {
        let cx = &mut self.cx;
        cx.turn().note(Severity::Debug, "pong received", vec![("from", link.addr.to_string())]);

        // A neighbour with tags would have sent their sum before its first pong.
        self.tags.pong_received(cx.now(), link.conn);

        if let Some(took) = self.pings.round_trip(cx, number) {
            self.round_trip_measured(link, took);
        }
    }

    /// Closes a link that the neighbour ends on purpose: because it leaves the network, or only
    /// drops this link.
    fn parting_received(&mut self, link: Remote, message: Parting) {
        let Remote { conn, addr: peer } = link;
        let cx = &mut self.cx;
        match message {
            Parting::Leaving => {
                cx.turn().note(
                    Severity::Info,
                    "neighbour has left",
                    vec![("peer", peer.to_string())],
                );

                // The neighbour must not be suspected, and can no longer be relied on for data.
                let incarnation = cx.neighbours.get(&peer).map(|neighbour| neighbour.incarnation);
                self.detector.departs(cx, peer, incarnation);
                self.neighbour_stops(link);
            }
            Parting::Unlink => {}
        }

        self.close_on_purpose(conn);
    }

    // The end of a connection.

    /// Closes a connection, and ends its session.
    pub(super) fn close_on_purpose(&mut self, conn: Conn) {
        self.cx.turn().close(conn);
        self.connection_lost(conn, false);
    }

    /// Passes the end of a connection to the part that owns its session. `unexpected` is set unless
    /// this peer has closed it itself, as it does after a neighbour's `Parting`.
    fn connection_lost(&mut self, conn: Conn, unexpected: bool) {
        let cx = &mut self.cx;
        match cx.connections.remove(conn) {
            Some(Session::Neighbour(peer)) => {
                self.overlay.link_down(cx, Remote { conn, addr: peer }, unexpected)
            }
            Some(Session::Seed(seed)) => {
                if let Authority::Seeds(seeds) = &mut self.authority {
                    seeds.connection_lost(cx, Remote { conn, addr: seed });
                }
            }
            Some(Session::Sync { .. }) => {
                self.gossip.link_down(conn);
                self.flow.link_down(conn);
            }
            Some(Session::QuestionSent { command, .. }) => {
                self.inspector.failed(cx, command, "it hung up without an answer");
            }
            Some(Session::CallsSent(_) | Session::CallsReceived { .. }) => {
                self.calls.connection_lost(cx, conn, "it hung up without an answer");
            }
            // No part keeps state for these sessions.
            Some(
                Session::NoticeSent { .. }
                | Session::NoticeReceived { .. }
                | Session::QuestionReceived { .. }
                | Session::ListsRequested { .. },
            )
            | None => {}
        }
    }
}
