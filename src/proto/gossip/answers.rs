//! Handles the signals of neighbours, and answers their offers so that each message is fetched
//! once.
//!
//! An offered message is requested unless it is here or on its way (`flow::downlink`). A peer
//! defers an offer if it has no room for the messages (`room`), or if its downlink is busy
//! (docs/design/slow-links.md).
//!
//! The messages that one answer has requested are a [fetch](crate::proto::flow::downlink::Fetch).

use super::MAX_PAYLOAD;
use super::link::Link;
use super::link::owed::{MAX_OFFERED, fits_offer};
use super::list::{MAX_NUMBERS_OF_PEER, MessageList, cost_of, share_of};
use super::missing::RECHECK;
use super::offers::offered_positions;
use super::plumtree::Plumtree;
use super::timers::PlumtreeTimer;
use crate::proto::base::runs::{count_of, without};
use crate::proto::base::time::Time;
use crate::proto::flow::downlink::{Downlink, Fetch};
use crate::proto::flow::{Flow, GOSSIP_BYTES, LARGE};
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::tag;
use crate::proto::message::signal::{Answer, Intake, Offer, Signal};
use crate::proto::message::{Breach, Runs, Tag};

impl Plumtree {
    /// Handles a signal, with which a neighbour controls the flow of payloads over its link.
    /// Returns a breach if it is malformed.
    pub(crate) fn on_signal(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        signal: Signal,
    ) -> Result<(), Breach> {
        if self.links.get(conn).is_none() {
            return Ok(());
        }
        // Any signal shows that the neighbour understands signals, and so takes offers.
        flow.uplink.add(conn);

        match signal {
            // `Hello` has no further content. The peer handles `Busy` and `RoundTrip` itself.
            Signal::Hello | Signal::Busy | Signal::RoundTrip(_) => {}
            Signal::Retired5(retired) => match retired {},
            // The neighbour wants large payloads without offers, or no longer does.
            Signal::Stream(is_wanted) => flow.uplink.set_stream(conn, is_wanted),
            Signal::Standby(is_wanted) => self.links.standbys.set_served(conn, is_wanted),
            Signal::Limited(limit) => flow.uplink.set_limit(turn.now, conn, limit),
            // A mark follows payloads, so those have arrived. The receipt confirms that, and
            // reports how fast this peer can take more (`intake`).
            Signal::Mark { serial, served } => {
                self.end_fetches(turn.now, flow, conn, served);
                let intake = self.intake(turn.now, &flow.downlink, conn);
                turn.send(conn, Signal::Receipt(serial, intake));
            }
            Signal::Receipt(serial, intake) => {
                flow.uplink.confirm(turn.now, conn, serial);
                flow.uplink.set_intake(turn.now, conn, intake);
            }
            Signal::Offer(offer) => return self.on_offer(turn, flow, conn, &offer),
            Signal::Answer(answer) => return self.on_answer(turn, &mut flow.uplink, conn, &answer),
            // The neighbour has dropped messages. They are reported as missed unless another one
            // sends them.
            Signal::Evicted(evicted) => {
                let tag = tag(&evicted.origin, evicted.life);
                self.remove_announcer(turn.now, conn, tag, evicted.held_from);
                if let Some(at) = self.missed.note_evicted(turn.now, &self.list, tag, evicted)? {
                    self.timers.set_if_unset(PlumtreeTimer::Missed(tag), at);
                }
            }
        }
        Ok(())
    }

    /// Sets whether this peer lags. It then asks for offers, because pushes may bring a payload
    /// over each of its links.
    pub(crate) fn set_lagging(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        is_lagging: bool,
    ) {
        let begins_to_lag = is_lagging && !downlink.is_lagging;
        downlink.is_lagging = is_lagging;

        // A receipt carries that request. One is sent at once, because the next mark may wait
        // behind many seconds of pushes. Its serial 0 confirms no mark.
        if begins_to_lag {
            for link in self.links.neighbours() {
                turn.send(
                    link.conn,
                    Signal::Receipt(0, self.intake(turn.now, downlink, link.conn)),
                );
            }
        }
    }

    /// The report for a neighbour of how fast this peer fetches, and whether it wants offers
    /// instead of pushes.
    fn intake(&self, now: Time, downlink: &Downlink, conn: Conn) -> Intake {
        // A guest sends no offers.
        let lags = downlink.is_lagging && self.links.get(conn).is_some_and(|link| !link.guest);
        let is_backlogged = lags || self.room(now).is_backlogged(conn);
        Intake { rate: downlink.rate().unwrap_or(0), is_backlogged }
    }

    /// Ends the fetches over a link that the neighbour has served: those up to the serial `served`.
    fn end_fetches(&mut self, now: Time, flow: &mut Flow, conn: Conn, served: u64) {
        flow.downlink.end_fetches(now, conn, served, flow.uplink.is_far(conn), |fetch| {
            // The queues of the other links were paused, so that these small messages are
            // passed on in one offer. All are here now, so those pauses end `now`.
            if fetch.is_bulk {
                for onward in self.links.iter_mut().filter(|link| !link.guest) {
                    onward.owed.pause(&fetch.tag, now);
                }
            }
        });
    }

    /// Answers a neighbour's offer of messages, so that each message is fetched once. The answer
    /// [wants](crate::proto::message::signal::Answer::wanted) those that this peer needs and has
    /// room for, and [declines](crate::proto::message::signal::Answer::declined) those that it has
    /// or gets elsewhere. The rest is deferred, and will be offered again. Returns a breach if the
    /// offer is malformed.
    fn on_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        offer: &Offer,
    ) -> Result<(), Breach> {
        let now = turn.now;
        let Offer { tag, runs, .. } = offer;
        if !fits_offer(runs) {
            return Err(Breach);
        }

        // The neighbour has the offered messages, so they need not be sent to it. It has dropped
        // those below `held_from`, so they have to be requested from others.
        let held = offered_positions(&self.list, tag, runs);
        self.remove_announcer(now, conn, *tag, offer.held_from);
        let Some(link) = self.links.get_mut(conn) else { return Ok(()) };
        for position in held {
            link.known.set(position);
        }

        // The answer gets a serial. There is none only if the link is not up, and then no answer
        // can be sent.
        let Some(serial) = flow.downlink.begin_answer(now, conn) else { return Ok(()) };

        // This peer needs the messages that it has never had, unless they are on their way over
        // another link.
        let is_own = *tag == self.author.tag();
        let lacking =
            if is_own { Runs::new() } else { self.list.seen(tag).lacking(runs).collect() };
        let needed = without(&lacking, &flow.downlink.under_way(now, tag, Some(conn)));
        let first_needed = needed.first().map(|(first, _)| *first);

        // If this peer lacks messages that the neighbour has dropped, they are reported as missed
        // unless they arrive in time.
        if let Some(at) = self.missed.note_offer(now, &self.list, offer, first_needed) {
            self.timers.set_if_unset(PlumtreeTimer::Missed(*tag), at);
        }

        // The offer names only the sum of its bytes, so each message is assumed to have the average
        // cost.
        let cost = (offer.bytes / count_of(runs).max(1)).min(cost_of(MAX_PAYLOAD) as u64) as usize;
        let wanted = self.choose_wanted(turn, flow, conn, *tag, &needed, cost);

        // If the messages that are on their way from others fail to arrive, they can be requested
        // from this neighbour.
        self.add_source(turn, conn, *tag, without(&lacking, &needed), RECHECK);

        let count = count_of(&wanted) as usize;
        debug_assert!(
            count == 0
                || first_needed
                    .is_some_and(|first| (count - 1) * cost < self.room(now).room_for(tag, first)),
            "a peer requests more messages than it has room for"
        );
        if count > 0 {
            flow.downlink.begin_fetch(conn, new_fetch(serial, now, *tag, wanted.clone(), cost));
            self.counters.wants += count as u64;
        }

        // If this peer has all offered messages, it also declines the next ones that it has, which
        // saves further offers. The answer also reports how fast it can take payloads.
        let beyond = self.links.get(conn).and_then(|link| seen_beyond(&self.list, link, offer));
        let declined = beyond.unwrap_or_else(|| without(runs, &needed));
        let intake = self.intake(now, &flow.downlink, conn);
        turn.send(conn, Signal::Answer(Answer { tag: *tag, serial, intake, wanted, declined }));
        Ok(())
    }

    /// Chooses which of the `needed` messages of an offer are requested now. Each has this cost in
    /// bytes. None are if the tree is likely to bring them, or if the downlink is busy.
    fn choose_wanted(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        tag: Tag,
        needed: &Runs,
        cost: usize,
    ) -> Runs {
        let now = turn.now;

        // An offer from another region is put off for a limited time, because the broadcast tree
        // may bring its messages anyway. `leaves_to_tree` starts and ends that wait. It is called
        // even if nothing is needed: the wait is then over, and has to be cleared.
        let link = self.links.get_mut(conn);
        let is_left_to_tree = link.is_some_and(|link| link.leaves_to_tree(now, flow, tag, needed));

        let Some((first, _)) = needed.first() else { return Runs::new() };
        self.list.note_offered(now, &tag, *first);

        if is_left_to_tree || !flow.downlink.has_room(turn, conn) {
            return Runs::new();
        }
        self.fetchable(now, flow, &tag, needed, cost)
    }

    /// The lowest of the `needed` messages that this peer can request now. They have to fit the
    /// room that is left for their origin's messages that wait to be passed on or delivered. And
    /// they must not exceed the origin's rate limit. Each takes `cost` bytes of that room.
    fn fetchable(&self, now: Time, flow: &Flow, tag: &Tag, needed: &Runs, cost: usize) -> Runs {
        // The list also limits the number of messages, so even an empty one takes some room.
        let least_cost = share_of(0);

        // The fetches under way will take their part of the room and of the rate.
        let mut reserved = 0;
        let mut within_rate = self.list.within_rate(now, tag);
        for (_, fetch) in flow.downlink.fetches_of(now, tag) {
            let count = count_of(&fetch.runs);
            reserved += fetch.bytes.max(count as usize * least_cost);
            within_rate = within_rate.saturating_sub(count);
        }

        // The room is computed for each run of numbers, because the held messages between two runs
        // take room too. The count is rounded up, so any room at all admits one message.
        let mut wanted = Runs::new();
        let mut count = 0;
        for (first, many) in needed {
            let room = self.room(now).room_for(tag, *first).saturating_sub(reserved);
            let most = within_rate.min(room.div_ceil(cost.max(least_cost)) as u64);
            let fitting = most.saturating_sub(count).min(*many);
            if fitting > 0 {
                wanted.push((*first, fitting));
            }
            count += fitting;
            if fitting < *many {
                break;
            }
        }
        wanted
    }
}

/// A fetch of messages that each have this cost in the list, in bytes.
fn new_fetch(serial: u64, since: Time, tag: Tag, runs: Runs, cost: usize) -> Fetch {
    let count = count_of(&runs) as usize;
    let length_on_link = GOSSIP_BYTES + cost.saturating_sub(cost_of(0));
    let is_bulk = count > 1 && count * length_on_link >= LARGE;
    Fetch { serial, since, tag, runs, bytes: count * cost, is_bulk }
}

/// The messages to decline if this peer has seen all offered ones, and the next ones too: one
/// run from the first offered number on, as far as an answer can name it. None otherwise.
///
/// The neighbour is likely to owe the later ones too. A link that carries nothing has a small
/// window, so its offers alone would clear that debt more slowly than it grows. The neighbour
/// would then have no room for new messages.
fn seen_beyond(list: &MessageList, link: &Link, offer: &Offer) -> Option<Runs> {
    let (first, _) = *offer.runs.first()?;
    let (last_run, many) = *offer.runs.last()?;
    let offered_span = last_run + many - first;

    // Count the consecutive seen numbers from the first offered one on.
    let most = if link.takes_batches { MAX_NUMBERS_OF_PEER } else { MAX_OFFERED as u64 };
    let most = most.min(u64::MAX - first);
    let gap = list.seen(&offer.tag).gaps(first, most).next();
    let seen = gap.map_or(most, |(first_unseen, _)| first_unseen - first);

    (!link.guest && seen > offered_span).then(|| vec![(first, seen)])
}
