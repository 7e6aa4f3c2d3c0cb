//! Gossip at this peer: choosing its parent in the broadcast tree, publishing its own messages, and
//! scheduling anti-entropy. `gossip` spreads the messages.
//!
//! Each peer announces its latency to the root to its younger neighbours, which are those that
//! joined later. Its parent is the older neighbour with the shortest path. These are distance
//! vectors, as in RIP (RFC 2453, section 3.4). On a local network the path with the fewest links
//! wins. Around the world it is the one that crosses the fewest oceans.
//!
//! A parent is always older than its child. So parents never form a cycle, even if announced
//! distances are wrong or late. All paths end at the oldest member, the root, and a newcomer
//! changes no other peer's path.
//!
//! Each round of anti-entropy goes to neighbours, and in some rounds also to a random member over a
//! short session. Otherwise two halves of a network that have lost all links between them would
//! never compare (docs/design/gossip.md).

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use super::connections::{Dial, RootDistance, Session};
use super::context::{Context, PeerEvent, Timer, older, sample, seniority};
use super::failure_detector::FailureDetector;
use crate::proto::base::address::Addr;
use crate::proto::base::time::{Time, backoff};
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::replica::Replication;
use crate::proto::machine::config::{Overlay as Shape, PeerConfig};
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::message::{AntiEntropy, Breach, Broadcast, Gossip, Hello, Purpose, Refused};

/// Probability that an anti-entropy round includes a random member, in a small and in a large
/// network. At the default interval, that is once every 40 s or 80 s.
const RANDOM_PARTNER: (f64, f64) = (0.25, 0.125);
/// Retry delay after a peer without links fails to reach an anti-entropy partner.
const AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of connections that other peers may open for a comparison. A refused peer chooses
/// another partner in the next round.
const MAX_VISITORS: usize = 16;
/// Maximum number of times that the anti-entropy interval doubles while idle. It is low, because a
/// lost message stays missing until the next round.
const MAX_DOUBLINGS: u32 = 1;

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
const ANNOUNCE_DELAY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(32));
/// Time without an announcement after which the backoff resets.
const ANNOUNCE_RESET: Duration = Duration::from_secs(120);
/// Distance that a peer announces if it has no older neighbour and is not the oldest member.
const NO_PARENT: Duration = Duration::from_secs(1);
/// Minimum change of the distance that is announced.
const MIN_CHANGE: Duration = Duration::from_micros(2_500);

/// The messages of a peer, and its rounds of anti-entropy.
#[derive(Debug)]
pub(super) struct Dissemination {
    pub plumtree: Plumtree,
    tree: Tree,
    /// Number of generated messages published so far (see `gossip_count`).
    published: u64,
    /// Number of messages ever added to the message list, as of the start of the last round.
    last_place: u64,
    /// Number of consecutive idle rounds, up to `MAX_DOUBLINGS`.
    idle_rounds: u32,
}

impl Dissemination {
    pub fn new(config: &PeerConfig) -> Self {
        Self {
            plumtree: Plumtree::new(config),
            tree: Tree::default(),
            published: 0,
            last_place: 0,
            idle_rounds: 0,
        }
    }

    // The tree.

    /// Chooses this peer's parent in the gossip tree, and announces the distance to the root. With
    /// `all`, changed distances are announced now instead of after a delay.
    pub fn choose_place(&mut self, cx: &mut Context, all: bool) {
        let place = match cx.config.topology.overlay {
            // There is no tree: each peer sends its own messages to all others.
            Shape::Full => Place::default(),
            // All peers are linked with the oldest reachable member.
            Shape::Hub => {
                let parent = cx.oldest_neighbour().map(|(_, conn)| conn);
                let is_root = parent.is_none() && older(&cx.members, &cx.me(), 1) == 0;
                Place { parent, is_root, distance: None }
            }
            Shape::ScaleFree => {
                let all = cx.neighbours.iter().filter(|(_, neighbour)| !neighbour.is_hanging);
                let all = all.map(|(peer, neighbour)| (*peer, neighbour.conn, &neighbour.distance));
                self.tree.choose((cx.me(), cx.now), (&cx.members, cx.older_hanging()), all)
            }
        };
        self.plumtree.set_parent(&mut cx.turn(), place.parent, place.is_root);
        self.announce_distance(cx, place.distance, all);
    }

    /// Whether the parent choice can be skipped after these members changed. It can if this peer
    /// has a parent, and neither this peer nor any neighbour changed.
    pub fn keeps_place(&self, cx: &Context, mut changed: impl Iterator<Item = Addr>) -> bool {
        self.tree.parent.is_some()
            && changed.all(|peer| peer != cx.me() && !cx.neighbours.contains_key(&peer))
    }

    /// Announces the distance to the root to younger neighbours. A neighbour's first announcement
    /// is sent immediately. Later changes are batched until `Timer::Distance` fires and passes
    /// `all`.
    fn announce_distance(&mut self, cx: &mut Context, distance: Option<Duration>, all: bool) {
        let (members, mine) = (&cx.members, seniority(&cx.members, &cx.me()));
        let (mut conns, mut is_later) = (Vec::new(), false);
        for (peer, neighbour) in &mut cx.neighbours {
            let announced = neighbour.distance.announced;
            if !is_worth_announcing(announced, distance) || seniority(members, peer) < mine {
                continue;
            }
            if all || announced.is_none() {
                neighbour.distance.announced = distance;
                conns.push(neighbour.conn);
            } else {
                is_later = true;
            }
        }
        let micros = distance.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        cx.turn().send_many(conns, Broadcast::Distance(micros));
        if all {
            self.tree.count_announcement(cx.now);
        } else if is_later {
            let delay = self.tree.announce_delay(cx.now);
            cx.timers.set_if_unset(Timer::Distance, cx.now + delay);
        }
    }

    /// Handles a neighbour's announcement of its distance to the root, in microseconds.
    fn distance_announced(&self, cx: &mut Context, peer: &Addr, micros: Option<u64>) {
        let reported = micros.map(Duration::from_micros);
        let Some(neighbour) = cx.neighbours.get_mut(peer) else { return };
        if neighbour.distance.reported != reported {
            neighbour.distance.reported = reported;
            path_changed(cx, peer);
        }
    }

    /// Adds a measured round trip to a neighbour.
    pub fn add_round_trip(
        &mut self,
        cx: &mut Context,
        (conn, peer): (Conn, Addr),
        sample: Duration,
    ) {
        self.plumtree.round_trip(cx.now, conn, sample);
        let neighbour = cx.neighbours.get_mut(&peer);
        if neighbour.is_some_and(|neighbour| neighbour.distance.add_round_trip(sample)) {
            path_changed(cx, &peer);
        }
    }

    // Own messages.

    /// Publishes the first of this peer's own messages once it has a link.
    pub fn start_publishing(&mut self, cx: &mut Context) {
        if self.published == 0 {
            self.publish_own(cx);
        }
    }

    /// Publishes one of the messages that this peer generates. The settings give their number.
    pub fn publish_own(&mut self, cx: &mut Context) {
        let (count, interval) =
            (cx.config.broadcast.gossip_count, cx.config.broadcast.gossip_interval);
        if cx.leaving || self.published >= count {
            return;
        }
        self.published += 1;
        let at = moment_of(cx.config.me.port(), cx.wall());
        let ip = match cx.config.me.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            // The brackets are needed, because readers split the message at its colons.
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        let text = format!("{at}:{ip}:{}", self.published);
        // The text is far below every limit, so it cannot be refused.
        let _ = self.plumtree.publish(&mut cx.turn(), Bytes::from(text));
        if self.published < count {
            cx.timers.set(Timer::Publish, cx.now + interval);
        }
    }

    // Messages of others.

    /// Handles a message of gossip that a neighbour sent.
    pub fn received(
        &mut self,
        cx: &mut Context,
        (conn, peer): (Conn, Addr),
        message: Broadcast,
    ) -> Result<(), Breach> {
        match message {
            Broadcast::Gossip(gossip) => return self.gossip_received(cx, conn, gossip),
            Broadcast::Have(have) => {
                return self.plumtree.on_signal_or_have(&mut cx.turn(), conn, have);
            }
            Broadcast::Want(want) => return self.plumtree.on_want(&mut cx.turn(), conn, &want),
            Broadcast::Prune => self.plumtree.set_eager(cx.now, conn, false),
            Broadcast::Graft => self.plumtree.set_eager(cx.now, conn, true),
            Broadcast::Distance(micros) => self.distance_announced(cx, &peer, micros),
        }
        Ok(())
    }

    /// Handles a published message.
    pub fn gossip_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        gossip: Gossip,
    ) -> Result<(), Breach> {
        let (origin, incarnation) = (gossip.origin, gossip.life);
        let (mut turn, census) = cx.census();
        self.plumtree.on_gossip(&mut turn, conn, gossip, &census)?;
        // Record only clocks that are ahead. A clock that seems behind may just be a delayed
        // message. Handshakes detect slow clocks instead.
        let ahead = self.plumtree.list().ahead(&origin, incarnation);
        if ahead > 0 && cx.members.alive(&origin).is_some() {
            let ahead = ahead.saturating_sub(cx.ahead) / 1_000;
            let (mut turn, clocks) = cx.clocks();
            clocks.observe_message(&mut turn, origin, ahead);
        }
        Ok(())
    }

    /// Handles a message of a comparison.
    pub fn sync_received(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        message: AntiEntropy,
    ) -> Result<(), Breach> {
        match message {
            AntiEntropy::Digest { round, count, digest, fresh } => {
                let question = (round, count, digest);
                let turn = &mut PeerTurn { now: cx.now, ahead: cx.ahead, effects: &mut cx.effects };
                self.plumtree.on_sync_digest(turn, conn, &mut cx.rng, question, fresh)
            }
            AntiEntropy::Matched(to) => {
                self.plumtree.on_sync_matched(&mut cx.turn(), conn, to);
                Ok(())
            }
            AntiEntropy::Ranges(ranges) => {
                self.plumtree.on_sync_ranges(&mut cx.turn(), conn, &ranges)
            }
        }
    }

    /// Starts a round of anti-entropy for the messages, and for the store over the same links.
    /// Returns the chosen links, and the number of partners including any random member.
    pub fn start_round(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        replica: &mut Replication,
    ) -> (Vec<Conn>, usize) {
        let is_idle = self.is_idle(cx, detector);
        self.idle_rounds = if is_idle { (self.idle_rounds + 1).min(MAX_DOUBLINGS) } else { 0 };
        let pause = cx.pause(cx.config.sync.sync_interval * (1 << self.idle_rounds));
        cx.timers.set(Timer::Sync, cx.now + pause);
        self.close_visits(cx);
        if cx.leaving {
            return (Vec::new(), 0);
        }
        let links: Vec<Conn> = cx.links();
        let mut wanted = cx.config.sync.fanout;
        // In a hub or full overlay, a random partner helps only while there are suspects.
        let is_useful = cx.is_scale_free() || detector.has_suspects();
        let share = if cx.is_large() { RANDOM_PARTNER.1 } else { RANDOM_PARTNER.0 };
        let calls = links.is_empty() || (is_useful && cx.rng.random_bool(share));
        // A random member makes no offers, so it would send messages that are on their way.
        let has_called =
            calls && !self.plumtree.is_fetching(cx.now) && call_random_member(cx, detector);
        if has_called {
            wanted = wanted.saturating_sub(1);
        }
        let places = sample(&mut cx.rng, links.len(), wanted).into_iter();
        let partners: Vec<Conn> = places.filter_map(|place| links.get(place).copied()).collect();
        for conn in &partners {
            self.plumtree.begin_sync(&mut cx.turn(), *conn, false);
            replica.begin_sync(&mut cx.turn(), *conn);
        }
        let count = partners.len() + usize::from(has_called);
        (partners, count)
    }

    /// Whether another round would find nothing: no message has arrived since the last one, there
    /// are no suspects, and all requests were answered. Always false in a scale-free overlay: only
    /// hub and full overlays back off to save messages.
    fn is_idle(&mut self, cx: &Context, detector: &FailureDetector) -> bool {
        let next = self.plumtree.list().next_place();
        let is_same = std::mem::replace(&mut self.last_place, next) == next;
        let is_answered = cx.neighbours.iter().all(|(_, n)| !self.plumtree.is_sync_pending(n.conn));
        is_same && is_answered && !cx.is_scale_free() && !detector.has_suspects()
    }

    /// Handles the result of dialling a random member for anti-entropy.
    pub fn dial_ended(&mut self, cx: &mut Context, (conn, peer): (Conn, Addr), result: OpenResult) {
        match result {
            Ok(welcome) if cx.leaving || welcome.leaving => cx.turn().close(conn),
            Ok(welcome) => {
                cx.report(PeerEvent::SuspectAnswered { peer, incarnation: welcome.incarnation });
                self.visit(cx, (conn, peer), true);
                self.plumtree.begin_sync(&mut cx.turn(), conn, true);
                cx.report(PeerEvent::FillLinks);
            }
            Err(error) => {
                if let OpenError::Refused(refusal) = error
                    && refusal.reason == Refused::NotMember
                {
                    // The member lists this peer's incarnation as dead.
                    cx.report(PeerEvent::TakenForDead { by: peer });
                }
                if cx.neighbours.is_empty() {
                    // This round had no other partner, so retry soon.
                    let soon = cx.jitter(AGAIN);
                    cx.timers.set(Timer::Sync, cx.now + soon);
                }
            }
        }
    }

    /// Adds a connection that serves one comparison.
    pub fn visit(&mut self, cx: &mut Context, (conn, peer): (Conn, Addr), opened_here: bool) {
        cx.insert_short(conn, Session::Sync { peer, since: cx.now, opened_here });
        self.plumtree.link_up(cx.now, conn, peer, true);
    }

    /// Closes the connections that this peer opened for the last round.
    fn close_visits(&mut self, cx: &mut Context) {
        let is_own = |session| matches!(session, Session::Sync { opened_here: true, .. });
        for conn in cx.connections.matching(is_own) {
            cx.turn().close(conn);
            cx.connections.remove(conn);
            self.plumtree.link_down(conn);
        }
    }
}

/// Reports that the path through a neighbour has changed. Younger neighbours are skipped: they
/// cannot be the parent, and choosing a parent may scan all members.
fn path_changed(cx: &mut Context, peer: &Addr) {
    if seniority(&cx.members, peer) < seniority(&cx.members, &cx.me()) {
        cx.report(PeerEvent::PlaceChanged);
    }
}

/// Connects to a random member that is not a neighbour. Returns false if there is none. Suspects
/// are included, so that a member that was cut off can be found again.
fn call_random_member(cx: &mut Context, detector: &FailureDetector) -> bool {
    let drawn = cx.draw_member(|cx, peer| {
        !cx.neighbours.contains_key(peer)
            && !detector.has_announced_leave(cx, peer)
            && !cx.connections.is_dialling(Dial::Sync(*peer))
    });
    let Some(peer) = drawn else { return false };
    cx.dial(peer, Purpose::Sync, Dial::Sync(peer));
    true
}

/// Returns why this peer refuses a comparison with another one.
pub(super) fn objection_to_sync(cx: &Context, hello: &Hello) -> Option<Refused> {
    let is_visitor = |session| matches!(session, Session::Sync { opened_here: false, .. });
    let record = cx.members.get(&hello.from);
    if cx.leaving {
        Some(Refused::Leaving)
    } else if record.is_none_or(|record| {
        record.status != Status::Alive && record.incarnation >= hello.incarnation
    }) {
        Some(Refused::NotMember)
    } else if cx.neighbours.contains_key(&hello.from) {
        Some(Refused::AlreadyLinked)
    } else {
        (cx.connections.matching(is_visitor).len() >= MAX_VISITORS).then_some(Refused::Full)
    }
}

/// Rounds `now` down so that its microseconds, modulo 65,536, equal `port`. A generated message
/// contains the time and IP, but no port. The rounding keeps peers on one host from generating
/// identical texts.
fn moment_of(port: u16, now: Time) -> Time {
    let since = now.micros().wrapping_sub(port.into()) % (1 << u16::BITS);
    Time::from_micros(now.micros().saturating_sub(since))
}

/// This peer's parent in the gossip tree, and its distance to the root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    /// The link to the parent.
    pub parent: Option<Conn>,
    /// Whether this peer is the root, which is the oldest member.
    pub is_root: bool,
    pub distance: Option<Duration>,
}

/// The choice of the parent, and when a changed distance was announced.
#[derive(Debug, Default)]
pub(super) struct Tree {
    pub parent: Option<Addr>,
    changes: RateLimit,
    /// Number of consecutive announcements, and the time of the last one.
    announced: (u32, Time),
}

impl Tree {
    /// Chooses the older neighbour with the shortest path to the root, or the oldest neighbour if
    /// no path is known. The present parent stays unless another one is clearly better. `hanging`
    /// is the number of older neighbours left out of `neighbours` because they have stalled.
    pub fn choose<'a>(
        &mut self,
        (me, now): (Addr, Time),
        (members, hanging): (&Registry, usize),
        neighbours: impl Iterator<Item = (Addr, Conn, &'a RootDistance)>,
    ) -> Place {
        let mine = seniority(members, &me);
        let (mut best, mut kept) = (None, None);
        for (peer, conn, distance) in neighbours {
            let age = seniority(members, &peer);
            if age >= mine {
                continue;
            }
            let total = distance.total();
            let way = (total.unwrap_or(Duration::MAX), age, conn);
            best = Some(best.map_or(way, |best| way.min(best)));
            if self.parent == Some(peer) && total.is_some() {
                kept = Some(way);
            }
        }
        let is_better = best.zip(kept).is_some_and(|(best, kept)| {
            best.0.saturating_add(MIN_GAIN + best.0 / MIN_PART) < kept.0
        });
        let changes = is_better && self.changes.allows(now, PARENT_CHANGES_A_MINUTE);
        let chosen = if changes { best } else { kept.or(best) };
        self.parent = chosen.map(|(_, (_, peer), _)| peer);
        match chosen {
            Some((distance, _, conn)) => {
                let distance = Some(distance).filter(|distance| *distance < Duration::MAX);
                Place { parent: Some(conn), is_root: false, distance }
            }
            None if older(members, &me, hanging + 1) <= hanging => {
                Place { parent: None, is_root: true, distance: Some(Duration::ZERO) }
            }
            // Announce a large distance, so that younger neighbours prefer another parent.
            None => Place { parent: None, is_root: false, distance: Some(NO_PARENT) },
        }
    }

    /// Delay before a changed distance is announced. One announcement can trigger another at every
    /// descendant. Under load, round trips and thus distances change constantly. To limit that
    /// traffic, consecutive announcements back off exponentially.
    pub fn announce_delay(&self, now: Time) -> Duration {
        backoff(ANNOUNCE_DELAY, self.times_announced(now))
    }

    /// Counts an announcement.
    pub fn count_announcement(&mut self, now: Time) {
        self.announced = (self.times_announced(now).saturating_add(1), now);
    }

    fn times_announced(&self, now: Time) -> u32 {
        let (times, last) = self.announced;
        if now.since(last) > ANNOUNCE_RESET { 0 } else { times }
    }
}

/// Whether a changed distance is worth an announcement to a neighbour that has the old one.
pub(super) fn is_worth_announcing(old: Option<Duration>, new: Option<Duration>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => old.abs_diff(new) > MIN_CHANGE + old / MIN_PART,
        (old, new) => old != new,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::proto::membership::registry::Record;

    #[test]
    fn no_two_ports_share_a_moment() {
        let mut moments = BTreeSet::new();
        for port in 0..=u16::MAX {
            let (now, late) = (1_797_884_065_658_635, 1_797_884_065_658_935);
            let moment = moment_of(port, Time::from_micros(now)).micros();
            assert!((now - 65_535..=now).contains(&moment));
            assert_eq!(moment % (1 << 16), u64::from(port));
            assert!(moments.insert(moment));
            let later = moment_of(port, Time::from_micros(late)).micros();
            assert!(later == moment || later == moment + (1 << 16));
        }
    }

    fn addr(number: u16) -> Addr {
        ([127, 0, 0, 1], 6000 + number).into()
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Neighbours by number, with the distance that each announced and its round trip.
    type Distances<'a> = &'a [(u16, Option<u64>, Option<u64>)];

    /// Chooses the parent of peer 5 of ten.
    fn choose(tree: &mut Tree, neighbours: Distances<'_>) -> Place {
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
        tree.choose((addr(5), Time::default()), (&members, 0), all)
    }

    #[test]
    fn the_parent_is_the_older_neighbour_with_the_shortest_way_to_the_root() {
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
            let mut tree = Tree::default();
            let place = choose(&mut tree, neighbours);
            let parent = (expected.map(u64::from), expected.map(addr));
            assert_eq!((place.parent, tree.parent), parent, "{what}");
            assert_eq!((place.distance, place.is_root), (distance.map(ms), false), "{what}");
        }
    }

    #[test]
    fn a_parent_stays_until_another_one_is_clearly_better() {
        let mut tree = Tree::default();
        let mut parent = |reported| {
            choose(&mut tree, &[(1, Some(20), Some(2)), (3, Some(reported), Some(2))]);
            tree.parent
        };
        assert_eq!([22, 13, 12, 24].map(&mut parent), [1, 1, 3, 3].map(|n| Some(addr(n))));
        choose(&mut tree, &[(1, Some(20), Some(2))]);
        assert_eq!(tree.parent, Some(addr(1)));
    }
}
