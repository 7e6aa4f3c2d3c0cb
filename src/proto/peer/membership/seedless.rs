//! Membership without seeds: the peers exchange their lists of members.
//!
//! A peer that opens a link sends its list of members, and the other side answers with its own. New
//! records go to all other neighbours, and each round of anti-entropy compares digests of the
//! lists. Records are ordered as the seeds order theirs ([`Registry`]), so the lists converge even
//! if messages are lost.
//!
//! A peer removes a dead member only after its own probe and that of another peer have failed. A
//! leave is accepted without a probe, because the member itself or an operator announces it, and
//! any process that may link is trusted that far. A peer keeps dialling removed members, and peers
//! in its settings that it has never seen. So two halves of a network that took each other for dead
//! join again. A peer of another network at such an address refuses the link (`strangers`).

use std::time::Duration;

use rand::RngExt;

use super::host_names::HostNames;
use super::reachability::Reachability;
use super::search;
use super::strangers::{self, Strangers};
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::advice;
use crate::proto::base::limits::Limit;
use crate::proto::base::protocol_version::Ability;
use crate::proto::base::sorted::{SortedMap, SortedSet, sort};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::interface::OpenFailure;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::operator::OperatorReply;
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::registry::{Merge, RETENTION, Record, Registry, Status};
use crate::proto::message::lineage::{Founding, Origin};
use crate::proto::message::{Envelope, Members, Purpose, Refused, Welcome};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::{Context, is_believable, may_exceed};
use crate::proto::peer::data_state::DataState;
use crate::proto::peer::event::{AwaitedReply, PeerEvent};
use crate::proto::peer::failure_detector::FailureDetector;

/// Maximum number of records in a network without seeds. Those of past members give way to present
/// ones, the oldest first.
const MAX_RECORDS: usize = 4_096;
/// Maximum number of changes logged individually. A larger batch, such as the list received on
/// joining, gets one summary line.
const MAX_LINES: usize = 16;
/// Rate limit for sending the full member list to one neighbour, per minute. A round of
/// anti-entropy requests it once, and a new link twice.
const LISTS_A_MINUTE: u32 = 60;

/// Time after its loss for which a peer is searched for, unless it is a contact. It covers a
/// reboot.
const SEARCH_TIME: Duration = Duration::from_secs(600);

/// Why a running peer is no member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// An operator has removed it.
    Removed,
    /// No neighbour has reached it at its address (`reachability`).
    Unreachable,
}

impl Absence {
    /// The reason for `GET /ready`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Removed => advice::REMOVED_NOT_READY,
            Self::Unreachable => advice::ADDRESS_LOST,
        }
    }
}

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

/// What is remembered of a past member after its record was dropped.
#[derive(Clone, Copy, Debug)]
struct Dropped {
    incarnation: Incarnation,
    at: Time,
}

/// What the records of one message have brought.
#[derive(Default)]
struct Learned {
    /// Records that add, renew or end a living member.
    news: Vec<(Addr, Record)>,
    /// New records of peers that were no living members here, and are none now.
    history: Vec<(Addr, Record)>,
    /// Living members that the sender lists as dead.
    deaths: Vec<MemberId>,
}

/// Membership without seeds.
#[derive(Debug, Default)]
pub struct Seedless {
    /// Peers from the settings, and peers that an operator has admitted here. Each is dialled while
    /// it is not a member.
    contacts: SortedSet<Addr>,
    names: HostNames,
    /// The addresses that an operator has admitted here. The first answer may show that the
    /// admission has to be repeated, for the peer behind an alias or for a removed one.
    admitted: SortedSet<Addr>,
    strangers: Strangers,
    pub reachability: Reachability,
    absence: Option<Absence>,
    /// Past members, and when this peer learned of each death or leave.
    gone: SortedMap<Addr, Time>,
    /// Past members whose records were dropped. Other peers may
    /// still send such a record, and it must not come back.
    dropped: SortedMap<Addr, Dropped>,
    /// By link: limits how often a neighbour gets the whole list.
    lists_sent: SortedMap<Conn, RateLimit>,
    /// The neighbours before a restart. They may have newer data than this peer's disk.
    earlier_neighbours: Vec<Addr>,
    timers: Timers<Timer>,
}

impl Seedless {
    pub fn set_earlier_neighbours(&mut self, neighbours: Vec<Addr>) {
        self.earlier_neighbours = neighbours;
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next().into_iter().chain(self.strangers.warn_at()).min()
    }

    /// Handles the timer that is due first.
    pub fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::FindNames)) => self.find_names(cx),
            Some((_, Timer::Search)) => self.search(cx),
            Some((_, Timer::ProbeContacts)) => self.probe_unseen_contacts(cx),
            // The only other timer is for the warnings about other networks.
            None => self.strangers.warn(cx, is_named(&self.contacts, &self.names)),
        }
    }

    pub fn absence(&self) -> Option<Absence> {
        self.absence
    }

    fn is_removed(&self) -> bool {
        self.absence == Some(Absence::Removed)
    }

    /// Whether this peer names other peers.
    pub fn has_contacts(&self) -> bool {
        !self.contacts.is_empty() || !self.names.is_empty()
    }

    /// Whether the wait for contacts given by host name is over.
    pub fn are_names_tried(&self, now: Time) -> bool {
        self.names.are_tried(now)
    }

    fn set_absence(&mut self, cx: &mut Context, absence: Option<Absence>) {
        self.absence = absence;
        if absence.is_some() {
            cx.own.lose_registration();
        } else {
            cx.own.gain_registration();
        }
    }

    /// Starts a peer without seeds. It is a member at once, and begins to look for the others: its
    /// `contacts` from the settings, and the peers that it knew before a restart.
    pub fn start(&mut self, cx: &mut Context, contacts: Vec<Addr>) {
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

    // Lists of members.

    /// Sends this peer's list to a neighbour, which answers with its own.
    pub fn send_list(cx: &mut Context, conn: Conn) {
        let list = with_foundings(cx, Members::Handshake(all_records(cx)));
        cx.turn().send(conn, list);
    }

    /// Announces that this replica has the data of the network, or is the first of a new one.
    pub fn announce_synced(cx: &mut Context, store: &StoreState) {
        strangers::found_network(cx);
        let keys = vec![("keys", store.keys().len().to_string())];
        cx.turn().note(Severity::Info, "caught up", keys);
        cx.turn().reply(ToHost::Registered);

        // Other replicas may wait for a neighbour that has caught up.
        let me = cx.me();
        let records = cx.members.get(&me).map(|record| (me, record.clone())).into_iter().collect();
        let message = Members::Peers { records, context: store.context().clone(), caught_up: true };
        let message = with_foundings(cx, message);
        let links = cx.links();
        cx.turn().send_many(links, message);
    }

    /// Handles a neighbour's message about members: merges its records, and the `foundings` that
    /// identify its network.
    ///
    /// The reply is not sent here. It follows the event `RecordsLearned`, once the other parts have
    /// acted on the records (see [`reply`](Self::reply)).
    pub fn received(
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
            Members::Digest(theirs) => {
                // A digest carries no records. If it differs, both sides send their whole lists.
                if theirs != cx.members.status_digest() {
                    self.exchange_lists(cx, link.conn);
                }
                (Vec::new(), AwaitedReply::Nothing)
            }
        };

        self.strangers.learn(cx, link.conn, foundings);
        self.learn(cx, detector, link, records);
        cx.report(PeerEvent::RecordsLearned { link, reply });
    }

    /// Begins a comparison of the member lists over these links.
    pub fn compare(cx: &mut Context, links: Vec<Conn>) {
        let (links, earlier): (Vec<Conn>, Vec<Conn>) =
            links.into_iter().partition(|conn| cx.connections.has(*conn, Ability::SumsMembers));

        // Each peer drops past members at its own time, so from protocol version 12 on only the
        // present ones count.
        let sum = sum_of_present(&cx.members);
        cx.turn().send_many(links, Envelope::MemberSum(sum));

        // Earlier versions compare a digest of all records.
        if !earlier.is_empty() {
            let digest = cx.members.status_digest();
            cx.turn().send_many(earlier, Members::Digest(digest));
        }
    }

    /// Handles a neighbour's checksum of the present members. If it differs, both sides send their
    /// whole lists.
    pub fn sum_received(&mut self, cx: &mut Context, conn: Conn, sum: u64) {
        if sum != sum_of_present(&cx.members) {
            self.exchange_lists(cx, conn);
        }
    }

    fn exchange_lists(&mut self, cx: &mut Context, conn: Conn) {
        if self.allow_list(cx.now(), conn) {
            Self::send_list(cx, conn);
        }
    }

    /// Continues after the records of a neighbour were merged: sends this peer's own list if the
    /// neighbour waits for it, or checks the store of which the neighbour has sent the context.
    pub fn reply(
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
            AwaitedReply::SendList if is_link && self.allow_list(cx.now(), conn) => {
                let list = Members::Peers {
                    records: all_records(cx),
                    context: store.context().clone(),
                    caught_up: data.is_synced(),
                };
                let list = with_foundings(cx, list);
                cx.turn().send(conn, list);
            }
            AwaitedReply::Fetch { context, .. } if is_link && context.is_sane() => {
                self.strangers.compare_pasts(cx, from, context);
            }
            _ => {}
        }

        cx.report(PeerEvent::RecordsExchanged(from));
    }

    /// Counts a list for this link. Returns false if it has had too many.
    fn allow_list(&mut self, now: Time, conn: Conn) -> bool {
        self.lists_sent.entry(conn).or_default().allows(now, LISTS_A_MINUTE)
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

        let mut learned = Learned::default();
        for (peer, mut record) in records {
            // Only seeds vote, so no record of this network has voters.
            if !record.voters.is_empty() {
                record = record.with(|facts| facts.voters.clear());
            }
            if !self.is_acceptable(cx, detector, &peer, &record) {
                continue;
            }
            if !has_room(&cx.members, &peer) {
                cx.turn().over_limit(Limit::Records, Some(link.addr));
                continue;
            }

            // Incarnation 0 marks a peer that an operator has named, and that has not been seen to
            // run. The failure detector gives it time to start.
            if record.incarnation == 0 && record.status == Status::Alive {
                cx.report(PeerEvent::Expected(peer));
            }
            if peer == cx.me() {
                cx.report(PeerEvent::OwnRecord(record));
            } else {
                merge_record(cx, link, peer, record, &mut learned);
            }
        }
        // A named address may link from any network only until a member is seen to run there.
        cx.lineage.end_invitations(&cx.members);
        self.names.end_invitations(cx);

        // Past members give way to present ones. A record that is dropped here is not forwarded.
        if cx.members.len() > MAX_RECORDS {
            drop_oldest_gone(cx.me(), cx.members.edit());
            learned.history.retain(|(peer, _)| cx.members.get(peer).is_some());
        }

        // All new records are forwarded. Only `news` concerns living members, and causes events.
        send_changes(cx, learned.history, Some(link.conn));
        self.spread(cx, learned.news, Some(link.conn));

        // The admitted peer had been removed, of which this one had no record. Only now is the
        // incarnation known that the admission has to override.
        let is_removed = cx.members.get(&link.addr).is_some_and(|own| own.status == Status::Left);
        if is_newly_admitted && is_removed {
            self.admit(cx, link.addr);
        }

        // The failure detector probes each of these members before this peer believes its death.
        for member in learned.deaths {
            cx.report(PeerEvent::DeathReported { by: link, member });
        }
    }

    /// Whether a neighbour's record of `peer` may be merged into the member list.
    fn is_acceptable(
        &self,
        cx: &Context,
        detector: &FailureDetector,
        peer: &Addr,
        record: &Record,
    ) -> bool {
        if !is_believable(record.incarnation, cx.wall()) || !peer.is_for_peers() {
            return false;
        }

        // A later incarnation makes the suspicion of a peer begin anew. That is allowed only once
        // in a suspect timeout, or a liar could keep a dead peer listed by reporting ever higher
        // ones.
        let known = cx.members.get(peer);
        let is_later = record.incarnation > known.map_or(0, |known| known.incarnation);
        if is_later && record.status != Status::Left && detector.was_renewed(cx, peer) {
            return false;
        }

        // The record of a past member must not come back after this peer has dropped it.
        let is_unlisted_past_member = known.is_none() && record.status != Status::Alive;
        !(is_unlisted_past_member && self.was_dropped(peer, record.incarnation))
    }

    /// Makes records known that were just merged into the member list. Sends them over all links
    /// but `except`, logs them, and reports them to the other parts.
    fn spread(&mut self, cx: &mut Context, news: Vec<(Addr, Record)>, except: Option<Conn>) {
        if news.is_empty() {
            return;
        }
        send_changes(cx, news.clone(), except);

        // A large batch, such as the list received on joining, gets one summary line in the log.
        let size = cx.members.size().to_string();
        let logs_each = news.len() <= MAX_LINES;
        if !logs_each {
            let keys = vec![("count", news.len().to_string()), ("size", size.clone())];
            cx.turn().note(Severity::Info, "members learned", keys);
        }

        for (peer, record) in news {
            let incarnation = record.incarnation;
            if logs_each {
                let what = match record.status {
                    Status::Alive => "member joined",
                    Status::Left => "member left",
                    Status::Dead => "member dropped",
                };
                let keys = vec![
                    ("peer", peer.to_string()),
                    ("incarnation", incarnation.to_string()),
                    ("size", size.clone()),
                ];
                cx.turn().note(Severity::Info, what, keys);
            }
            cx.report(match record.status {
                Status::Alive => PeerEvent::MemberRenewed(MemberId { peer, incarnation }),
                Status::Left | Status::Dead => PeerEvent::MemberGone { peer, record, seed: None },
            });
        }

        // A member that is gone now has to be searched for.
        self.schedule_search(cx);
        cx.report(PeerEvent::MembersChanged);
    }

    /// Announces this peer's own record after it has raised its incarnation. The record keeps its
    /// time of joining.
    pub fn announce_self(&self, cx: &mut Context) {
        let me = cx.me();
        let at = cx.members.get(&me).map_or(cx.wall().millis(), |record| record.at);
        let record = Record::plain(cx.own.incarnation(), Status::Alive, at, Vec::new());
        cx.members.edit().merge(me, record.clone());

        send_changes(cx, vec![(me, record)], None);
        cx.report(PeerEvent::MembersChanged);
    }

    /// Handles a neighbour's record of this peer itself, which may show that an operator has
    /// removed this peer, or admitted it again. Returns whether the caller may refute the record,
    /// by raising this peer's incarnation above it. The caller still checks that the record
    /// contradicts this peer's present run, and that its incarnation may be exceeded.
    pub fn own_record(&mut self, cx: &mut Context, record: &Record) -> bool {
        // A leave that this peer has not announced itself is its removal by an operator. `withdraw`
        // does nothing if this peer is leaving by itself.
        if record.status == Status::Left && record.incarnation >= cx.own.incarnation() {
            self.withdraw(cx, record.clone());
            return false;
        }

        // A peer that is no member does not refute its death. If no neighbour could reach its
        // address, only an incoming connection brings it back.
        if self.absence == Some(Absence::Unreachable) {
            return false;
        }
        if self.is_removed() && record.status != Status::Alive {
            return false;
        }

        // An operator admits a removed peer again with a record of a higher incarnation, which this
        // peer then has to exceed. Incarnations are start times, and other peers refuse one that is
        // many years ahead of their clocks. So such a record admits no peer (`may_exceed`). If this
        // peer stays removed here, the caller's checks fail too, and it refutes nothing.
        let is_admitted = self.is_removed() && record.incarnation > cx.own.incarnation();
        if is_admitted && may_exceed(record.incarnation, cx.wall()) {
            self.set_absence(cx, None);
        }
        true
    }

    /// Closes all links, because an operator has removed this peer.
    fn withdraw(&mut self, cx: &mut Context, record: Record) {
        if self.is_removed() || cx.own.is_leaving() {
            return;
        }

        let advice = advice::REMOVED.to_owned();
        cx.turn().note(Severity::Warn, "removed from the network", vec![("advice", advice)]);

        cx.own.reach(record.incarnation);
        let me = cx.me();
        cx.members.edit().merge(me, record);
        self.set_absence(cx, Some(Absence::Removed));
        cx.report(PeerEvent::Withdrawn);
    }

    /// Reports this peer's own death and closes all links, because no neighbour reaches its
    /// address. The others keep dialling a dead member, so it is found if the address works again.
    pub fn address_lost(&mut self, cx: &mut Context, witnesses: &[Addr]) {
        if self.absence.is_some() || cx.own.is_leaving() {
            return;
        }

        let advice = Absence::Unreachable.words().to_owned();
        let keys = vec![("witnesses", Addr::join(witnesses)), ("advice", advice)];
        cx.turn().note(Severity::Warn, "address unreachable", keys);

        let me = cx.me();
        let record = record_now(cx, cx.own.incarnation(), Status::Dead);
        cx.members.edit().merge(me, record.clone());
        send_changes(cx, vec![(me, record)], None);

        self.set_absence(cx, Some(Absence::Unreachable));
        cx.report(PeerEvent::Withdrawn);
    }

    /// Handles a connection that a peer of this network has opened to this peer's address.
    pub fn address_reached(&mut self, cx: &mut Context) {
        self.reachability.reset(cx.now());
        if self.absence == Some(Absence::Unreachable) && !cx.own.is_leaving() {
            cx.turn().note(Severity::Info, "address reachable again", Vec::new());
            self.come_back(cx);
        }
    }

    /// Makes this peer a member again. A higher incarnation overrides the record of its death or
    /// removal.
    fn come_back(&mut self, cx: &mut Context) {
        self.set_absence(cx, None);
        cx.own.exceed(cx.own.incarnation());
        cx.report(PeerEvent::IncarnationRaised);
    }

    /// Records a death that this peer and its witnesses have found.
    pub fn death_agreed(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        witnesses: usize,
    ) {
        let record = record_now(cx, incarnation, Status::Dead);
        let others = cx.members.size().saturating_sub(1);
        if cx.members.edit().merge(peer, record.clone()) != Merge::Transition {
            return;
        }

        // This peer's own finding counts as a vote.
        let votes = witnesses + 1;
        cx.turn().log(Event::DeadNodeConfirmed { peer, seed: None, votes, of: others.max(votes) });
        self.spread(cx, vec![(peer, record)], None);
    }

    /// Announces this peer's own leave. The record carries the incarnation, so a delayed copy
    /// cannot remove this peer after a restart. A neighbour that has linked a moment ago needs the
    /// foundings to recognise this peer at its return.
    pub fn announce_leave(cx: &mut Context, links: Vec<Conn>) {
        let record = record_now(cx, cx.own.incarnation(), Status::Left);
        let me = cx.me();
        let message = with_foundings(cx, Members::Changed(vec![(me, record)]));
        cx.turn().send_many(links, message);
    }

    // Other networks.

    /// The description of its network (the *origin*) with which this peer refuses a caller of
    /// another network. None if any network may take this peer in.
    pub fn origin(&self, cx: &Context, store: &StoreState, data: &DataState) -> Option<Origin> {
        let is_waiting = data.awaits_contacts(cx.now(), self.names.are_tried(cx.now()));
        let named = self.contacts.iter().copied().chain(self.names.addresses());
        strangers::origin(cx, store, named, is_waiting)
    }

    /// Handles a failed dial, which another network may have refused. Returns the error that the
    /// dial ends with.
    pub fn dial_failed(&mut self, cx: &mut Context, dial: Dial, failure: OpenFailure) -> OpenError {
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
    pub fn link_failed(&mut self, cx: &mut Context, peer: Addr, error: &OpenError) {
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
                ("advice", advice::CONTACT_UNREACHED.to_owned()),
            ];
            cx.turn().note(Severity::Warn, "named peer not reached", keys);
        }
    }

    fn probe_unseen_contacts(&self, cx: &mut Context) {
        let unseen = self.contacts.iter().copied().filter(|peer| !cx.has_seen(peer)).collect();
        search::probe(cx, unseen);
    }

    /// Notes that a peer has accepted a connection.
    pub fn reached(&mut self, cx: &mut Context, &Welcome { from, incarnation, .. }: &Welcome) {
        self.strangers.forget(&from);
        if cx.members.alive(&from).is_some_and(|record| record.incarnation == incarnation) {
            cx.lineage.end_invitation(from, incarnation);
        }
    }

    /// Number of contacts at which another network answers.
    pub fn contacts_apart(&self, cx: &Context) -> usize {
        let is_named = is_named(&self.contacts, &self.names);
        self.strangers.apart(cx).filter(|peer| is_named(peer)).count()
    }

    // Finding peers.

    /// Probes the lost peers that are most likely to come back: those that an operator has named
    /// (*contacts*), and then the latest losses. A peer that restarts without data founds a new
    /// network unless it is found at once. Only the oldest members search, to bound the cost.
    fn search(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || !search::is_searcher(cx) {
            return;
        }
        self.drop_long_gone(cx.now(), cx.members.edit());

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
        let recent = self.gone.iter().filter(|(peer, since)| {
            cx.now().since(**since) < SEARCH_TIME && !self.contacts.contains(peer)
        });
        let mut by_time: Vec<(u64, Addr)> = recent
            .filter_map(|(peer, _)| Some((*peer, cx.members.get(peer)?)))
            .filter(|(_, record)| record.status == Status::Dead || record.incarnation > 0)
            .map(|(peer, record)| (record.at, peer))
            .collect();
        sort(&mut by_time);
        by_time.into_iter().rev().map(|(_, peer)| peer)
    }

    fn schedule_search(&mut self, cx: &Context) {
        self.timers.set_if_unset(Timer::Search, cx.now() + search::SEARCH_INTERVAL);
    }

    /// Handles the answer of a lost peer to the search. Links to that peer, unless it has left in
    /// its present run.
    pub fn found(&self, cx: &mut Context, welcome: &Welcome) {
        let may_link = self.absence.is_none() && !cx.own.is_leaving() && !welcome.leaving;
        if may_link && !has_left(&cx.members, welcome) {
            cx.link_to(welcome.from);
        }
    }

    /// Dials one of the dead members or of the absent peers that an operator has named
    /// (*contacts*). It runs once in a ping interval, so that two halves of a network that took
    /// each other for dead join again. It also probes one member that has left, which may have
    /// restarted.
    pub fn call_lost(&mut self, cx: &mut Context) {
        self.drop_long_gone(cx.now(), cx.members.edit());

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

    /// Drops the records of members that have been gone for longer than [`RETENTION`].
    fn drop_long_gone(&mut self, now: Time, members: &mut Registry) {
        // Bring `gone` up to date. The age of a record counts from its arrival, because the time in
        // a record comes from another peer's clock.
        self.gone.retain(|peer, _| {
            members.get(peer).is_some_and(|record| record.status != Status::Alive)
        });
        for (peer, record) in members.iter() {
            if record.status != Status::Alive {
                self.gone.entry(*peer).or_insert(now);
            }
        }

        // Other peers may still send a dropped record, so it is remembered for as long again.
        self.dropped.retain(|_, dropped| now.since(dropped.at) < RETENTION);
        let expired = self.gone.iter().filter(|(_, since)| now.since(**since) > RETENTION);
        let expired: Vec<Addr> = expired.map(|(peer, _)| *peer).collect();
        for peer in expired {
            self.gone.remove(&peer);
            if let Some(record) = members.remove(&peer) {
                self.dropped.insert(peer, Dropped { incarnation: record.incarnation, at: now });
            }
        }
    }

    /// Whether the record of this incarnation or a later one was dropped.
    fn was_dropped(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.dropped.get(peer).is_some_and(|dropped| dropped.incarnation >= incarnation)
    }

    /// Dials a peer that has answered a probe in a later incarnation than that of its record. It
    /// has restarted, and may know no other peer.
    pub fn answered(&self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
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
        let is_member = self.absence.is_none();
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
    pub fn resolved(&mut self, cx: &mut Context, name: Addr, addresses: Vec<Addr>) {
        if self.names.resolved(cx, name, addresses) {
            self.find_names(cx);
        }
    }

    /// Treats a contact as a host name from now on, because it has turned out to be an alias.
    /// Returns false if the address is neither a contact nor a name.
    pub fn treat_as_name(&mut self, cx: &Context, address: Addr) -> bool {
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
            self.spread(cx, vec![(alias, record)], None);
        }
    }

    /// Handles the result of probing a host name or an alias.
    pub fn name_answered(&mut self, cx: &mut Context, name: Addr, result: OpenResult) {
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

    /// *Invites* the peer that has answered at `name`: it may link even if it belongs to another
    /// network, which joins the two.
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
            _ if is_refused_as_own(error) => (Severity::Warn, advice::SAME_ADDRESS.to_owned()),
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
    /// once, and is *invited*: it may link even if it belongs to another network, which joins the
    /// two.
    pub fn admit(&mut self, cx: &mut Context, peer: Addr) -> OperatorReply {
        // This peer itself was removed, or has found its address unreachable.
        if peer == cx.me() && self.absence.is_some() {
            self.come_back(cx);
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

        self.spread(cx, vec![(peer, record)], None);
        cx.link_to(peer);
        OperatorReply::Admitted
    }

    /// Removes a peer at an operator's request (`DELETE /view`). All members get a record that it
    /// has left.
    pub fn remove(&mut self, cx: &mut Context, peer: Addr) -> OperatorReply {
        let Some(known) = cx.members.alive(&peer) else { return OperatorReply::NoMember };
        let record = record_now(cx, known.incarnation, Status::Left);

        // The address no longer counts as one that an operator has named.
        self.contacts.remove(&peer);
        self.admitted.remove(&peer);
        self.names.removed(&peer);
        cx.lineage.forget(&peer);

        cx.members.edit().merge(peer, record.clone());
        if peer == cx.me() {
            send_changes(cx, vec![(peer, record.clone())], None);
            self.withdraw(cx, record);
        } else {
            self.spread(cx, vec![(peer, record)], None);
        }
        OperatorReply::Removed
    }

    /// Stops waiting for a first answer from a contact, at an operator's request. Returns the
    /// contact, and for a host name also its addresses.
    pub fn give_up(&mut self, contact: Addr) -> Vec<Addr> {
        self.names.give_up(contact)
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.lists_sent.remove(&conn);
    }
}

/// Merges a neighbour's record of another peer into the member list, and notes in `learned` what it
/// has changed.
fn merge_record(
    cx: &mut Context,
    link: Remote,
    peer: Addr,
    mut record: Record,
    learned: &mut Learned,
) {
    // The neighbour itself has restarted. It gets the time at which its earlier run may have ended,
    // so that it can count the messages that it has missed since then. Incarnation 0 is no earlier
    // run: it marks a peer that was listed without having been seen to run.
    let is_of_sender = peer == link.addr;
    if is_of_sender
        && let Some(earlier) = cx.members.get(&peer)
        && (1..record.incarnation).contains(&earlier.incarnation)
    {
        let ended = earlier.ended_before(cx.wall(), cx.config.detection.suspect_timeout);
        cx.turn().send(link.conn, Envelope::EarlierRun { ended });
    }

    // A member's death counts only after this peer's own probe, unless the member itself reports
    // it. So the death is noted for a probe, and the record is merged as a living one: it only
    // shows that this incarnation has existed.
    if record.status == Status::Dead
        && !is_of_sender
        && let Some(known) = cx.members.alive(&peer)
        && known.incarnation <= record.incarnation
    {
        let joined = known.at;
        record = record.with(|facts| {
            facts.status = Status::Alive;
            facts.at = joined;
        });
        learned.deaths.push(MemberId { peer, incarnation: record.incarnation });
    }

    let concerns_living = record.status == Status::Alive || cx.members.alive(&peer).is_some();
    match cx.members.edit().merge(peer, record.clone()) {
        Merge::Nothing | Merge::Detail => {}
        Merge::Transition if concerns_living => learned.news.push((peer, record)),
        // `peer` was not a live member here, so forward the record without an event.
        Merge::Transition => learned.history.push((peer, record)),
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
fn is_named(contacts: &SortedSet<Addr>, names: &HostNames) -> impl Fn(&Addr) -> bool {
    |address| contacts.contains(address) || names.contains(address)
}

/// A record stamped with the current wall-clock time.
fn record_now(cx: &Context, incarnation: Incarnation, status: Status) -> Record {
    Record::plain(incarnation, status, cx.wall().millis(), Vec::new())
}

fn all_records(cx: &Context) -> Vec<(Addr, Record)> {
    cx.members.iter().map(|(peer, record)| (*peer, record.clone())).collect()
}

/// Adds the foundings of this peer's network to a message.
fn with_foundings(cx: &Context, message: Members) -> Envelope {
    Envelope::members(message, cx.lineage.foundings().collect())
}

/// Sends changed records to all neighbours except the one that sent them.
fn send_changes(cx: &mut Context, records: Vec<(Addr, Record)>, except: Option<Conn>) {
    if !records.is_empty() {
        let mut links = cx.links();
        links.retain(|conn| Some(*conn) != except);
        cx.turn().send_many(links, Members::Changed(records));
    }
}

/// Whether a record may be merged. Past members exceed the limit only until the end of their
/// message.
fn has_room(members: &Registry, peer: &Addr) -> bool {
    let is_below_limits = members.size() < MAX_RECORDS && members.len() < 2 * MAX_RECORDS;
    members.get(peer).is_some() || is_below_limits
}

/// Drops the oldest records of past members, until no more than [`MAX_RECORDS`] records remain.
fn drop_oldest_gone(me: Addr, members: &mut Registry) {
    let gone =
        members.iter().filter(|(peer, record)| record.status != Status::Alive && **peer != me);
    let mut gone: Vec<(u64, Addr)> = gone.map(|(peer, record)| (record.at, *peer)).collect();
    sort(&mut gone);

    let excess = members.len().saturating_sub(MAX_RECORDS);
    for (_, peer) in gone.into_iter().take(excess) {
        members.remove(&peer);
    }
}

/// The checksum of the living members.
fn sum_of_present(members: &Registry) -> u64 {
    members.members().fold(0, |sum, (peer, record)| sum.wrapping_add(record.summand(peer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_000);

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: Incarnation, status: Status, at: u64) -> Record {
        Record::plain(incarnation, status, at, Vec::new())
    }

    #[test]
    fn old_records_are_dropped_and_do_not_come_back_in_that_incarnation() {
        let mut seedless = Seedless::default();
        let mut all = Registry::new();
        all.merge(addr(1), record(8, Status::Alive, 1));
        all.merge(addr(2), record(5, Status::Dead, 0));
        seedless.drop_long_gone(NOW, &mut all);
        seedless.drop_long_gone(NOW + RETENTION, &mut all);
        assert!(all.get(&addr(2)).is_some() && !seedless.was_dropped(&addr(2), 5));
        let late = NOW + RETENTION + Duration::from_millis(1);
        seedless.drop_long_gone(late, &mut all);
        assert!(all.get(&addr(2)).is_none() && all.get(&addr(1)).is_some());
        assert!(seedless.was_dropped(&addr(2), 5) && !seedless.was_dropped(&addr(2), 6));
        seedless.drop_long_gone(late + RETENTION, &mut all);
        assert!(!seedless.was_dropped(&addr(2), 5), "nobody else has the record by then");
    }
}
