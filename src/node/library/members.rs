//! The members with their tags as one value, for a program. The host updates it within its turns.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use tokio::sync::oneshot;

use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::latest;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::TagMap;
use crate::proto::peer::PeerMachine;

/// Time for which a new member is left out while no tags of it have arrived. Its record comes from
/// the seeds, and its tags over links that it has yet to open. A member without tags sends none.
const TAGS_DELAY: Duration = Duration::from_secs(2);
/// Interval at which the round trips are copied. Pings measure them about as often.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(1);

/// A [`Stream`] of the members and their tags, including this peer. Cheap to clone.
///
/// Once the peer is [ready](crate::Peer::ready), the list contains all members that the peer knows.
/// A member that joins later appears together with its initial tags, or after 2 s if none have
/// arrived.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let mut members = peer.members().await?;
/// peer.set_tag("role", "web").await?;
/// while members.now().values().all(|tags| tags.is_empty()) {
///     members.next().await.ok_or("the peer has stopped")?;
/// }
/// assert_eq!(&*members.now()[&peer.address()]["role"], "web");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Members(latest::Receiver<Listed>);

/// A member, as returned by [`Members::details`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Increases every time the member restarts, however quickly, so a cache or scheduler can tell
    /// that the member has lost its in-memory state. It also increases when the member has to
    /// refute a suspicion or a report of its death.
    pub incarnation: Incarnation,
    /// The member's tags.
    pub tags: TagMap,
    /// The round-trip time to the member, excluding time spent in queues. Known only for this
    /// peer's neighbours.
    pub round_trip: Option<Duration>,
}

/// The same members in both forms.
#[derive(Clone, Debug, Default)]
struct Listed {
    tags: Arc<BTreeMap<Addr, TagMap>>,
    details: Arc<BTreeMap<Addr, Member>>,
}

impl Members {
    /// Returns the current members, without waiting or copying.
    pub fn now(&self) -> Arc<BTreeMap<Addr, TagMap>> {
        self.0.get().tags
    }

    /// Like [`now`](Self::now), but includes each member's incarnation and round-trip time.
    pub fn details(&self) -> Arc<BTreeMap<Addr, Member>> {
        self.0.get().details
    }

    /// Waits until a member has joined, gone, restarted or changed its tags since the last call,
    /// and returns the current members. The first call does not wait. Returns `None` once the peer
    /// has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<BTreeMap<Addr, TagMap>>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Members {
    type Item = Arc<BTreeMap<Addr, TagMap>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(ready!(self.0.poll_next(cx)).map(|listed| listed.tags))
    }
}

/// Keeps each [`Members`] of a peer up to date.
#[derive(Default)]
pub(in crate::node) struct MemberValues {
    /// The callers of [`Peer::members`] in this turn.
    callers: Vec<oneshot::Sender<Members>>,
    values: Vec<MemberValue>,
}

impl MemberValues {
    pub(crate) fn apply(&mut self, now: Time, diff: &MemberDiff) {
        for value in &mut self.values {
            value.apply(now, diff);
        }
    }

    /// The earliest end of a wait for tags.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.values.iter().flat_map(|value| value.awaited.values()).map(|wait| wait.until).min()
    }

    /// Updates the member list behind each [`Members`] stream, after the machine has handled
    /// inputs. Each new caller of `members()` gets a list of its own. `was_ready` is whether the
    /// peer is ready, or has been.
    pub(crate) fn end_turn(&mut self, machine: &PeerMachine, now: Time, was_ready: bool) {
        self.values.retain(|value| value.listed.has_receivers());

        let mut answers = Vec::new();
        for caller in self.callers.drain(..) {
            let (value, members) = MemberValue::new(machine, now);
            self.values.push(value);
            answers.push((caller, members));
        }

        for value in &mut self.values {
            value.end_waits_for_tags(now, was_ready);
            value.copy_round_trips(machine, now);
        }

        // The callers are answered last, so that their first list is up to date.
        for (caller, members) in answers {
            let _ = caller.send(members);
        }
    }
}

/// The wait for the tags of a member, which is left out meanwhile.
struct TagWait {
    until: Time,
    incarnation: Incarnation,
}

/// The value of one [`Members`] and its clones.
struct MemberValue {
    listed: latest::Sender<Listed>,
    /// The members whose tags may be on their way.
    awaited: BTreeMap<Addr, TagWait>,
    me: Addr,
    /// Whether the peer has been ready. When it first is, all waits for tags end.
    was_whole: bool,
    round_trips: BTreeMap<Addr, Duration>,
    round_trips_due: Time,
}

impl MemberValue {
    /// Makes a program's list of the present members with their tags, and the stream through which
    /// the program reads it. A member whose tags may still be on their way is not listed yet.
    fn new(machine: &PeerMachine, now: Time) -> (Self, Members) {
        let listed = latest::Sender::new(Listed::default());
        let members = Members(listed.subscribe());
        // This counts as a change, so the stream's first `next` does not wait, even if there is no
        // member yet.
        listed.set(Listed::default());

        // `was_whole` is set once the list has shown all members of a ready peer.
        let mut value = Self {
            listed,
            awaited: BTreeMap::new(),
            me: machine.address(),
            was_whole: false,
            round_trips: BTreeMap::new(),
            round_trips_due: now,
        };

        // Each present member is treated as one that has just started: it is listed, or its tags
        // are awaited.
        for (member, record) in machine.members().members() {
            let tags = machine.tags_of(member).cloned().unwrap_or_default();
            value.started(now, *member, record.incarnation, tags);
        }
        (value, members)
    }

    /// Follows a change of one member: removes it, shows it, or leaves it out while its tags may be
    /// on their way.
    fn apply(&mut self, now: Time, MemberDiff { address, before, after, .. }: &MemberDiff) {
        let Some(incarnation) = after.alive().map(|record| record.incarnation) else {
            return self.remove(*address);
        };

        // A new member may have tags. One that had tags will probably have some in its next run
        // too.
        let expects_tags = match before.alive() {
            None => true,
            Some(old) => old.incarnation != incarnation && !before.tags.is_empty(),
        };

        if expects_tags {
            self.started(now, *address, incarnation, after.tags.clone());
        } else if let Some(wait) = self.awaited.get_mut(address)
            && after.tags.is_empty()
        {
            // The wait goes on, and keeps its end.
            wait.incarnation = incarnation;
        } else {
            self.show(*address, incarnation, after.tags.clone());
        }
    }

    /// Shows a new run of a member, or waits for its tags.
    fn started(&mut self, now: Time, member: Addr, incarnation: Incarnation, tags: TagMap) {
        if tags.is_empty() && member != self.me {
            self.remove(member);
            self.awaited.insert(member, TagWait { until: now + TAGS_DELAY, incarnation });
        } else {
            self.show(member, incarnation, tags);
        }
    }

    /// Lists a member with these tags. The streams are woken only if that is a change.
    fn show(&mut self, address: Addr, incarnation: Incarnation, tags: TagMap) {
        self.awaited.remove(&address);
        let member =
            Member { incarnation, tags, round_trip: self.round_trips.get(&address).copied() };
        self.listed.update(|listed| {
            let differs = listed.details.get(&address) != Some(&member);
            if differs {
                Arc::make_mut(&mut listed.tags).insert(address, member.tags.clone());
                Arc::make_mut(&mut listed.details).insert(address, member);
            }
            differs
        });
    }

    fn remove(&mut self, address: Addr) {
        self.awaited.remove(&address);
        self.listed.update(|listed| {
            let is_listed = listed.details.contains_key(&address);
            if is_listed {
                Arc::make_mut(&mut listed.tags).remove(&address);
                Arc::make_mut(&mut listed.details).remove(&address);
            }
            is_listed
        });
    }

    /// Shows the members whose tags have not come in time. A peer that gets ready has fetched the
    /// tags of all, so then all waits end.
    fn end_waits_for_tags(&mut self, now: Time, is_ready: bool) {
        let shows_all = is_ready && !self.was_whole;
        self.was_whole |= is_ready;

        let over: Vec<_> = self
            .awaited
            .iter()
            .filter(|(_, wait)| shows_all || wait.until <= now)
            .map(|(member, wait)| (*member, wait.incarnation))
            .collect();
        for (member, incarnation) in over {
            self.show(member, incarnation, TagMap::new());
        }
    }

    /// Copies the measured round-trip time of each neighbour into the list that
    /// [`Members::details`] returns, once in `ROUND_TRIP_INTERVAL`.
    fn copy_round_trips(&mut self, machine: &PeerMachine, now: Time) {
        if now < self.round_trips_due {
            return;
        }
        self.round_trips_due = now + ROUND_TRIP_INTERVAL;

        let before = std::mem::replace(&mut self.round_trips, machine.round_trips().collect());
        if before == self.round_trips {
            return;
        }

        // A former neighbour loses its round trip. The result `false` means that no stream is woken
        // for this change.
        self.listed.update(|listed| {
            let details = Arc::make_mut(&mut listed.details);
            for address in before.keys().chain(self.round_trips.keys()) {
                if let Some(member) = details.get_mut(address) {
                    member.round_trip = self.round_trips.get(address).copied();
                }
            }
            false
        });
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Returns a live view of the members and their tags. Keep it, and call [`Members::now`]
        /// whenever you need the list.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn members(&self) -> Result<Members, Stopped> {
            self.ask(|waiting, caller| {
                waiting.member_values.callers.push(caller);
                Some(PeerCommand::FollowMembers)
            })
            .await
        }
    }
);
