//! Passes each input of a peer to its part: connections that open and close, and their messages.

use super::connections::{Dial, Handshake, Session};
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
use crate::proto::base::protocol_version::{Ability, ProtocolVersion};
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::message::ReplicaMessage;
use crate::proto::machine::commands::ToPeerMachine;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{Input, OpenFailure};
use crate::proto::machine::{Conn, OpenError, Remote};
use crate::proto::message::Envelope::Base;
use crate::proto::message::custody::Custody;
use crate::proto::message::inquiry::Inquiry;
use crate::proto::message::lineage::Founding;
use crate::proto::message::order::Ordered;
use crate::proto::message::seed_lists::{ListLookup, ListNews};
use crate::proto::message::signal::Signal;
use crate::proto::message::{
    AntiEntropy, Breach, Broadcast, Detection, Envelope, Greeting, Hello, Inspection, Members,
    Message, Parting, Purpose, Refused, Response, Role, Welcome,
};

impl PeerMachine {
    pub(super) fn input(&mut self, input: Input<ToPeerMachine>) {
        match input {
            Input::Start => self.start(),
            Input::Incoming { conn, hello, version } => {
                self.incoming(conn, &hello);
                self.cx
                    .connections
                    .set_handshake(conn, Handshake { version, identity: hello.identity });
            }
            Input::Opened { conn, welcome, version } => {
                let handshake = Handshake { version, identity: welcome.identity };
                self.dial_ended(conn, Ok((welcome, version)));
                self.cx.connections.set_handshake(conn, handshake);
            }
            Input::OpenFailed { conn, error } => self.dial_ended(conn, Err(error)),
            Input::Received { conn, message } => self.received(conn, message),
            Input::Arriving { conn, bytes } => self.part_arrived(conn, bytes),
            Input::Closed { conn } => self.connection_lost(conn, true),
            Input::Congested { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.congested(conn)
            }
            Input::Relieved { conn } if self.cx.connections.carries_calls(conn) => {
                self.calls.relieved(&mut self.cx, conn)
            }
            Input::Congested { conn } => self.gossip.set_congested(conn, true),
            Input::Relieved { conn } => {
                self.gossip.set_congested(conn, false);
                // Only a link without offers has left messages out meanwhile.
                if !self.gossip.uplink.has(conn) {
                    self.gossip.begin_sync(&mut self.cx.turn(), conn, true);
                }
                // Only links carry messages of the store.
                if self.cx.connections.is_link(conn) {
                    self.replica.begin_sync(&mut self.cx.turn(), conn);
                }
            }
            // `handle` takes the last three, which run no timers.
            Input::Tick | Input::DiskRoom(_) | Input::DiskSynced(_) | Input::ClockSet { .. } => {}
            Input::DiskStalled(is_stalled) => {
                self.lag.watch(self.cx.now());
                self.replica.set_disk_stalled(&mut self.cx.turn(), is_stalled)
            }
            Input::Persisted { batch } => {
                self.lag.watch(self.cx.now());
                let paths = self.paths();
                self.replica.persisted(&mut self.cx.turn(), batch, &paths);
                self.claims.writes_confirmed(&mut self.cx, &self.replica);
            }
            Input::Command(command) => self.command(command),
        }
    }

    fn incoming(&mut self, conn: Conn, hello: &Greeting) {
        if let Authority::Peers(seedless) = &mut self.authority
            && self.cx.config.network.objection(hello).is_none()
        {
            let is_stranger = strangers::is_stranger(&self.cx, hello);
            if is_stranger && hello.from != self.cx.me() {
                self.data.mark_probed();
            }
            if is_stranger
                && let Some(origin) = seedless.origin(&self.cx, self.replica.store(), &self.data)
            {
                strangers::log_refusal(&mut self.cx, hello.from, &origin);
                return self.cx.turn().respond(conn, Response::Stranger(origin));
            }
            let me = self.cx.me();
            if hello.from != me
                && hello.introduction.as_ref().is_none_or(|caller| caller.is_sent_to(me))
            {
                seedless.address_reached(&mut self.cx);
            }
        }
        let refused = self.objection(hello);
        if let Some((reason, others)) = refused {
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
            clock: 0,
            identity: None,
        };
        self.cx.turn().welcome(conn, welcome);
        let (from, since) = (hello.from, self.cx.now());
        match hello.purpose {
            Purpose::Link => {
                let member = MemberId { peer: from, incarnation: hello.incarnation };
                self.overlay.link_up(&mut self.cx, conn, member, false);
            }
            Purpose::Errand => {
                let session = Session::NoticeReceived { from, since };
                self.cx.connections.insert_short(since, conn, session);
            }
            Purpose::Sync => {
                let visitor = Remote { conn, addr: from };
                SyncRounds::visit(&mut self.cx, &mut self.gossip, visitor, false);
            }
            Purpose::Ask => {
                let session = Session::QuestionReceived { from, since };
                self.cx.connections.insert_short(since, conn, session);
            }
            _ => {
                self.data.mark_probed();
                self.cx.turn().close(conn);
            }
        }
    }

    /// Returns why this peer refuses a connection, and which other peers it suggests.
    fn objection(&mut self, hello: &Hello) -> Option<(Refused, Vec<Addr>)> {
        let plain = |reason| (reason, Vec::new());
        match (hello.purpose, hello.role) {
            _ if hello.from == self.cx.me() => Some(plain(Refused::Myself)),
            _ if self.network().objection(hello).is_some() => Some(plain(Refused::SeedList)),
            (Purpose::Probe, _) => None,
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

    fn log_refusal(&mut self, hello: &Hello, reason: Refused) {
        use Refused::{Myself, SeedList, WrongIdentity, WrongRole};
        // A peer dials itself if its settings have its own host name, or if it still has an earlier address.
        let is_own_dial = reason == Myself
            && (hello.purpose == Purpose::Probe || hello.incarnation == self.cx.own.incarnation());
        if reason == WrongIdentity && !self.identity_conflicts.record_refusal(&self.cx, hello.from)
        {
            let words = "the caller has a new identity, as after a lost disk; it is accepted \
                         once the old process is known to be gone";
            self.cx.log_reason(
                Severity::Info,
                "link refused",
                "from",
                hello.from,
                words.to_owned(),
            );
        } else if matches!(reason, Myself | SeedList | WrongRole | WrongIdentity) && !is_own_dial {
            let keys =
                vec![("from", hello.from.to_string()), ("reason", reason.words().to_owned())];
            let is_logged = self.cx.allow_line_about(&hello.from);
            let severity = if is_logged { Severity::Warn } else { Severity::Debug };
            self.cx.turn().note(severity, "link refused", keys);
        }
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
        linked.is_none_or(|linked| Some(linked) == identity)
            && self.cx.members.alive(member).is_none_or(|record| record.can_be(identity))
    }

    fn dial_ended(&mut self, conn: Conn, result: Result<(Welcome, ProtocolVersion), OpenFailure>) {
        let error = result.clone().err().map(OpenFailure::into_error);
        self.cx.limits.end_dial(self.cx.now(), conn, error.as_ref());
        let Some(dial) = self.cx.connections.end_dial(conn) else {
            if result.is_ok() {
                self.cx.turn().close(conn);
            }
            return;
        };
        let (to, _) = dial.to();
        let opened = match result {
            Ok((welcome, version))
                if dial.is_answered_by(&welcome) && self.can_be(&to, welcome.identity) =>
            {
                let (mut turn, clocks) = self.cx.turn_with_clocks();
                clocks.observe(&mut turn, to, welcome.clock);
                if let Authority::Peers(seedless) = &mut self.authority {
                    seedless.reached(&mut self.cx, &welcome);
                }
                Ok((welcome, version))
            }
            Ok(_) => {
                self.cx.turn().close(conn);
                Err(OpenError::Garbage)
            }
            Err(failure) => Err(match &mut self.authority {
                Authority::Peers(seedless) => seedless.dial_failed(&mut self.cx, dial, failure),
                _ => failure.into_error(),
            }),
        };
        if let (Dial::Lists(to), Ok((_, version))) = (dial, &opened) {
            list_lookup::request(&mut self.cx, Remote { conn, addr: to }, *version);
        }
        let result = opened.map(|(welcome, _)| welcome);
        self.data.dial_ended(&self.cx, dial, &result);
        if let (Dial::Question { to, .. }, Err(error)) = (dial, &result)
            && error.shows_absence()
        {
            // Where no process runs, there are no writes. A member that is leaving may not have handed its own over.
            let is_leaving =
                matches!(error, OpenError::Refused(refusal) if refusal.reason == Refused::Leaving);
            let writes = (!is_leaving).then(VersionVector::new);
            self.with_order(|order, cx, from| order.answered(cx, from, to, writes.as_ref()));
        }
        let is_probe = matches!(
            dial,
            Dial::Probe(_)
                | Dial::Name(_)
                | Dial::Search(_)
                | Dial::Back(_)
                | Dial::Inquiry { .. }
                | Dial::Near(_)
        );
        if is_probe && result.is_ok() {
            self.cx.turn().close(conn);
        }
        let cx = &mut self.cx;
        match dial {
            Dial::Seed(seed) => {
                let Authority::Seeds(seeds) = &mut self.authority else { return };
                seeds.dial_ended(cx, Remote { conn, addr: seed }, result);
                if seeds.connections().is_connected(&seed) {
                    self.claims.seed_connected(cx, seed);
                }
            }
            Dial::Link(peer) => self.overlay.dial_ended(cx, Remote { conn, addr: peer }, result),
            Dial::Near(peer) => self.overlay.near_probe_ended(cx, &self.detector, peer, &result),
            Dial::Probe(_) => self.detector.probe_ended(cx, conn, result),
            Dial::Notice { to, suspect } => {
                self.detector.notice_dial_ended(cx, conn, to, suspect, result);
            }
            Dial::Sync(peer) => self.sync_rounds.dial_ended(
                cx,
                &mut self.gossip,
                Remote { conn, addr: peer },
                result,
            ),
            Dial::Question { to, command } => {
                self.inspector.dial_ended(cx, conn, to, command, result);
            }
            Dial::Lists(_) => {}
            Dial::Calls(to) => self.calls.dial_ended(cx, Remote { conn, addr: to }, result),
            Dial::Name(name) => {
                if let Authority::Peers(seedless) = &mut self.authority {
                    seedless.name_answered(cx, name, result);
                }
            }
            Dial::Search(_) => {
                if let (Authority::Peers(seedless), Ok(welcome)) = (&self.authority, &result) {
                    seedless.found(cx, welcome);
                }
            }
            Dial::Back(peer) => Reachability::probe_ended(cx, peer, &result),
            Dial::Inquiry { peer, seed } => inquiries::probe_ended(cx, seed, peer, &result),
        }
    }

    /// Handles a message. If it does not belong on its connection, only that connection is closed.
    fn received(&mut self, conn: Conn, message: Envelope) {
        let Some(session) = self.cx.connections.get(conn) else { return };
        if let Session::Seed(seed) = session {
            self.seed_heard(seed);
        }
        let cx = &mut self.cx;
        let result = match (session, message) {
            (Session::Neighbour(_) | Session::Seed(_), Envelope::EarlierRun { ended }) => {
                self.gossip.expect_since(cx.now(), ended);
                Ok(())
            }
            (Session::Seed(_), Envelope::EarlierIncarnation(earlier)) => {
                self.replica.note_earlier_incarnation(&mut self.cx.turn(), earlier);
                Ok(())
            }
            (Session::Neighbour(peer), message) => {
                self.link_received(Remote { conn, addr: peer }, message)
            }
            (Session::Seed(seed), message) => {
                self.seed_received(Remote { conn, addr: seed }, message)
            }
            (
                Session::NoticeSent { to: from, .. } | Session::NoticeReceived { from, .. },
                Base(Message::Detection(message)),
            ) => {
                self.detector.received(cx, Remote { conn, addr: from }, message);
                Ok(())
            }
            (Session::Sync { .. }, Base(Message::Broadcast(Broadcast::Gossip(gossip)))) => {
                self.gossip_received(conn, gossip, Some(VersionVector::new()))
            }
            // A guest makes no offers, so it would send messages that are on their way.
            (Session::Sync { .. }, Base(Message::AntiEntropy(AntiEntropy::Digest { .. })))
                if self.gossip.is_receiving(cx.now()) =>
            {
                cx.turn().send(conn, Envelope::SyncDeclined);
                cx.turn().close(conn);
                return self.connection_lost(conn, false);
            }
            (Session::Sync { .. }, Envelope::Custody(Custody::History(history))) => {
                self.gossip.on_history(&mut cx.turn(), conn, history);
                Ok(())
            }
            (Session::Sync { .. }, Envelope::SyncDeclined) => {
                cx.turn().close(conn);
                return self.connection_lost(conn, false);
            }
            (Session::Sync { .. }, Base(Message::AntiEntropy(message))) => {
                self.sync_received(conn, message)
            }
            (Session::QuestionSent { command, .. }, Base(Message::Inspection(message))) => {
                self.inspector.answer_received(cx, command, message)
            }
            (Session::QuestionSent { to, .. }, Envelope::Custody(Custody::State(state))) => {
                self.state_received(to, &state)
            }
            (Session::QuestionSent { to, .. }, Envelope::Custody(Custody::Blocked(is_blocked))) => {
                self.data.set_blocked(to, is_blocked);
                Ok(())
            }
            (Session::QuestionSent { to, .. }, Envelope::Custody(Custody::Unconfirmed(first)))
                if first.is_sane() =>
            {
                let first = [(first.replica, first.count)].into_iter().collect();
                self.order.poll.unconfirmed_reported(to, &first);
                Ok(())
            }
            (Session::QuestionSent { to, .. }, Envelope::Custody(Custody::Recovered)) => {
                self.order.poll.recovery_reported(to);
                Ok(())
            }
            (
                Session::QuestionReceived { .. },
                Envelope::ListLookup(ListLookup::Request { known }),
            ) => {
                let connected_seeds = self.seeds_reachable();
                list_lookup::answer(&mut self.cx, connected_seeds, conn, known);
                Ok(())
            }
            (Session::ListsRequested { .. }, Envelope::ListLookup(ListLookup::Lists(lists))) => {
                match &mut self.authority {
                    Authority::Seeds(seeds) => seeds.member_lists_received(cx, conn, &lists),
                    _ => Err(Breach),
                }
            }
            (_, Envelope::Call(call)) => {
                self.ordered_received(conn, session, Ordered::Call(call, VersionVector::new()))
            }
            (_, Envelope::Ordered(message)) => self.ordered_received(conn, session, *message),
            (Session::QuestionReceived { .. }, Base(Message::Inspection(message))) => {
                if message == Inspection::AskWrites {
                    self.send_first_state(conn);
                    if self.replica.is_recovered() {
                        self.cx.turn().send(conn, Custody::Recovered);
                    }
                    for (replica, count) in self.replica.first_unconfirmed().iter() {
                        let first = Dot { replica: replica.clone(), count };
                        self.cx.turn().send(conn, Custody::Unconfirmed(first));
                    }
                }
                inspect::question_received(
                    &mut self.cx,
                    &mut self.replica,
                    self.gossip.list(),
                    conn,
                    message,
                )
            }
            _ => Err(Breach),
        };
        if result.is_err() {
            self.cx.turn().close_for_breach(conn, session.peer());
            self.connection_lost(conn, false);
        }
    }

    /// Notes any bytes of a seed.
    pub(super) fn seed_heard(&mut self, seed: Addr) {
        if let Authority::Seeds(seeds) = &mut self.authority {
            seeds.connections_mut().mark_answering(&seed);
        }
        self.contact.seed_answered(self.cx.now());
    }

    /// Handles a message of a seed.
    fn seed_received(
        &mut self,
        Remote { conn, addr: seed }: Remote,
        message: Envelope,
    ) -> Result<(), Breach> {
        let (cx, Authority::Seeds(seeds)) = (&mut self.cx, &mut self.authority) else {
            return Err(Breach);
        };
        match message {
            Base(Message::ToPeer(message)) => return seeds.received(cx, seed, message),
            Envelope::ListNews(ListNews::Addresses(addresses)) => {
                seeds.addresses_received(cx, &addresses)
            }
            Envelope::ToClaimant(message) => self.claims.received(cx, seed, message),
            Envelope::Inquiry(Inquiry::Question { peer, within }) => {
                inquiries::asked(cx, conn, peer, within)
            }
            Base(Message::Ping(number)) => {
                let (mut turn, clocks) = cx.turn_with_clocks();
                clocks.observe_ping(&mut turn, seed, number);
                seeds.connections_mut().send(cx, seed, Message::Pong(number));
            }
            // The ping followed a slow handshake, a correction of this peer's clock, or a silence of the seed.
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

    /// Handles a message that arrived over a link.
    fn link_received(&mut self, link: Remote, message: Envelope) -> Result<(), Breach> {
        self.neighbour_heard(link.conn);
        let (cx, Remote { conn, addr: peer }) = (&mut self.cx, link);
        self.overlay.mark_heard(cx, &peer);
        self.contact.reset(cx.now());
        match message {
            Base(Message::Broadcast(message)) => return self.broadcast_received(link, message),
            Envelope::Flow(signal) => return self.signal_received(link, signal),
            Envelope::Burst(burst) => return self.gossip.on_burst(conn, burst),
            Base(Message::AntiEntropy(message)) => return self.sync_received(conn, message),
            Base(Message::Tags(message)) => {
                let paths = self.gossip.paths(cx.now());
                return self.tags.received(cx, conn, message, &paths);
            }
            Envelope::Ordered(message) => {
                return self.ordered_received(conn, Session::Neighbour(peer), *message);
            }
            Envelope::TagSync(message) => return self.tags.sync_received(cx, conn, message),
            Envelope::MemberSum(sum) => match &mut self.authority {
                Authority::Peers(seedless) => seedless.sum_received(cx, conn, sum),
                _ => return Err(Breach),
            },
            Base(Message::StoreSync(message)) => return self.store_received(link, message.into()),
            Envelope::Exchange(step) => return self.store_received(link, step.into()),
            Envelope::Progress(message) => {
                return self.store_received(link, ReplicaMessage::Progress(message));
            }
            Envelope::Needs(members) => {
                self.needs.received(cx, link, members)?;
                self.gossip.set_checked(conn, self.needs.checks_signatures(link));
                self.meet_needs();
            }
            Envelope::Slow(report) => {
                lag::spread(cx, Some(conn), *report);
                if report.peer == peer {
                    self.fill_links();
                }
            }
            Envelope::Poll(poll) => return self.poll_received(conn, poll),
            Envelope::Custody(message) => return self.custody_received(link, message),
            Base(Message::Members(message)) => {
                return self.members_received(link, message, Vec::new());
            }
            Envelope::Members { message, foundings } => {
                return self.members_received(link, message, foundings);
            }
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
            // That is the same report before protocol version 12.
            Base(Message::Detection(Detection::Witness { peer: probed, incarnation }))
                if cx.peers_decide()
                    && probed == cx.me()
                    && !cx.connections.has(conn, Ability::ReportsNotReached) =>
            {
                let report = Envelope::NotReached { address: probed, incarnation };
                return self.link_received(link, report);
            }
            Base(Message::Detection(message)) => self.detector.received(cx, link, message),
            Base(Message::Parting(message)) => {
                match message {
                    Parting::Leaving => {
                        cx.turn().note(
                            Severity::Info,
                            "neighbour has left",
                            vec![("peer", peer.to_string())],
                        );
                        let neighbour = cx.neighbours.get(&peer);
                        let incarnation = neighbour.map(|neighbour| neighbour.incarnation);
                        self.detector.departs(cx, peer, incarnation);
                        self.neighbour_stops(link);
                    }
                    Parting::Unlink => {}
                }
                self.cx.turn().close(conn);
                self.connection_lost(conn, false);
            }
            Base(Message::Ping(number)) => {
                self.pings.ping_received(cx.now(), conn, number);
                self.gossip.uplink.set_return_delay(conn, self.pings.last_delay(conn));
                let (mut turn, clocks) = cx.turn_with_clocks();
                clocks.observe_ping(&mut turn, peer, number);
                turn.note(Severity::Debug, "ping received", vec![("from", peer.to_string())]);
                if self.gossip.is_busy(cx.now())
                    && cx.connections.has(conn, Ability::TakesDelayHints)
                {
                    cx.turn().send(conn, Signal::Busy);
                }
                cx.turn().send(conn, Message::Pong(number));
            }
            Base(Message::Pong(number)) => {
                cx.turn().note(Severity::Debug, "pong received", vec![("from", peer.to_string())]);
                self.tags.pong_received(cx.now(), conn);
                if let Some(sample) = self.pings.round_trip(cx, number) {
                    self.round_trip_measured(link, sample);
                    self.with_hand_over(|hand_over, cx, own| {
                        hand_over.ping_answered(cx, own, link, sample)
                    });
                }
            }
            Base(
                Message::ToSeed(_)
                | Message::ToPeer(_)
                | Message::Council(_)
                | Message::Reconfiguration(_)
                | Message::Claims(_)
                | Message::Calls(_)
                | Message::Inspection(_),
            )
            | Envelope::ToVoter { .. }
            | Envelope::ToClaimant(_)
            | Envelope::Inquiry(_)
            | Envelope::EarlierRun { .. }
            | Envelope::EarlierIncarnation(_)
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

    /// Handles the end of a connection. `unexpected` if neither side closed it on purpose.
    pub(super) fn connection_lost(&mut self, conn: Conn, unexpected: bool) {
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
            Some(Session::Sync { .. }) => self.gossip.link_down(conn),
            Some(Session::QuestionSent { command, .. }) => {
                self.inspector.failed(cx, command, "it hung up without an answer");
            }
            Some(Session::CallsSent(_) | Session::CallsReceived { .. }) => {
                self.calls.connection_lost(cx, conn, "it hung up without an answer");
            }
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
