//! The receiving sides of all links: the rate of each, its round trip, and the messages that are on
//! their way over it. They decide whether a neighbour outruns a transfer (`transfer`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::average::{Average, MIN_SPAN};
use super::own_limit::OwnLimit;
use super::transfer::{THIN_RATE, Terms, Transfer};
use super::{LONG_FRAME, LONG_TRANSFER, MAX_DELAY, MAX_OFFERS, ROUND_TRIPS, SILENCE, rate_of};
use crate::proto::base::round_trip::RoundTrip;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::{RateLimit, Signal};
use crate::proto::message::{Message, Runs, Tag};

/// Number of links with long fetches at which offers are deferred. Many transfers over a slow
/// downlink would lose most of their packets. One alone may be limited by its sender.
const MAX_LONG_FETCHES: usize = 2;
/// Maximum number of fetches under way over one link.
const MAX_FETCHES_OF_LINK: usize = MAX_OFFERS + 16;
/// Time beyond the round trips within which the answer to a ping shows that no queue has formed
/// before this peer. Two packets take as long at 1 Mbit/s.
const PROMPT_ANSWER: Duration = Duration::from_millis(25);
/// Time for which a late answer to a ping shows a queue before this peer.
const QUEUE_MEMORY: Duration = Duration::from_secs(3);

/// The result of [`Downlink::challenge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// The rival outruns the transfer.
    Won,
    /// The transfer is fast enough until this time, or longer if more of it arrives.
    NotBefore(Time),
    /// The transfer is slow, but the rival has not answered a ping promptly.
    Unproven,
}

/// A *fetch*: the transfer of the messages that one answer to an offer has requested. It is under
/// way until the sender's mark arrives, or it is silent or outrun.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// The serial of the answer that requested them.
    pub serial: u64,
    pub since: Time,
    pub tag: Tag,
    pub runs: Runs,
    /// Their cost in the list.
    pub bytes: usize,
    /// Whether they are several, and together as long as a large payload. They are passed on like
    /// one.
    pub is_bulk: bool,
}

/// The receiving side of one link.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    fetches: VecDeque<Fetch>,
    /// Whether the oldest fetch is outrun. The others wait behind it.
    is_outrun: bool,
    /// Number of answers that were sent.
    answers: u64,
    /// Time at which a part of a frame last arrived.
    arriving: Time,
    /// Bytes a second of the last transfer of any kind. None before the first one.
    pub rate: Option<u64>,
    /// Whether this peer has requested a stream.
    pub is_stream: bool,
    /// Time at which a whole message of gossip last arrived.
    pub last_message: Time,
    /// The limit of this peer that the neighbour knows of.
    reported_limit: Option<RateLimit>,
    pub round_trip: RoundTrip,
    /// Time of the last answer to a ping.
    answered: Time,
    /// Time of that ping.
    pub answered_ping: Time,
    /// When the neighbour was last pinged as a rival.
    challenged: Time,
    /// Whether it has answered that ping promptly.
    is_prompt: bool,
    /// When it has last answered a ping during a long frame, and when it has last answered late.
    answered_under_load: Time,
    answered_late: Time,
    /// The round trip as it was known when nothing was last arriving. Zero before.
    idle_round_trip: Duration,
}

impl Inflow {
    /// Whether an arriving message of this origin is part of a large batch.
    pub(crate) fn is_bulk(&self, tag: &Tag) -> bool {
        self.fetches.front().is_some_and(|fetch| fetch.is_bulk && fetch.tag == *tag)
    }

    /// The time that every wait for this neighbour has to allow for its distance.
    fn round_trips(&self) -> Duration {
        self.round_trip.least().unwrap_or_default().saturating_mul(ROUND_TRIPS)
    }

    /// The time within which the neighbour answers a request, unless it is silent. Behind a thin
    /// link, all neighbours would seem silent without the time of their pings.
    fn answer_time(&self) -> Duration {
        SILENCE + 2 * self.answered.since(self.answered_ping)
    }

    /// Whether the link is *free*: its answers stay prompt while long frames arrive here. They then
    /// pass no queue, so the bottleneck is not this peer's own link.
    fn is_free(&self, now: Time) -> bool {
        now.since(self.answered_under_load) < SILENCE
            && now.since(self.answered_late) > QUEUE_MEMORY
    }

    /// The oldest fetch, unless it is silent. It is credited with all its bytes.
    fn transfer(&self, now: Time) -> Option<Transfer> {
        let &Fetch { since, bytes, .. } = self.fetches.front()?;
        let progress = self.arriving.max(self.last_message).max(since);
        let transfer = Transfer { since, progress, bytes: bytes as u64, partial: 0 };
        (now < transfer.silent_at(self.answer_time())).then_some(transfer)
    }

    /// Takes the rate from a transfer of this many bytes.
    fn measure(&mut self, bytes: u64, took: Duration) {
        let rate = rate_of(bytes, took.max(MIN_SPAN));

        // A short transfer shows only that the link works, and is at least that fast.
        self.rate =
            if took > MAX_DELAY { Some(rate) } else { self.rate.max(Some(rate.max(THIN_RATE))) };
    }

    /// Whether offered or streamed payloads are on their way. Those of a stream may be if large
    /// ones have arrived lately.
    pub(crate) fn is_receiving(&self, now: Time) -> bool {
        let is_streaming = self.is_stream && now < self.arriving + self.answer_time();
        is_streaming || self.transfer(now).is_some()
    }
}

/// The receiving sides of all links.
#[derive(Debug, Default)]
pub(crate) struct Downlink {
    pub(super) links: BTreeMap<Conn, Inflow>,
    /// Of all fetches together.
    rate: Average,
    own_limit: OwnLimit,
    /// When a part of a frame has last arrived behind its first `LONG_FRAME` bytes.
    long_frame_at: Time,
    /// Whether this peer lags (`peer::lag`).
    pub is_lagging: bool,
}

impl Downlink {
    pub(crate) fn link(&self, conn: Conn) -> Option<&Inflow> {
        self.links.get(&conn)
    }

    /// Bytes a second at which this peer has lately fetched messages. None before the first fetch.
    pub(crate) fn rate(&self) -> Option<u64> {
        self.rate.rate()
    }

    /// Bytes a second that this peer has shown that it can take.
    pub(super) fn shown_rate(&self, now: Time) -> Option<u64> {
        self.own_limit.limit(now).map(|limit| limit.rate).or(self.rate())
    }

    /// Whether a neighbour has yet to learn of this peer's present limit.
    pub(crate) fn has_news_of_limit(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.reported_limit != self.own_limit.limit(now))
    }

    /// The report of this peer's limit, which the caller sends to a neighbour.
    pub(crate) fn report_limit(&mut self, now: Time, conn: Conn) -> Signal {
        let limit = self.own_limit.limit(now);
        if let Some(link) = self.links.get_mut(&conn) {
            link.reported_limit = limit;
        }
        Signal::Limited(limit)
    }

    /// When a part of a frame has last arrived over a link.
    pub(super) fn last_part(&self, conn: Conn) -> Time {
        self.links.get(&conn).map_or(Time::default(), |link| link.arriving)
    }

    /// Sets whether this peer wants a stream over a link. Returns whether that is a change.
    pub(crate) fn set_stream(&mut self, conn: Conn, is_wanted: bool) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        std::mem::replace(&mut link.is_stream, is_wanted) != is_wanted
    }

    /// Notes that a part of a message has arrived over a link, which makes this many `bytes` of it.
    pub(crate) fn part_arrived(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.arriving = now;
        }
        if bytes >= LONG_FRAME {
            self.long_frame_at = now;
        }
    }

    /// Notes that a whole message has arrived. Any message shows that the link works, even a
    /// duplicate.
    pub(crate) fn message_arrived(&mut self, now: Time, conn: Conn, is_large: bool) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.last_message = now;

        // A neighbour in another region may send a stream (`Signal::Stream`). While its messages
        // keep arriving, the link counts as busy with a transfer.
        if link.is_stream && is_large {
            link.arriving = now;
        }
    }

    /// Notes the answer to a ping, which has taken this long. Returns true if it is a rival's
    /// prompt answer, with which that may now win its challenge.
    pub(crate) fn ping_answered(&mut self, now: Time, conn: Conn, took: Duration) -> bool {
        let since_long_frame = now.since(self.long_frame_at);
        let is_idle = since_long_frame > SILENCE && !self.is_receiving(now);

        let Some(link) = self.links.get_mut(&conn) else { return false };
        link.answered = now;
        link.answered_ping = now.saturating_sub(took);

        // The round trip of a link that was opened under load includes the queue.
        if is_idle {
            link.idle_round_trip = link.round_trip.least().unwrap_or(took).min(took);
        }
        if took > PROMPT_ANSWER + link.idle_round_trip {
            link.answered_late = now;
        }
        if since_long_frame < MAX_DELAY {
            link.answered_under_load = now;
        }

        let is_proof =
            link.answered_ping == link.challenged && took <= PROMPT_ANSWER + link.round_trips();
        link.is_prompt |= is_proof;
        is_proof
    }

    /// The time within which a neighbour answers a request, unless it is silent.
    pub(crate) fn answer_time(&self, conn: Conn) -> Duration {
        self.links.get(&conn).map_or(SILENCE, Inflow::answer_time)
    }

    /// Whether offered or streamed payloads are on their way.
    pub(crate) fn is_receiving(&self, now: Time) -> bool {
        self.links.values().any(|link| link.is_receiving(now))
    }

    /// The usual time of an answer over the slowest link, as far as this `distance` or a queue at
    /// this peer explains it. A queue on all links is this peer's own. A long one on a single link
    /// shows only that one neighbour is slow.
    pub(crate) fn healthy_round_trip(&self, distance: Duration) -> Option<Duration> {
        let usual = || self.links.values().filter_map(|link| link.round_trip.smoothed());
        let explained = usual().min()?.max(distance) + MAX_DELAY;
        Some(usual().max()?.min(explained))
    }

    /// Takes the rate of a link from a transfer that has ended or is outrun.
    pub(crate) fn measure(&mut self, now: Time, conn: Conn, transfer: &Transfer) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.measure(transfer.bytes + transfer.partial, now.since(transfer.since));
        }
    }

    /// Decides whether the neighbour at `rival` *outruns* a transfer over the link `source`. That
    /// needs two things.
    ///
    /// The transfer has to be much slower than the rival's last one. The `terms` say what
    /// is assumed of a rival without any.
    ///
    /// And the rival has to answer a ping promptly, which this function sends. A late answer shows
    /// a queue before this peer. Its own link is then the limit, and a second transfer would only
    /// fill that further.
    pub(crate) fn challenge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        rival: Conn,
        source: Conn,
        transfer: &Transfer,
        terms: Terms,
    ) -> Challenge {
        if rival == source {
            return Challenge::Unproven;
        }

        let now = turn.now;
        let source_round_trips =
            self.links.get(&source).map_or(Duration::ZERO, Inflow::round_trips);
        let Some(link) = self.links.get_mut(&rival) else {
            return Challenge::Unproven;
        };

        // A source that has always been slow seems far. So it gets no more time for its distance
        // than the rival would need.
        let distance = source_round_trips.min(link.round_trips());
        let slow_at = transfer.slow_at(terms, link.rate) + distance;
        if now < slow_at {
            return Challenge::NotBefore(slow_at);
        }

        // A ping counts until the transfer is twice as old. So a long transfer costs few pings, and
        // gives few chances to one that is prompt by luck.
        if 2 * link.challenged.since(transfer.since) <= now.since(transfer.since) {
            link.challenged = now;
            link.is_prompt = false;
            turn.send(rival, Message::Ping(turn.wall().micros()));
        }
        if !link.is_prompt {
            return Challenge::Unproven;
        }

        // The source must not count as fast when it is the rival itself.
        self.measure(now, source, transfer);
        Challenge::Won
    }
}

/// The fetches of messages.
impl Downlink {
    /// The serial for the answer to an offer, by which the neighbour signals that it has served it.
    /// Earlier fetches over the link are given up if they have fallen silent.
    pub(crate) fn begin_answer(&mut self, now: Time, conn: Conn) -> Option<u64> {
        let link = self.links.get_mut(&conn)?;
        if link.transfer(now).is_none() {
            link.fetches.clear();
            link.is_outrun = false;
        }
        link.answers += 1;
        Some(link.answers)
    }

    pub(crate) fn begin_fetch(&mut self, conn: Conn, fetch: Fetch) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.fetches.push_back(fetch);
        }
    }

    /// Ends the fetches over a link up to the answer with the serial `served`, and calls `on_ended`
    /// with each. Their durations update the rates. If the link `is_far`, they show its distance
    /// and not the downlink.
    pub(crate) fn end_fetches(
        &mut self,
        now: Time,
        conn: Conn,
        served: u64,
        is_far: bool,
        mut on_ended: impl FnMut(&Fetch),
    ) {
        // All links share the downlink, so it has been busy since the oldest fetch over any of them
        // began.
        let busy_since = self.transfers(now).map(|(_, transfer)| transfer.since).min();
        let has_free_link = self.links.values().any(|link| link.is_free(now));

        let Some(link) = self.links.get_mut(&conn) else { return };
        while link.fetches.front().is_some_and(|fetch| fetch.serial <= served)
            && let Some(fetch) = link.fetches.pop_front()
        {
            link.is_outrun = false;
            on_ended(&fetch);

            // If the sender had no room for any message, the fetch shows no rate.
            if link.last_message >= fetch.since {
                if fetch.bytes as u64 >= LONG_TRANSFER {
                    link.measure(fetch.bytes as u64, now.since(fetch.since));
                }

                let since = busy_since.unwrap_or(now).min(fetch.since);
                let bytes = fetch.bytes as u64;
                let transfer = Transfer { since: fetch.since, progress: now, bytes, partial: 0 };
                self.own_limit.add(now, since, conn, &transfer, has_free_link);
                if !is_far {
                    self.rate.fade();
                    self.rate.add(now, since, bytes);
                }
            }
        }
    }

    /// The oldest fetch of each link, unless it is silent.
    fn transfers(&self, now: Time) -> impl Iterator<Item = (Conn, Transfer)> {
        self.links.iter().filter_map(move |(conn, link)| Some((*conn, link.transfer(now)?)))
    }

    /// Lets each neighbour challenge the fetches from the others. The messages of those that are
    /// outrun can then be requested again.
    pub(crate) fn challenge_fetches(&mut self, turn: &mut PeerTurn<'_>) {
        for (source, transfer) in self.transfers(turn.now).collect::<Vec<_>>() {
            let rivals: Vec<Conn> = self.links.keys().copied().collect();
            let is_outrun = rivals.into_iter().any(|rival| {
                self.challenge(turn, rival, source, &transfer, Terms::COPY) == Challenge::Won
            });
            self.links.entry(source).and_modify(|link| link.is_outrun |= is_outrun);
        }
    }

    /// The fetches of an origin's messages that are under way, each with its link.
    pub(crate) fn fetches_of(&self, now: Time, tag: &Tag) -> impl Iterator<Item = (Conn, &Fetch)> {
        let links = self
            .links
            .iter()
            .filter(move |(_, link)| !link.is_outrun && link.transfer(now).is_some());
        let fetches =
            links.flat_map(|(conn, link)| link.fetches.iter().map(|fetch| (*conn, fetch)));
        fetches.filter(move |(_, fetch)| fetch.tag == *tag)
    }

    /// The numbers of an origin that are on their way, over any link but `except`. The runs ascend,
    /// and may overlap.
    pub(crate) fn under_way(&self, now: Time, tag: &Tag, except: Option<Conn>) -> Runs {
        let fetches = self.fetches_of(now, tag).filter(|(conn, _)| Some(*conn) != except);
        let mut runs: Runs = fetches.flat_map(|(_, fetch)| &fetch.runs).copied().collect();
        runs.sort_unstable();
        runs
    }

    /// Whether a further fetch over this link would not slow down those that are under way.
    pub(crate) fn has_room(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) -> bool {
        let now = turn.now;
        if self.links.get(&conn).is_none_or(|link| link.fetches.len() >= MAX_FETCHES_OF_LINK) {
            return false;
        }

        let long = self.links.iter().filter_map(|(source, link)| {
            let transfer = link.transfer(now)?;
            let is_long = now.since(transfer.since) > MAX_DELAY + link.round_trips();
            is_long.then_some((*source, transfer))
        });
        let mut long: Vec<_> = long.collect();

        // A fetch that this neighbour outruns is limited by its sender, and not by the downlink.
        if long.len() >= MAX_LONG_FETCHES {
            long.retain(|(source, transfer)| {
                self.challenge(turn, conn, *source, transfer, Terms::BESIDE) != Challenge::Won
            });
        }
        long.len() < MAX_LONG_FETCHES
    }
}
