//! This peer's parent in the tree of gossip.
//!
//! Each peer announces its latency to the root to its younger neighbours, which are those that
//! joined later. Its parent is the older neighbour with the shortest path. These are distance
//! vectors, as in RIP (RFC 2453, section 3.4). On a local network the path with the fewest links
//! wins. Around the world it is the one that crosses the fewest oceans. A neighbour in another
//! region is no candidate while an older one is nearer, so that a message enters a region once.
//!
//! A parent is always older than its child. So parents never form a cycle, even if announced
//! distances are wrong or late. All paths end at the oldest member, the root, and a newcomer
//! changes no other peer's path.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::{Context, older, seniority};
use super::event::PeerEvent;
use super::membership::seed_reports::Changes;
use super::overlay::neighbours::{Neighbour, is_far};
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::VERSION_18;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::Alarm;
use crate::proto::flow::Flow;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::machine::config::Overlay as Shape;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::registry::Registry;
use crate::proto::message::Broadcast;

/// Penalty added to a path's latency for each hop. It accounts for forwarding and for noise in the
/// measurement.
const HOP: Duration = Duration::from_millis(10);
/// Round trip that is assumed until one is measured.
const ASSUMED_ROUND_TRIP: Duration = Duration::from_millis(50);

/// Minimum latency improvement that justifies switching parents. Each change causes a few
/// duplicates.
const MIN_GAIN: Duration = Duration::from_millis(5);
/// Relative threshold: the path latency divided by this is added to `MIN_GAIN` and `MIN_CHANGE`.
const MIN_PART: u32 = 8;
/// Maximum number of changes of the parent in one minute. Otherwise a neighbour with a flapping
/// distance would cause duplicates all the time.
const PARENT_CHANGES_A_MINUTE: u32 = 12;
/// Initial and maximum backoff before a changed distance is announced. Changes within the delay
/// share one announcement.
const ANNOUNCE_DELAY: Backoff =
    Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(32) };
/// Time without an announcement after which the backoff resets.
const ANNOUNCE_RESET: Duration = Duration::from_secs(120);
/// Distance that a peer announces if it has no older neighbour and is not the oldest member.
const NO_PARENT: Duration = Duration::from_secs(1);
/// Minimum change of the distance that is announced.
const MIN_CHANGE: Duration = Duration::from_micros(2_500);

/// This peer's position in the tree, and its paths to the root.
#[derive(Debug, Default)]
pub(super) struct Tree {
    choice: ParentChoice,
    /// The path through each link about which anything is known.
    paths: BTreeMap<Conn, RootDistance>,
    /// When a changed distance is announced.
    announcement: Alarm,
}

impl Tree {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.announcement.next()
    }

    /// Announces the distances that have changed.
    pub(crate) fn wake(&mut self, cx: &mut Context, gossip: &mut Plumtree, flow: &mut Flow) {
        self.announcement.cancel();
        self.update(cx, gossip, flow, true);
    }

    /// Chooses this peer's parent, and announces the distance to the root.
    pub(crate) fn choose_parent(
        &mut self,
        cx: &mut Context,
        gossip: &mut Plumtree,
        flow: &mut Flow,
    ) {
        self.update(cx, gossip, flow, false);
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.paths.remove(&conn);
    }

    /// Chooses the parent, passes it to gossip, and announces the distance to the root. With
    /// `announces_now`, a changed distance is announced now instead of after a delay.
    fn update(
        &mut self,
        cx: &mut Context,
        gossip: &mut Plumtree,
        flow: &mut Flow,
        announces_now: bool,
    ) {
        let position = match cx.config.topology.overlay {
            // There is no tree: each peer sends its own messages to all others.
            Shape::Full => Position::default(),
            // All peers are linked with the oldest reachable member.
            Shape::Hub => {
                let parent = cx.oldest_neighbour().map(|hub| hub.conn);
                let is_root = parent.is_none() && older(&cx.members, &cx.me(), 1) == 0;
                Position { parent, is_root, distance: None }
            }
            Shape::ScaleFree => self.choose_position(cx),
        };

        gossip.set_parent(&mut cx.turn(), flow, position.parent, position.is_root);
        let standby = choose_standby(cx, position.parent);
        gossip.links.standbys.choose(&mut cx.turn(), standby);
        self.announce_distance(cx, position.distance, announces_now);
    }

    /// Chooses the parent among the `candidates`.
    fn choose_position(&mut self, cx: &Context) -> Position {
        let unknown = RootDistance::default();
        let candidates = candidates(cx).map(|(peer, neighbour)| {
            (*peer, neighbour.conn, self.paths.get(&neighbour.conn).unwrap_or(&unknown))
        });
        self.choice.choose(cx.me(), cx.now(), &cx.members, cx.older_hanging(), candidates)
    }

    /// Whether the parent choice can be skipped after these members changed. It can if this peer
    /// has a parent, and neither this peer nor any neighbour changed.
    pub(crate) fn keeps_parent(&self, cx: &Context, changes: &Changes) -> bool {
        self.choice.parent.is_some()
            && cx.neighbours.keys().chain([&cx.me()]).all(|peer| changes.of(peer).is_none())
    }

    /// Announces this peer's latency to the root of the gossip tree, by which younger neighbours
    /// choose their parents. A neighbour's first announcement is sent at once. Later changes are
    /// batched until the timer fires and passes `announces_now`.
    fn announce_distance(
        &mut self,
        cx: &mut Context,
        distance: Option<Duration>,
        announces_now: bool,
    ) {
        let mine = seniority(&cx.members, &cx.me());
        let mut conns = Vec::new();
        let mut has_postponed = false;
        for (peer, neighbour) in cx.neighbours.iter() {
            // An older neighbour cannot choose this peer as its parent, so it needs no distance.
            let path = self.paths.entry(neighbour.conn).or_default();
            if !is_worth_announcing(path.announced, distance) || seniority(&cx.members, peer) < mine
            {
                continue;
            }

            if announces_now || path.announced.is_none() {
                path.announced = distance;
                conns.push(neighbour.conn);
            } else {
                has_postponed = true;
            }
        }

        let micros = distance.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        cx.turn().send_many(conns, Broadcast::Distance(micros));

        // Each batch lengthens the delay of the next one.
        if announces_now {
            self.choice.count_announcement(cx.now());
        } else if has_postponed {
            let delay = self.choice.announce_delay(cx.now());
            self.announcement.set_if_unset(cx.now() + delay);
        }
    }

    /// Handles a neighbour's announcement of its distance to the root, in microseconds.
    pub(crate) fn distance_announced(
        &mut self,
        cx: &mut Context,
        link: Remote,
        micros: Option<u64>,
    ) {
        let reported = micros.map(Duration::from_micros);
        let path = self.paths.entry(link.conn).or_default();
        if path.reported != reported {
            path.reported = reported;
            path_changed(cx, &link.addr);
        }
    }

    /// Sets the round trip of a link. Only a change in whole milliseconds counts as a changed path.
    pub(crate) fn set_round_trip(&mut self, cx: &mut Context, link: Remote, least: Duration) {
        let before = self.paths.entry(link.conn).or_default().round_trip.replace(least);
        if before.is_none_or(|before| before.as_millis() != least.as_millis()) {
            path_changed(cx, &link.addr);
        }
    }
}

/// The neighbours that can be the parent or the standby: the older ones that do not hang. One that
/// is far compared with the nearest is left out, so that a message enters a region once.
fn candidates(cx: &Context) -> impl Iterator<Item = (&Addr, &Neighbour)> {
    let mine = seniority(&cx.members, &cx.me());
    let older = cx.neighbours.iter().filter(move |(peer, neighbour)| {
        !neighbour.is_hanging && seniority(&cx.members, peer) < mine
    });

    let nearest = older.clone().filter_map(|(_, neighbour)| neighbour.round_trip()).min();
    older.filter(move |(_, neighbour)| match (neighbour.round_trip(), nearest) {
        (Some(round_trip), Some(nearest)) => !is_far(round_trip, nearest),
        _ => true,
    })
}

/// The link to this peer's standby (`gossip::link::standby`). There is none if the settings ask for
/// few messages, and not for quick ones.
fn choose_standby(cx: &Context, parent: Option<Conn>) -> Option<Conn> {
    if cx.config.topology.overlay != Shape::ScaleFree || !cx.config.broadcast.gather.is_zero() {
        return None;
    }

    let others = candidates(cx).filter(|(_, neighbour)| {
        Some(neighbour.conn) != parent && cx.connections.version(neighbour.conn) >= VERSION_18
    });
    let (_, oldest) = others.min_by_key(|(peer, _)| seniority(&cx.members, peer))?;
    Some(oldest.conn)
}

/// Reports that the path through a neighbour has changed. Younger neighbours are skipped: they
/// cannot be the parent, and choosing a parent may scan all members.
fn path_changed(cx: &mut Context, peer: &Addr) {
    if seniority(&cx.members, peer) < seniority(&cx.members, &cx.me()) {
        cx.report(PeerEvent::PathChanged);
    }
}

/// The path to the root through one neighbour.
#[derive(Clone, Copy, Debug, Default)]
struct RootDistance {
    /// The neighbour's own distance, as it last announced it.
    reported: Option<Duration>,
    round_trip: Option<Duration>,
    /// This peer's distance, as it last announced it to the neighbour.
    announced: Option<Duration>,
}

impl RootDistance {
    /// Distance to the root through this neighbour.
    fn total(&self) -> Option<Duration> {
        let one_way = self.round_trip.unwrap_or(ASSUMED_ROUND_TRIP) / 2;
        Some(self.reported?.saturating_add(one_way + HOP))
    }
}

/// This peer's parent in the gossip tree, and its distance to the root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    /// The link to the parent.
    parent: Option<Conn>,
    /// Whether this peer is the root, which is the oldest member.
    is_root: bool,
    distance: Option<Duration>,
}

/// An older neighbour that could be the parent. The least candidate is the best: it has the
/// shortest path, and among equal paths it is the oldest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// The distance to the root through this neighbour. `Duration::MAX` if it is unknown.
    distance: Duration,
    /// The neighbour's place in the order of joining.
    joined: u64,
    peer: Addr,
    conn: Conn,
}

impl Candidate {
    /// Whether this path is so much shorter than the other that it justifies a change of the
    /// parent.
    fn is_clearly_better_than(&self, other: &Self) -> bool {
        self.distance.saturating_add(MIN_GAIN + self.distance / MIN_PART) < other.distance
    }
}

/// The choice of the parent, and when a changed distance was announced.
#[derive(Debug, Default)]
struct ParentChoice {
    parent: Option<Addr>,
    changes: RateLimit,
    /// Number of consecutive announcements.
    announcements: u32,
    last_announcement: Time,
}

impl ParentChoice {
    /// Chooses this peer's parent in the gossip tree, whose root is the oldest member: the older
    /// neighbour with the shortest path to the root, or the oldest neighbour if no path is known.
    /// The present parent stays unless another one is clearly better. `hanging` is the number of
    /// older neighbours left out of `neighbours` because they have stalled.
    fn choose<'a>(
        &mut self,
        me: Addr,
        now: Time,
        members: &Registry,
        hanging: usize,
        neighbours: impl Iterator<Item = (Addr, Conn, &'a RootDistance)>,
    ) -> Position {
        // Find the best candidate, and the present parent if the path through it is still known.
        let mine = seniority(members, &me);
        let mut best: Option<Candidate> = None;
        let mut present = None;
        for (peer, conn, path) in neighbours {
            let theirs = seniority(members, &peer);
            let is_older = theirs < mine;
            if !is_older {
                continue;
            }

            let total = path.total();
            let distance = total.unwrap_or(Duration::MAX);
            let candidate = Candidate { distance, joined: theirs.joined, peer, conn };
            if best.is_none_or(|best| candidate < best) {
                best = Some(candidate);
            }
            if self.parent == Some(peer) && total.is_some() {
                present = Some(candidate);
            }
        }

        // Each change of the parent causes a few duplicate messages. So it needs a clear gain, and
        // its rate is limited.
        let is_better = match (best, present) {
            (Some(best), Some(present)) => best.is_clearly_better_than(&present),
            _ => false,
        };
        let switches = is_better && self.changes.allows(now, PARENT_CHANGES_A_MINUTE);
        let chosen = if switches { best } else { present.or(best) };
        self.parent = chosen.map(|parent| parent.peer);

        match chosen {
            Some(Candidate { distance, conn, .. }) => {
                let distance = (distance < Duration::MAX).then_some(distance);
                Position { parent: Some(conn), is_root: false, distance }
            }
            // This peer is the root if no member is older, except for neighbours that hang. The
            // count of older members can stop at one more than those.
            None if older(members, &me, hanging + 1) <= hanging => {
                Position { parent: None, is_root: true, distance: Some(Duration::ZERO) }
            }
            // Announce a large distance, so that younger neighbours prefer another parent.
            None => Position { parent: None, is_root: false, distance: Some(NO_PARENT) },
        }
    }

    /// Delay before a changed distance is announced. One announcement can trigger another at every
    /// descendant. Under load, round trips and thus distances change constantly. To limit that
    /// traffic, consecutive announcements back off exponentially.
    fn announce_delay(&self, now: Time) -> Duration {
        ANNOUNCE_DELAY.after(self.times_announced(now))
    }

    /// Counts an announcement.
    fn count_announcement(&mut self, now: Time) {
        self.announcements = self.times_announced(now).saturating_add(1);
        self.last_announcement = now;
    }

    fn times_announced(&self, now: Time) -> u32 {
        if now.since(self.last_announcement) > ANNOUNCE_RESET { 0 } else { self.announcements }
    }
}

/// Whether a changed distance is worth an announcement to a neighbour that has the old one.
fn is_worth_announcing(old: Option<Duration>, new: Option<Duration>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => old.abs_diff(new) > MIN_CHANGE + old / MIN_PART,
        (old, new) => old != new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::{Record, Status};

    fn addr(number: u16) -> Addr {
        ([127, 0, 0, 1], 6000 + number).into()
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Neighbours by number, with the distance that each announced and its round trip.
    type Distances<'a> = &'a [(u16, Option<u64>, Option<u64>)];

    /// Chooses the parent of peer 5 of ten.
    fn choose(tree: &mut ParentChoice, neighbours: Distances<'_>) -> Position {
        let mut members = Registry::new();
        for number in 0..10 {
            let record = Record::plain(1, Status::Alive, number.into(), vec![0]);
            members.merge(addr(number), record);
        }
        let distance = |(number, reported, round_trip): &(u16, Option<u64>, Option<u64>)| {
            let mut distance = RootDistance::default();
            (distance.reported, distance.round_trip) = (reported.map(ms), round_trip.map(ms));
            (*number, distance)
        };
        let all: Vec<(u16, RootDistance)> = neighbours.iter().map(distance).collect();
        let all =
            all.iter().map(|(number, distance)| (addr(*number), u64::from(*number), distance));
        tree.choose(addr(5), Time::default(), &members, 0, all)
    }

    #[test]
    fn the_parent_is_the_older_neighbour_with_the_shortest_path_to_the_root() {
        type Row<'a> = (&'a str, Distances<'a>, Option<u16>, Option<u64>);
        let unknown: Distances<'_> = &[(3, None, Some(2)), (1, None, None)];
        let one_known: Distances<'_> = &[(1, None, Some(2)), (3, Some(40), Some(2))];
        let younger: Distances<'_> = &[(4, Some(900), Some(8)), (6, Some(0), Some(0))];
        let table: &[Row<'_>] = &[
            ("the oldest, while no way is known", unknown, Some(1), None),
            ("the one with a known way", one_known, Some(3), Some(51)),
            ("fewest links", &[(1, Some(22), Some(2)), (3, Some(11), Some(2))], Some(3), Some(22)),
            ("no ocean", &[(0, Some(0), Some(200)), (3, Some(11), Some(2))], Some(3), Some(22)),
            ("never a younger one", younger, Some(4), Some(914)),
            ("none", &[(6, Some(0), Some(0))], None, Some(1_000)),
        ];
        for (what, neighbours, expected, distance) in table {
            let mut tree = ParentChoice::default();
            let position = choose(&mut tree, neighbours);
            let parent = (expected.map(u64::from), expected.map(addr));
            assert_eq!((position.parent, tree.parent), parent, "{what}");
            assert_eq!((position.distance, position.is_root), (distance.map(ms), false), "{what}");
        }
    }

    #[test]
    fn a_parent_stays_until_another_one_is_clearly_better() {
        let mut tree = ParentChoice::default();
        let mut parent = |reported| {
            choose(&mut tree, &[(1, Some(20), Some(2)), (3, Some(reported), Some(2))]);
            tree.parent
        };
        assert_eq!([22, 13, 12, 24].map(&mut parent), [1, 1, 3, 3].map(|n| Some(addr(n))));
        choose(&mut tree, &[(1, Some(20), Some(2))]);
        assert_eq!(tree.parent, Some(addr(1)));
    }
}
