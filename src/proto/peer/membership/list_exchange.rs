//! Keeps the member lists of peers without seeds in agreement: the peers exchange their lists.
//!
//! A peer that opens a link sends its list of members, and the other side answers with its own. New
//! records go to all other neighbours, and each round of anti-entropy compares digests of the
//! lists. Records are ordered as the seeds order theirs ([`Registry`]), so the lists converge even
//! if messages are lost.
//!
//! A peer removes a dead member only after its own probe and that of another peer have failed. A
//! leave is accepted without a probe, because the member itself or an operator announces it, and
//! any process that may link is trusted that far. This part opens no connections: `seedless` finds
//! the peers to link to.

use std::collections::BTreeMap;

use super::strangers;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::advice::{self, Advice};
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::registry::{Merge, RETENTION, Record, Registry, Status};
use crate::proto::message::{Envelope, Members};
use crate::proto::peer::context::{Context, is_believable, may_exceed};
use crate::proto::peer::data_state::DataState;
use crate::proto::peer::event::PeerEvent;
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

/// Why a running peer is no member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// An operator has removed it.
    Removed,
    /// No neighbour has reached it at its address (`reachability`).
    Unreachable,
}

impl Absence {
    /// The reason for `GET /ready`.
    pub(crate) fn advice(self) -> Advice {
        match self {
            Self::Removed => advice::REMOVED_NOT_READY,
            Self::Unreachable => advice::ADDRESS_LOST,
        }
    }
}

/// What is remembered of a past member after its record was dropped.
#[derive(Clone, Copy, Debug)]
struct Dropped {
    incarnation: Incarnation,
    at: Time,
}

/// What the records of one message have brought.
#[derive(Default)]
pub(super) struct Learned {
    /// Records that add, renew or end a living member.
    news: Vec<(Addr, Record)>,
    /// New records of peers that were no living members here, and are none now.
    history: Vec<(Addr, Record)>,
    /// Living members that the sender lists as dead.
    deaths: Vec<MemberId>,
}

impl Learned {
    /// Forwards the new records to all neighbours but their sender, at `from`. Returns whether a
    /// living member was added, renewed or ended.
    pub(super) fn forward(&mut self, cx: &mut Context, from: Conn) -> bool {
        // Past members give way to present ones. A record that is dropped here is not forwarded.
        if cx.members.len() > MAX_RECORDS {
            drop_oldest_gone(cx.me(), cx.members.edit());
            self.history.retain(|(peer, _)| cx.members.get(peer).is_some());
        }

        // All new records are forwarded. Only `news` concerns living members, and causes events.
        let has_news = !self.news.is_empty();
        send_changes(cx, std::mem::take(&mut self.history), Some(from));
        spread(cx, std::mem::take(&mut self.news), Some(from));
        has_news
    }

    /// Reports the deaths that the neighbour at `link` has listed. The failure detector probes each
    /// of these members before this peer believes its death.
    pub(super) fn report_deaths(self, cx: &mut Context, link: Remote) {
        for member in self.deaths {
            cx.report(PeerEvent::DeathReported { by: link, member });
        }
    }
}

/// The exchange of member records in a network without seeds. It decides which records count, also
/// of this peer itself, and how long those of past members are kept.
#[derive(Debug, Default)]
pub(crate) struct ListExchange {
    absence: Option<Absence>,
    /// Past members, and when this peer learned of each death or leave.
    gone: BTreeMap<Addr, Time>,
    /// Past members whose records were dropped. Other peers may
    /// still send such a record, and it must not come back.
    dropped: BTreeMap<Addr, Dropped>,
    /// By link: limits how often a neighbour gets the whole list.
    lists_sent: BTreeMap<Conn, RateLimit>,
}

impl ListExchange {
    pub(crate) fn absence(&self) -> Option<Absence> {
        self.absence
    }

    fn is_removed(&self) -> bool {
        self.absence == Some(Absence::Removed)
    }

    fn set_absence(&mut self, cx: &mut Context, absence: Option<Absence>) {
        self.absence = absence;
        if absence.is_some() {
            cx.own.lose_registration();
        } else {
            cx.own.gain_registration();
        }
    }

    // Lists of members.

    /// Sends this peer's list to a neighbour, which answers with its own.
    pub(crate) fn send_list(cx: &mut Context, conn: Conn) {
        let list = with_foundings(cx, Members::Handshake(all_records(cx)));
        cx.turn().send(conn, list);
    }

    /// Announces that this replica has the data of the network, or is the first of a new one.
    pub(crate) fn announce_synced(cx: &mut Context, store: &StoreState) {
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

    /// Begins a comparison of the member lists over these links.
    pub(crate) fn compare(cx: &mut Context, links: Vec<Conn>) {
        // Each peer drops past members at its own time, so only the present ones count.
        let sum = sum_of_present(&cx.members);
        cx.turn().send_many(links, Envelope::MemberSum(sum));
    }

    /// Handles a neighbour's checksum of the present members. If it differs, both sides send their
    /// whole lists.
    pub(crate) fn sum_received(&mut self, cx: &mut Context, conn: Conn, sum: u64) {
        if sum != sum_of_present(&cx.members) && self.allow_list(cx.now(), conn) {
            Self::send_list(cx, conn);
        }
    }

    /// Answers a neighbour's list with this peer's own, unless the link has had too many lists.
    pub(super) fn answer_list(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        data: &DataState,
        conn: Conn,
    ) {
        if !self.allow_list(cx.now(), conn) {
            return;
        }

        let list = Members::Peers {
            records: all_records(cx),
            context: store.context().clone(),
            caught_up: data.is_synced(),
        };
        let list = with_foundings(cx, list);
        cx.turn().send(conn, list);
    }

    /// Counts a list for this link. Returns false if it has had too many.
    fn allow_list(&mut self, now: Time, conn: Conn) -> bool {
        self.lists_sent.entry(conn).or_default().allows(now, LISTS_A_MINUTE)
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.lists_sent.remove(&conn);
    }

    /// Merges the records that a neighbour sent into the member list. The caller then passes the
    /// result on, with [`Learned::forward`] and [`Learned::report_deaths`].
    pub(super) fn merge(
        &self,
        cx: &mut Context,
        detector: &FailureDetector,
        link: Remote,
        records: Vec<(Addr, Record)>,
    ) -> Learned {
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
        learned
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

    // This peer's own record.

    /// Announces this peer's own record after it has raised its incarnation. The record keeps its
    /// time of joining.
    pub(crate) fn announce_self(&self, cx: &mut Context) {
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
    pub(crate) fn own_record(&mut self, cx: &mut Context, record: &Record) -> bool {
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

        let advice = advice::REMOVED.words(cx.config.reader).to_owned();
        cx.turn().note(Severity::Warn, "removed from the network", vec![("advice", advice)]);

        cx.own.reach(record.incarnation);
        let me = cx.me();
        cx.members.edit().merge(me, record);
        self.set_absence(cx, Some(Absence::Removed));
        cx.report(PeerEvent::Withdrawn);
    }

    /// Reports this peer's own death and closes all links, because no neighbour reaches its
    /// address. The others keep dialling a dead member, so it is found if the address works again.
    pub(crate) fn address_lost(&mut self, cx: &mut Context, witnesses: &[Addr]) {
        if self.absence.is_some() || cx.own.is_leaving() {
            return;
        }

        let advice = Absence::Unreachable.advice().words(cx.config.reader).to_owned();
        let keys = vec![("witnesses", Addr::join(witnesses)), ("advice", advice)];
        cx.turn().note(Severity::Warn, "address unreachable", keys);

        let me = cx.me();
        let record = record_now(cx, cx.own.incarnation(), Status::Dead);
        cx.members.edit().merge(me, record.clone());
        send_changes(cx, vec![(me, record)], None);

        self.set_absence(cx, Some(Absence::Unreachable));
        cx.report(PeerEvent::Withdrawn);
    }

    /// Makes this peer a member again if it had found its address unreachable.
    pub(super) fn address_reached(&mut self, cx: &mut Context) {
        if self.absence == Some(Absence::Unreachable) && !cx.own.is_leaving() {
            cx.turn().note(Severity::Info, "address reachable again", Vec::new());
            self.come_back(cx);
        }
    }

    /// Makes this peer a member again. A higher incarnation overrides the record of its death or
    /// removal.
    pub(super) fn come_back(&mut self, cx: &mut Context) {
        self.set_absence(cx, None);
        cx.own.exceed(cx.own.incarnation());
        cx.report(PeerEvent::IncarnationRaised);
    }

    /// Announces this peer's own leave. The record carries the incarnation, so a delayed copy
    /// cannot remove this peer after a restart. A neighbour that has linked a moment ago needs the
    /// foundings to recognise this peer at its return.
    pub(crate) fn announce_leave(cx: &mut Context, links: Vec<Conn>) {
        let record = record_now(cx, cx.own.incarnation(), Status::Left);
        let me = cx.me();
        let message = with_foundings(cx, Members::Changed(vec![(me, record)]));
        cx.turn().send_many(links, message);
    }

    // Deaths, removals and past members.

    /// Records a death that this peer and its witnesses have found. Returns whether it is new.
    pub(super) fn record_death(
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        witnesses: usize,
    ) -> bool {
        let record = record_now(cx, incarnation, Status::Dead);
        let others = cx.members.size().saturating_sub(1);
        if cx.members.edit().merge(peer, record.clone()) != Merge::Transition {
            return false;
        }

        // This peer's own finding counts as a vote.
        let votes = witnesses + 1;
        cx.turn().log(Event::DeadNodeConfirmed { peer, seed: None, votes, of: others.max(votes) });
        spread(cx, vec![(peer, record)], None);
        true
    }

    /// Removes this peer itself at an operator's request. The neighbours get the `record` of its
    /// leave before the links close.
    pub(super) fn remove_self(&mut self, cx: &mut Context, record: Record) {
        send_changes(cx, vec![(cx.me(), record.clone())], None);
        self.withdraw(cx, record);
    }

    /// The past members, each with the time at which this peer learned of its death or leave. The
    /// list is as of the last call of [`Self::drop_long_gone`].
    pub(super) fn gone(&self) -> impl Iterator<Item = (&Addr, &Time)> {
        self.gone.iter()
    }

    /// Drops the records of members that have been gone for longer than [`RETENTION`].
    pub(super) fn drop_long_gone(&mut self, now: Time, members: &mut Registry) {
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
}

/// Makes records known that were just merged into the member list. Sends them over all links
/// but `except`, logs them, and reports them to the other parts.
pub(super) fn spread(cx: &mut Context, news: Vec<(Addr, Record)>, except: Option<Conn>) {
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

    cx.report(PeerEvent::MembersChanged);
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

/// A record stamped with the current wall-clock time.
pub(super) fn record_now(cx: &Context, incarnation: Incarnation, status: Status) -> Record {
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
    gone.sort();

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
    use std::time::Duration;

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
        let mut exchange = ListExchange::default();
        let mut all = Registry::new();
        all.merge(addr(1), record(8, Status::Alive, 1));
        all.merge(addr(2), record(5, Status::Dead, 0));
        exchange.drop_long_gone(NOW, &mut all);
        exchange.drop_long_gone(NOW + RETENTION, &mut all);
        assert!(all.get(&addr(2)).is_some() && !exchange.was_dropped(&addr(2), 5));
        let late = NOW + RETENTION + Duration::from_millis(1);
        exchange.drop_long_gone(late, &mut all);
        assert!(all.get(&addr(2)).is_none() && all.get(&addr(1)).is_some());
        assert!(exchange.was_dropped(&addr(2), 5) && !exchange.was_dropped(&addr(2), 6));
        exchange.drop_long_gone(late + RETENTION, &mut all);
        assert!(!exchange.was_dropped(&addr(2), 5), "nobody else has the record by then");
    }
}
