//! Passes each input of a seed to the part that handles it: connections, messages and commands.
//!
//! The session of a connection decides which messages may arrive over it. Any other message is a
//! [breach](Breach) of the protocol, which closes the connection.

use super::ballot::{Accept, BallotId};
use super::bootstrap::MAX_FOUNDERS;
use super::context::SeedContext;
use super::death_detection::DeathReport;
use super::event::SeedEvent;
use super::goals::own_intent;
use super::reconfiguration::send_lists;
use super::seed_connections::{DialResult, PeerSession, SeedSession};
use super::status::{MAX_NEIGHBOURS, Outcome};
use super::{SeedParts, adoption, registry_sync};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::machine::commands::{AboutSeeds, SeedCommand};
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::Input;
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::message::Envelope::{self, Base};
use crate::proto::message::inquiry::Inquiry;
use crate::proto::message::seed_lists::ListNews;
use crate::proto::message::{
    Breach, Council, Hello, Message, Purpose, Reconfiguration, Refused, Role, ToSeed, Welcome,
};

impl SeedParts {
    /// Passes an input from the host to the part that handles it. The caller then delivers the
    /// events that the part has reported.
    pub(super) fn input(&mut self, cx: &mut SeedContext<'_>, input: Input<SeedCommand>) {
        match input {
            Input::Start => self.start(cx),
            Input::Incoming { conn, hello, .. } => self.incoming(cx, conn, &hello),
            Input::Opened { conn, welcome, .. } => self.opened(cx, conn, Ok(welcome)),
            Input::OpenFailed { conn, error } => self.opened(cx, conn, Err(error.into_error())),
            Input::Received { conn, message } => self.received(cx, conn, message),
            Input::Closed { conn } => self.closed(cx, conn),
            Input::Dropped { conns } => {
                conns.into_iter().for_each(|conn| _ = self.end_session(cx, conn))
            }
            Input::Congested { .. } | Input::Relieved { .. } | Input::Tick => {}
            // `SeedMachine::handle` takes these itself, because they run no timers.
            Input::ClockSet { .. }
            | Input::DiskRoom(_)
            | Input::DiskSynced(_)
            | Input::Arriving { .. } => {}
            Input::DiskStalled(is_stalled) => {
                cx.connections.set_disk_stalled(&mut cx.turn, is_stalled)
            }
            Input::Persisted { batch } => {
                cx.events.extend(cx.writes.persisted(batch).into_iter().map(SeedEvent::Persisted));
            }
            Input::Command(SeedCommand::Stop) => {
                // Releases of locks may still wait for their write.
                self.claims.write_delayed(cx);
                cx.turn.stopped();
            }
            Input::Command(SeedCommand::Seeds(AboutSeeds::Config { read, identities })) => {
                self.lists.configure(cx, read, identities);
            }
            Input::Command(SeedCommand::Seeds(AboutSeeds::Reached { seed, at })) => {
                // The host has reached a seed with a host name. The processes that have dialled
                // this seed can try that address, too.
                if cx.electorate.network_mut().add_reached(seed, at) {
                    let news = ListNews::Addresses(vec![(seed, at)]);
                    cx.turn.send_many(cx.connections.incoming(), news);
                }
            }
        }
    }

    /// Answers the hello of a process that has opened a connection: a peer, another seed, or a
    /// process that probes this seed. The caller is either refused, or welcomed and sent what it
    /// lacks.
    fn incoming(&mut self, cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
        // A rival is a seed that has founded a second network although this seed had one.
        let is_rival = adoption::is_rival(cx, hello);
        if let Some(reason) = self.refusal(cx, hello, is_rival) {
            cx.refuse(conn, hello, reason);
            return;
        }

        // A process that only probes this seed has not proven its address, so its clock is ignored.
        if hello.purpose != Purpose::Probe {
            cx.log.clocks.observe(&mut cx.turn, hello.from, hello.clock);
        }

        // Seeds have no incarnation. `welcome` fills in the clock, and the receiver's host fills in
        // the identity that the handshake has proved.
        let welcome = Welcome {
            role: Role::Seed,
            from: cx.electorate.me(),
            incarnation: 0,
            leaving: false,
            clock: 0,
            identity: None,
        };
        cx.turn.welcome(conn, welcome);

        // A rival only learns of the earlier network, so that it can give its own up.
        if is_rival {
            let founders = self.bootstrap.founders();
            let lists = cx.electorate.network().lists_after(0);
            cx.connections.add_foreign_call(conn, hello.from);
            return cx.turn.send(conn, ListNews::Earlier { founders, lists });
        }

        if hello.purpose != Purpose::Probe {
            send_lists(cx, conn, hello);
        }
        match hello.purpose {
            Purpose::Membership => {
                let session = PeerSession {
                    peer: hello.from,
                    identity: hello.identity,
                    last_message: cx.turn.now,
                };
                cx.connections.set_peer(conn, session);
                self.disks.peer_connected(cx, conn, self.claims.has_voted());
            }
            Purpose::Council => self.seed_called(cx, conn, hello),
            // A probe ends with the welcome.
            _ => cx.turn.close(conn),
        }
    }

    /// Returns the reason to refuse a process that has opened a connection, or `None` to welcome
    /// it. `is_rival` is true for a seed that has founded a second network although this one
    /// existed.
    ///
    /// As a side effect, this seed may dial a caller that has a newer seed list.
    fn refusal(
        &mut self,
        cx: &mut SeedContext<'_>,
        hello: &Hello,
        is_rival: bool,
    ) -> Option<Refused> {
        if hello.from == cx.electorate.me() {
            return Some(Refused::Myself);
        }

        // A caller whose seed list is of another network is refused. A rival is welcomed all the
        // same, so that it can be sent this network's lists and give its own up.
        if is_rival {
            return None;
        }
        if cx.electorate.refusal(hello).is_some() {
            return Some(Refused::SeedList);
        }

        match (hello.purpose, hello.role) {
            (Purpose::Probe, _) | (Purpose::Membership, Role::Peer) => None,
            (_, Role::Seed) if !cx.electorate.network().can_be(&hello.from, hello.identity) => {
                Some(Refused::WrongIdentity)
            }
            // A caller that wants to talk as a seed has to be one, or have a reason to be admitted.
            (Purpose::Council, Role::Seed) => {
                let is_admitted =
                    cx.connections.contains(&hello.from) || self.lists.admits(cx, hello);
                if is_admitted { None } else { Some(Refused::WrongRole) }
            }
            _ => Some(Refused::WrongRole),
        }
    }

    /// Handles a connection that another seed has opened, and sends that seed what it may have
    /// missed: votes on locks, a summary of the registry, the links of members, and open proposals.
    ///
    /// All this goes over the new connection only. Otherwise an impostor could reconnect
    /// repeatedly, and make this seed flood the real one.
    fn seed_called(&mut self, cx: &mut SeedContext<'_>, conn: Conn, hello: &Hello) {
        let seed = hello.from;
        cx.connections.add_call(&mut cx.turn, Remote { conn, addr: seed }, hello.identity);
        // That seed is evidently running, so dial it without waiting for the backoff.
        cx.connections.dial(&mut cx.turn, cx.electorate, seed);

        // The votes on locks go first, so a seed that has compared its registry also has the votes.
        if let Some(table) = self.claims.table(cx.turn.now) {
            cx.turn.send(conn, table);
        }

        // A removed seed that was restarted is empty until it receives the seed list in force. A
        // comparison would report that, and another empty seed could then count it towards founding
        // a second network.
        if !self.lists.is_removed_and_lacks_list(cx.electorate) {
            let comparison = self.sync.first_comparison(cx, &self.bootstrap);
            cx.turn.send(conn, comparison);
            // The seeds and identities that this seed wants in the next seed list.
            if let Some(intent) = own_intent(cx) {
                cx.turn.send(conn, intent);
            }
        }

        for frame in self.links.all() {
            cx.turn.send(conn, Council::LinkReports(frame));
        }

        // Proposals carry the number of the seed list in force.
        let list = cx.electorate.network().told_number();
        for propose in self.proposals.messages(list) {
            cx.turn.send(conn, propose);
        }
    }

    /// Handles the result of this seed's attempt to open a connection. That is a probe for a vote,
    /// a probe of a member that may be dead, or a dial of another seed.
    fn opened(&mut self, cx: &mut SeedContext<'_>, conn: Conn, result: OpenResult) {
        // A probe needs only the handshake.
        let is_for_vote = self.judge.is_probe(conn);
        let is_for_death = self.deaths.is_probe(conn);
        if (is_for_vote || is_for_death)
            && let Ok(welcome) = &result
        {
            cx.turn.close(conn);
            self.accusations
                .refute(MemberId { peer: welcome.from, incarnation: welcome.incarnation });
        }

        if is_for_vote {
            self.judge.probe_ended(cx, &self.deaths, conn, &result);
            cx.events.push(SeedEvent::VoteProbeEnded);
            return;
        }
        if is_for_death {
            self.deaths.probe_ended(cx, conn, &result);
            return;
        }

        match cx.connections.opened(&mut cx.turn, cx.electorate.network_mut(), conn, result) {
            DialResult::Seed { seed, clock } => {
                cx.log.clocks.observe(&mut cx.turn, seed, clock);
                let keys = vec![("seed", seed.to_string())];
                cx.turn.note(Severity::Info, "seed connected", keys);
                // The first answer of a seed fixes the identity that is expected at its address.
                // Close the connections that have claimed that address with another identity.
                cx.connections.follow_pins(&mut cx.turn, cx.electorate.network_mut());
            }
            DialResult::Failed { seed, error } => {
                cx.note_unreachable(seed, &error);
                self.bootstrap.dial_failed(cx, seed, &error);

                // A removed seed that was restarted waits to receive the list in force. A seed that
                // refuses it as no seed will never send that list. So it retires now.
                let is_unwanted = matches!(
                    error,
                    OpenError::Refused(refusal) if refusal.reason == Refused::WrongRole
                );
                if is_unwanted && self.lists.is_removed_and_lacks_list(cx.electorate) {
                    self.lists.retire(cx);
                }
            }
            DialResult::Nothing => {}
        }
    }

    /// Handles the end of a connection. If it was that of a member, the member may have died.
    fn closed(&mut self, cx: &mut SeedContext<'_>, conn: Conn) {
        if let Some(SeedSession::FromPeer(session)) = self.end_session(cx, conn)
            && session.is_member(cx.registry)
        {
            self.deaths.connection_closed(cx, session.peer);
            self.judge.connection_changed(cx, &self.deaths, session.peer);
        }
    }

    /// Forgets a connection that has ended, and returns its session. A peer leaves the lines for
    /// locks.
    fn end_session(&mut self, cx: &mut SeedContext<'_>, conn: Conn) -> Option<SeedSession> {
        let session = cx.connections.closed(&mut cx.turn, conn)?;
        match session {
            SeedSession::ToSeed(seed) | SeedSession::FromSeed(seed) => {
                self.lists.caller_gone(cx, &seed);
            }
            SeedSession::FromPeer(_) => self.claims.drop_absent(cx, Some(conn)),
        }
        Some(session)
    }

    /// Handles a message according to the session of its connection. A message that does not belong
    /// there is a breach of the protocol, and closes the connection.
    fn received(&mut self, cx: &mut SeedContext<'_>, conn: Conn, message: Envelope) {
        let Some(session) = cx.connections.session(conn) else { return };
        if let SeedSession::FromPeer(session) = session
            && session.is_member(cx.registry)
            && let Some(incarnation) =
                cx.registry.get(&session.peer).map(|record| record.incarnation)
        {
            cx.member_runs(session.peer);
            self.accusations.refute(MemberId { peer: session.peer, incarnation });
        }

        let result = match (session, message) {
            (session, Base(Message::Ping(number))) => {
                // The number of a ping is the sender's wall clock.
                cx.log.clocks.observe_ping(&mut cx.turn, session.with(), number);
                cx.turn.send(conn, Message::Pong(number));
                Ok(())
            }
            (SeedSession::ToSeed(seed), message) => self.received_from_seed(cx, seed, message),
            (SeedSession::FromPeer(session), message) => {
                self.received_from_peer(cx, conn, session, message)
            }
            // Any process can dial this seed and claim to be a seed. Only by dialling a seed's
            // address does this seed know who answers. So seeds send nothing but pings and pongs
            // over a connection that they have opened.
            (SeedSession::FromSeed(_), Base(Message::Pong(_))) => Ok(()),
            (SeedSession::FromSeed(_), _) => Err(Breach),
        };

        if result.is_err() {
            cx.turn.close_for_breach(conn, Some(session.with()));
            self.closed(cx, conn);
        }
    }

    /// Passes a message from a seed that this seed has dialled to the part that handles it. Fails
    /// if seeds do not send such a message, or if it is malformed.
    fn received_from_seed(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        message: Envelope,
    ) -> Result<(), Breach> {
        cx.connections.received(cx.turn.now, &seed);

        match message {
            Base(Message::Council(message)) => self.seed_message(cx, seed, message)?,
            Base(Message::Reconfiguration(message)) => {
                self.lists.received(cx, &self.bootstrap, seed, message);
            }
            Base(Message::Claims(message)) => self.claims.seed_message(cx, seed, message)?,
            Base(Message::Pong(number)) => cx.pong_received(seed, number),
            Envelope::ListNews(news) => self.lists.news_received(cx, &self.bootstrap, seed, news),
            Envelope::DeathVote(vote) => {
                if cx.electorate.is_seed(&seed) {
                    self.accusations.add_vote(cx.turn.wall(), seed, *vote);
                }
            }
            Envelope::Rejection(rejection) => {
                if let Some(outcome) = Outcome::reported(cx, seed, *rejection) {
                    self.history.add(outcome);
                }
            }
            Envelope::DiskStalled(is_stalled) => cx.connections.disk_reported(&seed, is_stalled),
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Passes a message from a peer to the part that handles it. Fails if this peer may not send
    /// such a message, or if it is malformed.
    fn received_from_peer(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        session: PeerSession,
        message: Envelope,
    ) -> Result<(), Breach> {
        // The message is a sign of life.
        let session = PeerSession { last_message: cx.turn.now, ..session };
        cx.connections.set_peer(conn, session);

        match message {
            Base(Message::ToSeed(message)) => self.peer_message(cx, conn, &session, message)?,
            Envelope::ToVoter { list, message } => {
                let from = Remote { conn, addr: session.peer };
                let is_member = session.is_member(cx.registry);
                let founded = self.bootstrap.founded();
                self.claims.peer_message(cx, from, is_member, founded, list, message)?;
            }
            Envelope::ListNews(ListNews::Forgotten(lists)) => {
                self.lists.forgotten_received(cx, &lists);
            }
            Envelope::DataDisks(report) => self.disks.received(cx, &session, report)?,
            // A peer may report only its own slowness.
            Envelope::Slow(report) if report.peer == session.peer => {
                if session.is_member(cx.registry) {
                    self.slow_members.add(cx.turn.now, *report);
                }
            }
            Envelope::Inquiry(Inquiry::Answer { peer, sighting }) => {
                self.deaths.answered(cx, conn, session.peer, peer, sighting);
            }
            Base(Message::Pong(number)) => {
                cx.pong_received(session.peer, number);
                // A vote on the death of this member may wait for the answer.
                self.judge.connection_changed(cx, &self.deaths, session.peer);
            }
            _ => return Err(Breach),
        }
        Ok(())
    }

    /// Handles a peer's message about membership: a report of its links or of a death, or a
    /// request. Fails if the peer reports a death in the name of another member. A report of links
    /// in another's name is only ignored.
    fn peer_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        session: &PeerSession,
        message: ToSeed,
    ) -> Result<(), Breach> {
        // Any process can claim an address. If a member lives there, only a process with that
        // member's identity may report for it.
        let peer = session.peer;
        let member = cx.registry.alive(&peer);
        let is_owner = member.is_none_or(|record| record.can_be(session.identity));

        match message {
            ToSeed::Links { number, neighbours } => {
                if is_owner {
                    if neighbours.len() > MAX_NEIGHBOURS {
                        cx.turn.over_limit(Limit::Neighbours, Some(peer));
                    }
                    self.links.report(cx.registry, peer, number, neighbours);
                }
                Ok(())
            }
            ToSeed::DeadNode { .. } if !is_owner => Err(Breach),
            ToSeed::DeadNode { peer: dead, incarnation, .. } => {
                let report = DeathReport { conn, reporter: peer, dead, incarnation };
                self.keep_report(cx, &report);
                self.deaths.report(cx, &report);
                Ok(())
            }
            request => {
                // Joins soon after this seed's start suggest that all members restart, as after a
                // power cut. The missing ones are probably still starting, so this seed delays its
                // search for dead members.
                if matches!(request, ToSeed::Register { .. }) {
                    self.deaths.join_requested(cx);
                }
                self.requests.request(cx, &self.proposals, conn, session, is_owner, request)
            }
        }
    }

    /// Keeps a member's report about another one for operators, also if the death is decided already.
    fn keep_report(&mut self, cx: &SeedContext<'_>, report: &DeathReport) {
        let DeathReport { reporter, dead, incarnation, .. } = *report;
        let is_known = cx.registry.get(&dead).is_some_and(|it| it.incarnation == incarnation);
        if is_known && reporter != dead && cx.registry.alive(&reporter).is_some() {
            let member = MemberId { peer: dead, incarnation };
            self.accusations.add_report(cx.turn.now, cx.turn.wall(), member, reporter);
        }
    }

    /// Handles a message about the registry from another seed, or from a candidate that may become
    /// one. It has arrived on a connection that this seed opened. Fails if the message is
    /// malformed.
    fn seed_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        message: Council,
    ) -> Result<(), Breach> {
        let ballot_id = |ballot| BallotId { proposer: seed, ballot };
        // The number of the seed list in force here, or 0 if this seed has only its CONFIG.
        let own_list = cx.electorate.network().told_number();
        let is_seed = cx.electorate.is_seed(&seed);

        match message {
            // The steps of a comparison of registries. A candidate may take part in these, and in
            // nothing else.
            Council::Compare { count, digest, standing: stage, founders, list } => {
                self.list_number_received(cx, &seed, list);
                if founders.len() > MAX_FOUNDERS {
                    return Err(Breach);
                }
                if is_seed {
                    self.bootstrap.founders_received(cx, seed, stage, count, &founders);
                }
                self.sync.compare(cx, &self.bootstrap, seed, (count, digest), stage);
                self.lists.seed_reported(cx);
            }
            Council::Branches(branches) => {
                return self.sync.branches_received(cx, &seed, &branches);
            }
            Council::Leaves(leaves) => return self.sync.leaves_received(cx, &seed, &leaves),
            Council::Holdings { leaves, more } => {
                self.sync.holdings_received(cx, &seed, leaves, more);
            }
            Council::Records { mut records, wanted, done } => {
                // A candidate may request records, but its own do not count.
                if !is_seed {
                    records.clear();
                }
                self.sync.records_received(cx, seed, records, &wanted, done);
            }
            _ if !is_seed => {}

            // A vote counts only under the seed list under which it was given, so messages under
            // another list are dropped. `list_number_received` sends a seed that is behind the new
            // list, and then the open proposals again. `StaleVotes` is a defect that only tests
            // plant.
            Council::Propose { list, .. } | Council::Vote { list, .. }
                if list != own_list && cx.electorate.flaw() != Flaw::StaleVotes => {}
            // This seed would count the acknowledgement by an outdated list. It repeats its open
            // commits once it has the new one.
            Council::Committed { list, .. } if list > own_list => {}

            // The steps of a ballot.
            Council::Propose { ballot, change, .. } => {
                self.judge.judge(cx, &self.deaths, change, ballot_id(ballot));
            }
            Council::Vote { ballot, accept, reason, known, signature, .. } => {
                let vote = if accept { Ok(Accept { reason, signature }) } else { Err(reason) };
                self.proposals.vote_received(cx, ballot, seed, vote, known);
            }
            Council::Commit { ballot, peer, record, decision } => {
                self.sync.commit_received(cx, ballot_id(ballot), peer, record, decision);
            }
            Council::Committed { ballot, .. } => self.proposals.acknowledged(cx, ballot, seed),

            // The steps that remove the records of members that are long gone.
            Council::Expire { round, records } => {
                self.sync.expire_received(cx, seed, round, records);
            }
            Council::Expired { round } => self.sync.expired_received(cx, &seed, round),
            Council::Forget(lives) => registry_sync::remove(cx, lives),

            Council::LinkReports(reports) => {
                for report in reports {
                    self.links.add(cx.registry, report);
                }
            }
        }
        Ok(())
    }

    /// Handles the seed list number that `seed` reports. If that seed is behind, sends it the newer
    /// lists. If it has just caught up, resends the open proposals, which it has not voted on.
    fn list_number_received(&mut self, cx: &mut SeedContext<'_>, seed: &Addr, number: u64) {
        let before = cx.connections.set_list(seed, number);
        let ours = cx.electorate.network().told_number();
        let has_caught_up = number == ours && before != number;

        if number < ours {
            let lists = cx.electorate.network().lists_after(number);
            cx.send(seed, Reconfiguration::InForce(lists));
        } else if has_caught_up && cx.electorate.is_listed() {
            for propose in self.proposals.messages(ours) {
                cx.send(seed, propose);
            }
        }
    }
}
