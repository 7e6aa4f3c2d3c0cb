//! Finds the other peers of a network without seeds, and admits or removes them for an operator.
//!
//! A peer keeps dialling removed members, and peers in its settings that it has never seen. So two
//! halves of a network that took each other for dead join again. A peer of another network at such
//! an address refuses the link (`strangers`). Once two peers are linked, [`ListExchange`] brings
//! their member lists into agreement.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;

use super::host_names::HostNames;
use super::list_exchange::{self, ListExchange, record_now};
use super::reachability::Reachability;
use super::search;
use super::strangers::{self, Strangers};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::OpenFailure;
use crate::proto::machine::operator::OperatorReply;
use crate::proto::machine::{OpenError, OpenResult, Remote};
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::lineage::{Founding, Origin};
use crate::proto::message::{Members, Purpose, Refused, Welcome};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;
use crate::proto::peer::data_state::DataState;
use crate::proto::peer::event::{AwaitedReply, PeerEvent};
use crate::proto::peer::failure_detector::FailureDetector;

/// Time after its loss for which a peer is searched for, unless it is a contact. It covers a
/// reboot.
const SEARCH_TIME: Duration = Duration::from_secs(600);

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Look for peers that were given by host name.
    FindNames,
    /// Probe lost peers.
    Search,
    /// Probe the contacts that have not been seen to run.
    ProbeContacts,
}

/// Membership without seeds: which peers this one dials, and which it lets in.
///
/// A *contact* is a peer that an operator has named: in the settings, or by admitting it here.
///
/// A call that can add or end another member goes through this type, because a lost member has to
/// be searched for. Other calls about records go to `exchange` directly.
#[derive(Debug, Default)]
pub(crate) struct Seedless {
    /// The contacts that have an IP address. Each is dialled while it is not a member.
    contacts: BTreeSet<Addr>,
    names: HostNames,
    /// The addresses that an operator has admitted here. The first answer may show that the
    /// admission has to be repeated, for the peer behind an alias or for a removed one.
    admitted: BTreeSet<Addr>,
    strangers: Strangers,
    pub reachability: Reachability,
    pub exchange: ListExchange,
    /// The neighbours before a restart. They may have newer data than this peer's disk.
    earlier_neighbours: Vec<Addr>,
    timers: Timers<Timer>,
}

impl Seedless {
    pub(crate) fn set_earlier_neighbours(&mut self, neighbours: Vec<Addr>) {
        self.earlier_neighbours = neighbours;
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next().into_iter().chain(self.strangers.warn_at()).min()
    }

    /// Handles the timer that is due first.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::FindNames)) => self.find_names(cx),
            Some((_, Timer::Search)) => self.search(cx),
            Some((_, Timer::ProbeContacts)) => self.probe_unseen_contacts(cx),
            // The only other timer is for the warnings about other networks.
            None => self.strangers.warn(cx, is_named(&self.contacts, &self.names)),
        }
    }

    /// Whether this peer names other peers.
    pub(crate) fn has_contacts(&self) -> bool {
        !self.contacts.is_empty() || !self.names.is_empty()
    }

    /// Whether the wait for contacts given by host name is over.
    pub(crate) fn are_names_tried(&self, now: Time) -> bool {
        self.names.are_tried(now)
    }

    /// Starts a peer without seeds. It is a member at once, and begins to look for the others: its
    /// `contacts` from the settings, and the peers that it knew before a restart.
    pub(crate) fn start(&mut self, cx: &mut Context, contacts: Vec<Addr>) {
        let me = cx.me();
        cx.own.gain_registration();
        self.reachability.reset(cx.now());
        let record = record_now(cx, cx.own.incarnation(), Status::Alive);
        cx.members.edit().merge(me, record);

        // A contact with an IP address is listed at once, with incarnation 0 until it is seen to
        // run. It may link whatever its network, and the failure detector gives it time to start.
        let others = contacts.into_iter().filter(|peer| *peer != me);
        let (names, contacts): (Vec<Addr>, Vec<Addr>) = others.partition(Addr::is_of_name);
        for peer in &contacts {
            let record = record_now(cx, 0, Status::Alive);
            cx.members.edit().merge(*peer, record);
            cx.lineage.name(*peer);
            cx.report(PeerEvent::Expected(*peer));
        }
        self.contacts.extend(contacts);

        // A contact with a host name is listed only once a probe has shown its address.
        self.names.begin(cx.now() + cx.config.detection.suspect_timeout, names);
        self.find_names(cx);

        self.recall_members(cx);
        self.schedule_search(cx);
        cx.report(PeerEvent::MembersChanged);
    }

    /// Looks for the peers that this peer knew before its restart.
    fn recall_members(&mut self, cx: &mut Context) {
        // They are listed as dead until they answer. Dead members are dialled again and again.
        let neighbours = std::mem::take(&mut self.earlier_neighbours);
        for peer in cx.lineage.take_remembered().iter().chain(&neighbours) {
            if cx.members.get(peer).is_none() && peer.is_for_peers() {
                let record = record_now(cx, 0, Status::Dead);
                cx.members.edit().merge(*peer, record);
            }
        }

        // The earlier neighbours are dialled at once, because they may have newer data than this
        // peer's disk.
        for peer in neighbours {
            if peer != cx.me() {
                cx.link_to(peer);
            }
        }
    }

    // Changes of the members.

    /// Handles a neighbour's message about members: merges its records, and the `foundings` that
    /// identify its network.
    ///
    /// The reply is not sent here. It follows the event `RecordsLearned`, once the other parts have
    /// acted on the records (see [`reply`](Self::reply)).
    pub(crate) fn received(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        link: Remote,
        message: Members,
        foundings: Vec<Founding>,
    ) {
        let (records, reply) = match message {
            // The first two are whole lists: an opening one, and the answer to this peer's. The
            // answer also names the writes of the neighbour's store.
            Members::Handshake(records) => (records, AwaitedReply::SendList),
            Members::Peers { records, context, caught_up } => {
                (records, AwaitedReply::Fetch { context, caught_up })
            }
            Members::Changed(records) => (records, AwaitedReply::Nothing),
        };

        self.strangers.learn(cx, link.conn, foundings);
        self.learn(cx, detector, link, records);
        cx.report(PeerEvent::RecordsLearned { link, reply });
    }

    /// Continues after the records of a neighbour were merged: sends this peer's own list if the
    /// neighbour waits for it, or checks the store of which the neighbour has sent the context.
    pub(crate) fn reply(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        data: &DataState,
        Remote { conn, addr: from }: Remote,
        reply: &AwaitedReply,
    ) {
        // The records may have joined two networks. If their stores have no writer in common,
        // `compare_pasts` warns.
        self.strangers.note_past(cx, data.synced_writes().chain([store.context()]));

        // The merge may have ended the link.
        let is_link = cx.connections.is_link(conn);
        match reply {
            AwaitedReply::SendList if is_link => self.exchange.answer_list(cx, store, data, conn),
            AwaitedReply::Fetch { context, .. } if is_link && context.is_sane() => {
                self.strangers.compare_pasts(cx, from, context);
            }
            _ => {}
        }

        cx.report(PeerEvent::RecordsExchanged(from));
    }

    /// Merges the records that a neighbour sent into the member list, and forwards the new ones to
    /// the other neighbours.
    fn learn(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        link: Remote,
        records: Vec<(Addr, Record)>,
    ) {
        let is_newly_admitted = self.admitted.contains(&link.addr)
            && cx.members.alive(&link.addr).is_some_and(|record| record.incarnation == 0);

        let mut learned = self.exchange.merge(cx, detector, link, records);

        // A named address may link from any network only until a member is seen to run there.
        cx.lineage.end_invitations(&cx.members);
        self.names.end_invitations(cx);

        let has_news = learned.forward(cx, link.conn);
        if has_news {
            self.schedule_search(cx);
        }

        // The admitted peer had been removed, of which this one had no record. Only now is the
        // incarnation known that the admission has to override.
        let is_removed = cx.members.get(&link.addr).is_some_and(|own| own.status == Status::Left);
        if is_newly_admitted && is_removed {
            self.admit(cx, link.addr);
        }

        learned.report_deaths(cx, link);
    }

    /// Makes a record known that was just merged into the member list.
    fn spread(&mut self, cx: &mut Context, peer: Addr, record: Record) {
        list_exchange::spread(cx, vec![(peer, record)], None);

        // A member that is gone now has to be searched for.
        self.schedule_search(cx);
    }

    /// Handles a connection that a peer of this network has opened to this peer's address.
    pub(crate) fn address_reached(&mut self, cx: &mut Context) {
        self.reachability.reset(cx.now());
        self.exchange.address_reached(cx);
    }

    /// Records a death that this peer and its witnesses have found, and searches for that member.
    pub(crate) fn death_agreed(&mut self, cx: &mut Context, member: MemberId, witnesses: usize) {
        let is_new = ListExchange::record_death(cx, member, witnesses);
        if is_new {
            self.schedule_search(cx);
        }
    }

    // Other networks.

    /// The [origin](Origin) with which this peer refuses a caller of another network. None if any
    /// network may take this peer in.
    pub(crate) fn origin(
        &self,
        cx: &Context,
        store: &StoreState,
        data: &DataState,
    ) -> Option<Origin> {
        let is_waiting = data.awaits_contacts(cx.now(), self.names.are_tried(cx.now()));
        let named = self.contacts.iter().copied().chain(self.names.addresses());
        strangers::origin(cx, store, named, is_waiting)
    }

    /// Handles a failed dial, which another network may have refused. Returns the error that the
    /// dial ends with.
    pub(crate) fn dial_failed(
        &mut self,
        cx: &mut Context,
        dial: Dial,
        failure: OpenFailure,
    ) -> OpenError {
        let is_named = is_named(&self.contacts, &self.names);
        let error = self.strangers.dial_failed(cx, is_named, dial, failure);

        // The contact is an alias of a process that advertises this peer's address.
        let contact = dial.address();
        if is_refused_as_own(&error) && self.contacts.contains(&contact) {
            self.treat_as_name(cx, contact);
            self.unlist(cx, contact);
            self.name_not_found(cx, contact, &error);
        }
        error
    }

    /// Handles a link that could not be opened, if it was to lead to a contact for the first time.
    pub(crate) fn link_failed(&mut self, cx: &mut Context, peer: Addr, error: &OpenError) {
        if cx.has_seen(&peer) {
            return;
        }

        // A refusal does not show whose it is, so the contact may be an alias. A probe finds out,
        // unless the contact's record arrives over another link before.
        if let OpenError::Refused(refusal) = error
            && matches!(refusal.reason, Refused::Full | Refused::AlreadyLinked | Refused::Leaving)
        {
            self.timers.set_if_unset(Timer::ProbeContacts, cx.now() + search::SEARCH_INTERVAL);
            return;
        }

        let Some((name, _)) = self.names.leads().find(|(_, led_to)| *led_to == peer) else {
            return;
        };
        let reason = error.to_string();
        if cx.is_new_line("named peer not reached", peer, &reason) {
            let keys = vec![
                ("peer", peer.to_string()),
                ("name", name.to_string()),
                ("reason", reason),
                ("advice", advice::CONTACT_UNREACHED.words(cx.config.reader).to_owned()),
            ];
            cx.turn().note(Severity::Warn, "named peer not reached", keys);
        }
    }

    fn probe_unseen_contacts(&self, cx: &mut Context) {
        let unseen = self.contacts.iter().copied().filter(|peer| !cx.has_seen(peer)).collect();
        search::probe(cx, unseen);
    }

    /// Notes that a peer has accepted a connection.
    pub(crate) fn reached(
        &mut self,
        cx: &mut Context,
        &Welcome { from, incarnation, .. }: &Welcome,
    ) {
        self.strangers.forget(&from);
        if cx.members.alive(&from).is_some_and(|record| record.incarnation == incarnation) {
            cx.lineage.end_invitation(from, incarnation);
        }
    }

    /// Number of contacts at which another network answers.
    pub(crate) fn contacts_apart(&self, cx: &Context) -> usize {
        let is_named = is_named(&self.contacts, &self.names);
        self.strangers.apart(cx).filter(|peer| is_named(peer)).count()
    }

    // Finding peers.

    /// Probes the lost peers that are most likely to come back: the [contacts](Seedless), and then
    /// the latest losses. A peer that restarts without data founds a new network unless it is found
    /// at once. Only the oldest members search, to bound the cost.
    fn search(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || !search::is_searcher(cx) {
            return;
        }
        self.exchange.drop_long_gone(cx.now(), cx.members.edit());

        // Incarnation 0 marks a contact that has not been seen to run.
        let contacts = self.contacts.iter().copied();
        let mut lost: Vec<Addr> = contacts
            .filter(|peer| cx.members.alive(peer).is_none_or(|record| record.incarnation == 0))
            .collect();

        // A contact may also be given by host name. It is lost if the member found there is gone.
        lost.extend(self.names.lost(&cx.members));
        lost.extend(self.recent_losses(cx));

        // The search is repeated for as long as any peer is lost.
        if !lost.is_empty() {
            self.schedule_search(cx);
        }
        search::probe(cx, lost);
    }

    /// The members other than contacts that have died or left within [`SEARCH_TIME`], the latest
    /// first. An address that has left without ever having run, as an alias does, is no loss.
    fn recent_losses(&self, cx: &Context) -> impl Iterator<Item = Addr> {
        let recent = self.exchange.gone().filter(|(peer, since)| {
            cx.now().since(**since) < SEARCH_TIME && !self.contacts.contains(peer)
        });
        let mut by_time: Vec<(u64, Addr)> = recent
            .filter_map(|(peer, _)| Some((*peer, cx.members.get(peer)?)))
            .filter(|(_, record)| record.status == Status::Dead || record.incarnation > 0)
            .map(|(peer, record)| (record.at, peer))
            .collect();
        by_time.sort();
        by_time.into_iter().rev().map(|(_, peer)| peer)
    }

    fn schedule_search(&mut self, cx: &Context) {
        self.timers.set_if_unset(Timer::Search, cx.now() + search::SEARCH_INTERVAL);
    }

    /// Handles the answer of a lost peer to the search. Links to that peer, unless it has left in
    /// its present run.
    pub(crate) fn found(&self, cx: &mut Context, welcome: &Welcome) {
        let may_link =
            self.exchange.absence().is_none() && !cx.own.is_leaving() && !welcome.leaving;
        if may_link && !has_left(&cx.members, welcome) {
            cx.link_to(welcome.from);
        }
    }

    /// Dials one of the dead members or of the absent [contacts](Seedless). It runs once in a ping
    /// interval, so that two halves of a network that took each other for dead join again. It also
    /// probes one member that has left, which may have restarted.
    pub(crate) fn call_lost(&mut self, cx: &mut Context) {
        self.exchange.drop_long_gone(cx.now(), cx.members.edit());

        let members = &cx.members;
        let dead = members
            .iter()
            .filter(|(_, record)| record.status == Status::Dead)
            .map(|(peer, _)| *peer);
        let contacts = self.contacts.iter().filter(|peer| is_absent_contact(cx, peer)).copied();
        let lost = dead.chain(contacts).filter(|peer| !cx.neighbours.contains_key(peer)).collect();

        // A contact that has left is among the absent ones already.
        let left = members.iter().filter(|(peer, record)| {
            record.status == Status::Left && **peer != cx.me() && !self.contacts.contains(peer)
        });
        let left = left.map(|(peer, _)| *peer).collect();

        call_one(cx, lost);
        call_one(cx, left);
    }

    /// Dials a peer that has answered a probe in a later incarnation than that of its record. It
    /// has restarted, and may know no other peer.
    pub(crate) fn answered(&self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        if cx.members.get(&peer).is_some_and(|record| record.incarnation < incarnation) {
            cx.link_to(peer);
        }
    }

    /// Probes each host name of the settings at which no member was found, and plans the next
    /// round. The answer shows the IP address of the peer there.
    fn find_names(&mut self, cx: &mut Context) {
        if self.names.is_empty() || cx.own.is_leaving() {
            return;
        }

        // A peer that was removed, or whose address is unreachable, looks for no others.
        let is_member = self.exchange.absence().is_none();
        let missing = if is_member { self.names.missing(&cx.members) } else { Vec::new() };
        let pause = self.names.pause(missing.len(), cx.config.detection.ping_interval);

        for name in missing {
            let dial = Dial::Name(name);
            if !cx.connections.is_dialling(dial) {
                cx.dial(name, Purpose::Probe, dial);
            }
        }

        let pause = cx.jitter(pause);
        self.timers.set(Timer::FindNames, cx.now() + pause);
    }

    /// Takes the present addresses of a host name in the settings.
    pub(crate) fn resolved(&mut self, cx: &mut Context, name: Addr, addresses: Vec<Addr>) {
        if self.names.resolved(cx, name, addresses) {
            self.find_names(cx);
        }
    }

    /// Treats a contact as a host name from now on, because it has turned out to be an alias.
    /// Returns false if the address is neither a contact nor a name.
    pub(crate) fn treat_as_name(&mut self, cx: &Context, address: Addr) -> bool {
        if self.contacts.remove(&address) {
            self.names.add_alias(address);
            self.timers.set_if_unset(Timer::FindNames, cx.now() + search::SEARCH_INTERVAL);
        }
        self.names.is_name(&address)
    }

    /// Ends the record under which an alias was listed before it had answered.
    fn unlist(&mut self, cx: &mut Context, alias: Addr) {
        let Some(listed) = cx.members.get(&alias) else { return };
        if listed.status == Status::Left || cx.has_seen(&alias) {
            return;
        }

        // A leave overrides a death only with a higher incarnation.
        let incarnation = listed.incarnation.saturating_add((listed.status == Status::Dead).into());
        let record = record_now(cx, incarnation, Status::Left);

        // Neighbours may have got the record, and would bring it back unless it has left.
        if cx.neighbours.is_empty() {
            cx.members.edit().remove(&alias);
            cx.report(PeerEvent::MemberForgotten { peer: alias, record });
            cx.report(PeerEvent::MembersChanged);
        } else {
            cx.members.edit().merge(alias, record.clone());
            self.spread(cx, alias, record);
        }
    }

    /// Handles the result of probing a host name or an alias.
    pub(crate) fn name_answered(&mut self, cx: &mut Context, name: Addr, result: OpenResult) {
        match result {
            Ok(welcome) if welcome.from.is_for_peers() => self.name_found(cx, name, &welcome),
            Ok(_) => {}
            Err(error) => self.name_not_found(cx, name, &error),
        }
    }

    /// Links to the peer that has answered at a host name or an alias. Its address counts from now
    /// on as one that the operator has named.
    fn name_found(&mut self, cx: &mut Context, name: Addr, welcome: &Welcome) {
        let peer = welcome.from;
        let was_found_before = self.names.lead_of(&name) == Some(peer);
        let is_admitted = self.admitted.remove(&name) && cx.lineage.is_invited(&name);
        self.names.found(name, peer);
        if name != peer {
            self.unlist(cx, name);
        }
        self.invite_found(cx, name, welcome);

        // A process that has left or was removed is not linked until it restarts or is admitted.
        if has_left(&cx.members, welcome) {
            if is_admitted {
                self.admit(cx, peer);
            }
            return;
        }

        // An alias that has left is probed as a past member, which brings no news.
        let listed = cx.members.alive(&peer).map(|record| record.incarnation);
        if was_found_before && listed == Some(welcome.incarnation) {
            return;
        }

        // An unknown peer is listed with incarnation 0, until its own record arrives.
        if cx.members.get(&peer).is_none() {
            let record = record_now(cx, 0, Status::Alive);
            cx.members.edit().merge(peer, record);
            cx.report(PeerEvent::Expected(peer));
        }

        // A name is probed until it leads to a member. If an uninvited peer of another network has
        // the address, it may refuse the link below each time. So repeated lines are left out of
        // the log.
        if cx.is_new_line("named peer found", name, &format!("{peer}@{}", welcome.incarnation)) {
            let keys = vec![("peer", peer.to_string()), ("name", name.to_string())];
            cx.turn().note(Severity::Info, "named peer found", keys);
        }

        cx.link_to(peer);
    }

    /// [Invites](super::lineage::Lineage) the peer that has answered at `name`.
    fn invite_found(&mut self, cx: &mut Context, name: Addr, welcome: &Welcome) {
        // An alias passes its own invitation on, as if the operator had named the peer's address.
        let peer = welcome.from;
        if name != peer && cx.lineage.is_invited(&name) {
            let known = cx.members.get(&peer).map_or(0, |record| record.incarnation);
            cx.lineage.invite(peer, known);
            self.reached(cx, welcome);
        }

        // Any other invitation holds only until the first member has run at the address, since that
        // may later pass to an unrelated network. So it ends at once if that has happened already.
        cx.lineage.name(peer);
        cx.lineage.end_invitations(&cx.members);
        self.names.end_invitations(cx);
    }

    /// Handles a failed probe of a host name. A starting replica waits for each name until a probe
    /// has had a conclusive result.
    fn name_not_found(&mut self, cx: &mut Context, name: Addr, error: &OpenError) {
        match error {
            // The name leads to this peer itself.
            _ if is_refused_as_own(error) && cx.connections.has_reached_itself => {
                self.names.remove(&name);
                return;
            }
            // The name may be about to appear.
            OpenError::Local | OpenError::Unresolved => {}
            _ => self.names.set_tried(&name),
        }

        let (severity, reason) = match error {
            _ if is_refused_as_own(error) => {
                (Severity::Warn, advice::SAME_ADDRESS.words(cx.config.reader).to_owned())
            }
            OpenError::Unresolved => (Severity::Warn, error.to_string()),
            OpenError::Refused(refusal) if refusal.reason.needs_operator() => {
                (Severity::Warn, error.to_string())
            }
            _ => (Severity::Info, error.to_string()),
        };
        cx.log_reason(severity, "named peer not found", "name", name, reason);
    }

    // Commands of an operator.

    /// Admits a peer at an operator's request (`PUT /view`). The peer is listed as a member at
    /// once, and is [invited](super::lineage::Lineage).
    pub(crate) fn admit(&mut self, cx: &mut Context, peer: Addr) -> OperatorReply {
        // This peer itself was removed, or has found its address unreachable.
        if peer == cx.me() && self.exchange.absence().is_some() {
            self.exchange.come_back(cx);
            return OperatorReply::Admitted;
        }

        if let Some(known) = cx.members.alive(&peer) {
            // The member may be dead unnoticed, and a peer of another network may have its address.
            // So the address is invited all the same, and a probe finds out who is there.
            if peer != cx.me() {
                cx.lineage.invite(peer, known.incarnation);
                cx.dial(peer, Purpose::Probe, Dial::Search(peer));
            }
            return OperatorReply::AlreadyMember;
        }

        // A known alias is not listed. A probe finds out which peer answers there by now.
        self.admitted.insert(peer);
        if let Some(member) = self.names.lead_of(&peer) {
            cx.lineage.invite(peer, cx.members.get(&peer).map_or(0, |record| record.incarnation));
            self.names.add_alias(peer);
            self.find_names(cx);
            let is_member = cx.members.alive(&member).is_some();
            return if is_member { OperatorReply::AlreadyMember } else { OperatorReply::Admitted };
        }

        // The new record needs a higher incarnation to override that of a death or leave. A peer
        // that was never seen gets 0, and the failure detector gives it time to start.
        let known = cx.members.get(&peer).map(|record| record.incarnation);
        let incarnation = known.map_or(0, |known| known.saturating_add(1));
        let record = record_now(cx, incarnation, Status::Alive);
        cx.members.edit().merge(peer, record.clone());
        self.contacts.insert(peer);
        cx.lineage.invite(peer, incarnation);
        if incarnation == 0 {
            cx.report(PeerEvent::Expected(peer));
        }

        self.spread(cx, peer, record);
        cx.link_to(peer);
        OperatorReply::Admitted
    }

    /// Removes a peer at an operator's request (`DELETE /view`). All members get a record that it
    /// has left.
    pub(crate) fn remove(&mut self, cx: &mut Context, peer: Addr) -> OperatorReply {
        let Some(known) = cx.members.alive(&peer) else { return OperatorReply::NoMember };
        let record = record_now(cx, known.incarnation, Status::Left);

        // The address no longer counts as one that an operator has named.
        self.contacts.remove(&peer);
        self.admitted.remove(&peer);
        self.names.removed(&peer);
        cx.lineage.forget(&peer);

        cx.members.edit().merge(peer, record.clone());
        if peer == cx.me() {
            self.exchange.remove_self(cx, record);
        } else {
            self.spread(cx, peer, record);
        }
        OperatorReply::Removed
    }

    /// Stops waiting for a first answer from a contact, at an operator's request. Returns the
    /// contact, and for a host name also its addresses.
    pub(crate) fn give_up(&mut self, contact: Addr) -> Vec<Addr> {
        self.names.give_up(contact)
    }
}

/// Whether the process that has sent this welcome has left or was removed, in its present run.
fn has_left(members: &Registry, welcome: &Welcome) -> bool {
    members.get(&welcome.from).is_some_and(|record| {
        record.status == Status::Left && record.incarnation >= welcome.incarnation
    })
}

/// Whether the called process has refused a dial because it has this peer's address.
fn is_refused_as_own(error: &OpenError) -> bool {
    matches!(error, OpenError::Refused(refusal) if refusal.reason == Refused::Myself)
}

/// Whether a contact has to be dialled although it is not listed as dead.
fn is_absent_contact(cx: &Context, contact: &Addr) -> bool {
    cx.members.get(contact).is_none_or(|record| match record.status {
        // Only the peer that names a contact can join it, if it belongs to another network.
        Status::Alive => cx.lineage.is_invited(contact),
        Status::Left => true,
        Status::Dead => false,
    })
}

/// Dials a random one of these peers that are no members.
fn call_one(cx: &mut Context, lost: Vec<Addr>) {
    let index = cx.rng.random_range(0..lost.len().max(1));
    let Some(&peer) = lost.get(index) else { return };

    match cx.members.get(&peer) {
        // It left or was removed. A probe shows whether it has come back.
        Some(record) if record.status == Status::Left => {
            let member = MemberId { peer, incarnation: record.incarnation };
            cx.report(PeerEvent::PastMemberDrawn(member));
        }
        _ => cx.link_to(peer),
    }
}

/// Returns a test of whether an address is one of a peer's contacts.
fn is_named(contacts: &BTreeSet<Addr>, names: &HostNames) -> impl Fn(&Addr) -> bool {
    |address| contacts.contains(address) || names.contains(address)
}
