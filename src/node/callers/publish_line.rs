//! The line in which publishers wait until their peer has room for their messages.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::proto::base::time::Time;
use crate::proto::machine::commands::PublishError;
use crate::proto::message::id::MessageId;

/// Interval at which the first publisher is tried again. Room can arise without any input.
const RETRY: Duration = Duration::from_millis(10);
/// Interval of the searches for publishers that have given up. Each visits the whole line.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The result of publishing a list of payloads.
#[derive(Debug)]
pub(crate) struct Accepted {
    /// The ids of the first payloads, which were accepted.
    pub ids: Vec<MessageId>,
    /// Why the other payloads were not accepted. `Ok` if there are no others.
    pub rest: Result<(), PublishError>,
}

impl Accepted {
    /// The result of a list of one payload.
    pub(crate) fn into_only_id(self) -> Result<MessageId, PublishError> {
        self.rest?;
        self.ids.first().copied().ok_or(PublishError::Leaving)
    }
}

/// The bound on a publisher's stay in the line.
pub(crate) enum WaitLimit {
    /// It gets `Busy` once none of its payloads was accepted for this time.
    Patience(Duration),
    /// It may wait for ever, so it holds a share of the bytes for such publishers, unless it is
    /// unordered.
    Bytes { _share: Option<OwnedSemaphorePermit> },
}

/// A publisher with its payloads: one message, or a part of a list.
pub(crate) struct Waiting {
    /// Those that are not accepted yet.
    pub payloads: Vec<Bytes>,
    pub is_ordered: bool,
    /// The ids of the accepted ones.
    ids: Vec<MessageId>,
    /// The caller, if it waits for the result.
    caller: Option<oneshot::Sender<Accepted>>,
    limit: WaitLimit,
    /// The start of its wait for the next payload.
    since: Time,
}

impl Waiting {
    pub(crate) fn new(
        payloads: Vec<Bytes>,
        is_ordered: bool,
        limit: WaitLimit,
        caller: Option<oneshot::Sender<Accepted>>,
    ) -> Self {
        Self { payloads, is_ordered, ids: Vec::new(), caller, limit, since: Time::default() }
    }

    /// Whether its caller has waited for the result, and has given up.
    fn is_abandoned(&self) -> bool {
        self.caller.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn is_out_of_patience(&self, now: Time) -> bool {
        matches!(self.limit, WaitLimit::Patience(patience) if now.since(self.since) >= patience)
    }

    fn answer(&mut self, rest: Result<(), PublishError>) {
        if let Some(caller) = self.caller.take() {
            let _ = caller.send(Accepted { ids: std::mem::take(&mut self.ids), rest });
        }
    }
}

/// A caller learns which of its payloads were accepted, however the peer ends.
impl Drop for Waiting {
    fn drop(&mut self) {
        self.answer(Err(PublishError::Leaving));
    }
}

/// The *line* of the publishers that wait at one peer, whether they use HTTP or the library.
///
/// Room for messages arises in small pieces, as neighbours confirm earlier ones. If each publisher
/// took what fits, small messages would take every piece, and a large one would never find enough.
/// So only the first publisher is served, and the others wait while room gathers for it. A list
/// takes the room that there is at its turn, and goes to the end of the line with its rest.
///
/// An unordered message passes the line if it fits, and otherwise waits in front of the ordered
/// ones. A flood of them soon uses up the room. The next room is then *reserved* for the first
/// ordered publisher, so that the line still moves.
///
/// The host calls [`Self::serve_next`] after each input, and at [`Self::wake_at`]. It gives the
/// payloads to the machine, and passes the machine's reply to [`Self::on_accepted`].
#[derive(Default)]
pub(crate) struct PublishLine {
    /// The publishers that have come since the last call of `serve_next`.
    arrived: VecDeque<Waiting>,
    ordered: VecDeque<Waiting>,
    unordered: VecDeque<Waiting>,
    /// Whether messages that passed the first ordered publisher have used up the room.
    was_passed: bool,
    /// The publisher whose payloads the machine handles at this moment.
    served: Option<Waiting>,
    next_sweep: Time,
}

impl PublishLine {
    pub(crate) fn join(&mut self, publisher: Waiting) {
        self.arrived.push_back(publisher);
    }

    /// Whether the next room is reserved for the first ordered publisher.
    fn is_room_reserved(&self) -> bool {
        self.was_passed && !self.ordered.is_empty()
    }

    /// Refuses the publishers that wait for a result, because the peer stops. Returns the number of
    /// the remaining messages, which were posted and count as accepted.
    pub(crate) fn keep_only_posted(&mut self) -> u64 {
        let mut count = 0;
        for queue in [&mut self.arrived, &mut self.ordered, &mut self.unordered] {
            queue.retain(|publisher| publisher.caller.is_none());
            count += queue.len() as u64;
        }
        count
    }

    /// The time at which the line needs a turn of the host, if no input comes earlier.
    pub(crate) fn wake_at(&self, now: Time) -> Option<Time> {
        let is_empty = self.ordered.is_empty() && self.unordered.is_empty();
        (!is_empty).then(|| now + RETRY)
    }

    /// Returns the publisher whose turn it is, if its next payload `fits` into the peer's room.
    pub(crate) fn serve_next(
        &mut self,
        now: Time,
        fits: &dyn Fn(&Waiting) -> bool,
    ) -> Option<&mut Waiting> {
        while let Some(publisher) = self.arrived.pop_front() {
            if !publisher.is_ordered && !publisher.is_abandoned() && fits(&publisher) {
                return Some(self.served.insert(publisher));
            }
            self.enqueue(now, publisher);
        }

        if self.next_sweep <= now {
            self.sweep(now);
        }

        // The messages of a caller that has given up are not published.
        for queue in [&mut self.ordered, &mut self.unordered] {
            while queue.pop_front_if(|first| first.is_abandoned()).is_some() {}
        }

        let is_passing = !self.unordered.is_empty() && !self.is_room_reserved();
        let queue = if is_passing { &mut self.unordered } else { &mut self.ordered };
        let publisher = queue.pop_front_if(|first| fits(first))?;

        self.was_passed = is_passing && !self.ordered.is_empty();
        Some(self.served.insert(publisher))
    }

    /// Whether a caller waits for the result of the publisher that was served last.
    pub(crate) fn is_result_awaited(&self) -> bool {
        self.served.as_ref().is_some_and(|publisher| publisher.caller.is_some())
    }

    /// Handles the machine's reply to the payloads of the publisher that was served last. Those
    /// that were not accepted are `left`.
    pub(crate) fn on_accepted(
        &mut self,
        now: Time,
        Accepted { ids, rest }: Accepted,
        left: Vec<Bytes>,
    ) {
        let Some(mut publisher) = self.served.take() else { return };
        let has_progress = !ids.is_empty();
        publisher.payloads = left;
        publisher.ids.extend(ids);

        // The first payload had room. If it is refused all the same, another turn would not help.
        if has_progress && rest == Err(PublishError::Busy) {
            self.enqueue(now, publisher);
        } else {
            publisher.answer(rest);
        }
    }

    /// Lets a publisher wait behind the others of its kind.
    fn enqueue(&mut self, now: Time, mut publisher: Waiting) {
        publisher.since = now;
        let queue = if publisher.is_ordered { &mut self.ordered } else { &mut self.unordered };
        queue.push_back(publisher);
    }

    /// Removes the publishers whose caller has gone, or whose patience has ended.
    fn sweep(&mut self, now: Time) {
        self.next_sweep = now + SWEEP_INTERVAL;
        for queue in [&mut self.ordered, &mut self.unordered] {
            queue.retain_mut(|publisher| {
                let gives_up = publisher.is_abandoned() || publisher.is_out_of_patience(now);
                if gives_up {
                    publisher.answer(Err(PublishError::Busy));
                }
                !gives_up
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(5);
    const PATIENT: WaitLimit = WaitLimit::Patience(PATIENCE);

    /// A line at a peer whose room is only a number of bytes.
    #[derive(Default)]
    struct Host {
        line: PublishLine,
        now: Time,
        room: usize,
        /// The length of each published payload.
        published: Vec<usize>,
    }

    impl Host {
        /// Lets a caller publish payloads of these lengths.
        fn publish(&mut self, lengths: &[usize], is_ordered: bool) -> oneshot::Receiver<Accepted> {
            let payloads = lengths.iter().map(|length| vec![0; *length].into()).collect();
            let (caller, result) = oneshot::channel();
            self.line.join(Waiting::new(payloads, is_ordered, PATIENT, Some(caller)));
            self.add_room(0);
            result
        }

        /// Serves the line as far as the room goes.
        fn add_room(&mut self, bytes: usize) {
            self.room += bytes;
            loop {
                let Self { now, room, .. } = *self;
                let fits = |next: &Waiting| next.payloads[0].len() <= room;
                let Some(publisher) = self.line.serve_next(now, &fits) else { return };

                let mut accepted = Accepted { ids: Vec::new(), rest: Ok(()) };
                for payload in &publisher.payloads {
                    if payload.len() > self.room {
                        accepted.rest = Err(PublishError::Busy);
                        break;
                    }
                    self.room -= payload.len();
                    self.published.push(payload.len());
                    accepted.ids.push(MessageId([0; 32]));
                }
                let left = publisher.payloads.split_off(accepted.ids.len());
                self.line.on_accepted(now, accepted, left);
            }
        }
    }

    /// The number of accepted payloads, and the reason for the rest. None while the caller waits.
    fn result_of(
        caller: &mut oneshot::Receiver<Accepted>,
    ) -> Option<(usize, Result<(), PublishError>)> {
        caller.try_recv().ok().map(|Accepted { ids, rest }| (ids.len(), rest))
    }

    #[test]
    fn room_gathers_for_a_large_message_after_one_turn_of_a_list() {
        let mut host = Host::default();
        let mut list = host.publish(&[1; 5], true);
        let mut large = host.publish(&[100], true);
        (0..53).for_each(|_| host.add_room(2));

        assert_eq!(host.published, [1, 1, 100, 1, 1, 1]);
        assert_eq!(result_of(&mut large), Some((1, Ok(()))));
        assert_eq!(result_of(&mut list), Some((5, Ok(()))));
    }

    #[test]
    fn an_unordered_message_passes_the_line_at_once_or_with_the_next_room() {
        let mut host = Host { room: 1, ..Host::default() };
        let _earlier = [100, 3].map(|length| host.publish(&[length], true));
        let _fitting = host.publish(&[1], false);
        assert_eq!(host.published, [1]);

        let _waiting = host.publish(&[2], false);
        host.add_room(200);
        assert_eq!(host.published, [1, 2, 100, 3]);
    }

    #[test]
    fn an_ordered_publisher_that_was_passed_gets_the_next_room() {
        let mut host = Host::default();
        let _waiting = [100, 100].map(|length| host.publish(&[length], true));
        assert!(!host.line.is_room_reserved());

        let _passing = [1, 1].map(|length| host.publish(&[length], false));
        host.add_room(99);
        assert_eq!(host.published, [1]);
        host.add_room(3);
        assert_eq!(host.published, [1, 100, 1]);
    }

    #[test]
    fn a_caller_without_progress_learns_what_was_accepted_and_frees_its_place() {
        let mut host = Host { room: 2, ..Host::default() };
        let mut stuck = host.publish(&[1, 100], true);
        host.now = host.now + PATIENCE / 2;
        let mut later = host.publish(&[1], true);

        while let Some(due) = host.line.wake_at(host.now) {
            host.now = due;
            host.add_room(0);
        }
        assert!(
            (PATIENCE..PATIENCE + 2 * SWEEP_INTERVAL).contains(&host.now.since(Time::default()))
        );

        assert_eq!(result_of(&mut stuck), Some((1, Err(PublishError::Busy))));
        assert_eq!(result_of(&mut later), Some((1, Ok(()))));
    }

    #[test]
    fn a_caller_that_has_gone_publishes_nothing_and_holds_up_nobody() {
        let mut host = Host::default();
        let gone = host.publish(&[100], true);
        let _next = host.publish(&[1], true);
        drop(gone);
        host.add_room(200);
        assert_eq!(host.published, [1]);
    }

    #[test]
    fn a_stop_answers_each_caller_with_its_accepted_payloads_and_keeps_posted_messages() {
        let mut host = Host { room: 1, ..Host::default() };
        let mut list = host.publish(&[1, 1], true);
        host.line.join(Waiting::new(vec![Bytes::new()], true, PATIENT, None));

        assert_eq!(host.line.keep_only_posted(), 1);
        assert_eq!(result_of(&mut list), Some((1, Err(PublishError::Leaving))));
    }

    proptest! {
        /// Each flood has a length of payloads, a length of lists, and an order or none. It sends
        /// its next list as soon as the last one is accepted.
        #[test]
        fn no_drawn_floods_starve_a_publisher(
            floods in proptest::collection::vec((1..50_usize, 1..65_usize, any::<bool>()), 1..6),
            (length, is_ordered) in (1..1_000_usize, any::<bool>()),
            piece in 1..50_usize,
        ) {
            let mut host = Host::default();
            let begin = |host: &mut Host, &(length, count, is_ordered)| {
                host.publish(&vec![length; count], is_ordered)
            };
            let mut callers: Vec<_> = floods.iter().map(|flood| begin(&mut host, flood)).collect();
            let mut publisher = host.publish(&[length], is_ordered);

            // Each flood has a turn, and one of the other kind may come before each turn.
            let turns = 2 * (floods.len() + 1);
            let mut room_so_far = 0;
            while result_of(&mut publisher).is_none() {
                prop_assert!(room_so_far < length + turns * 100, "waits after {room_so_far} bytes");
                host.add_room(piece);
                room_so_far += piece;

                for (flood, caller) in floods.iter().zip(&mut callers) {
                    while result_of(caller).is_some() {
                        *caller = begin(&mut host, flood);
                    }
                }
            }
        }
    }
}
