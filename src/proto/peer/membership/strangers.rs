//! Keeps two networks without seeds apart when an address passes from one to the other.
//!
//! Each hello names the foundings of the caller's network (`lineage`). A peer of another network
//! refuses it, unless an operator has named one of the two at the other. For the caller that refusal
//! means that its member no longer runs there.
//!
//! Members that have restarted without their data have lost the foundings too. So the refusal has the
//! addresses that the peer knows. If its network is the younger one, and knows no address that the
//! caller's does not, the caller dials again and joins it (docs/design/without-seeds.md).

use std::time::Duration;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::advice;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::OpenFailure;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::message::lineage::{Founding, Introduction, Origin};
use crate::proto::message::{Envelope, Greeting, Members, Refused};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;

/// Maximum number of links in one minute that are dialled because of a refusal. A process that
/// refuses those as well would otherwise be dialled in a tight loop.
const REDIALS_A_MINUTE: u32 = 240;
/// Maximum number of addresses in an origin. More would not fit the opening frame.
const MAX_KNOWN: usize = 32;
/// Time after the first refusal in which another member may still join the two networks.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// Time for which a peer without a founding counts as still joining. Its contacts may be slow, or start later, and
/// may well belong to this network.
const JOINING_TIME: Duration = Duration::from_secs(60);
/// Interval of the warnings about an address that this peer names.
const WARN_AGAIN: Duration = Duration::from_secs(60);

/// An address at which another network has answered.
#[derive(Clone, Copy, Debug)]
struct Apart {
    /// The incarnation of the last member there. A later one shows that the address is this network's again.
    last_run: Option<Incarnation>,
    founding: Option<Founding>,
    /// Whether the process there has another `--network`, or seeds.
    has_other_settings: bool,
    warning: Warning,
}

/// The state of the warning about an address.
#[derive(Clone, Copy, Debug)]
enum Warning {
    /// The peer there has had no founding since this time. Only a further refusal can lead to a warning.
    Joining(Time),
    Due(Time),
    Logged,
}

impl Apart {
    fn warn_at(&self) -> Option<Time> {
        match self.warning {
            Warning::Due(at) => Some(at),
            Warning::Joining(_) | Warning::Logged => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Strangers {
    redials: RateLimit,
    apart: SortedMap<Addr, Apart>,
    /// Whether the last records had a founding of another network.
    has_joined: bool,
    /// The replicas that had written before the last join, and until when they are compared with the
    /// contexts of new neighbours. A join opens many links at once, and any may bring the founding first.
    past: Option<(SortedSet<Replica>, Time)>,
}

impl Strangers {
    /// Handles a failed dial, and takes in former members that have lost their data. Returns the error
    /// that the dial ends with: `Garbage` if the member that this peer knows does not run there any more.
    pub fn dial_failed(
        &mut self,
        cx: &mut Context,
        is_named: impl Fn(&Addr) -> bool,
        dial: Dial,
        failure: OpenFailure,
    ) -> OpenError {
        let (peer, _) = dial.to();
        self.apart.retain(|address, apart| apart.last_run == last_run(cx, address));
        let origin = match failure {
            OpenFailure::Stranger(origin) if !peer.is_of_name() => origin,
            failure => return self.failed_otherwise(cx, dial, failure.into_error()),
        };
        let (founding, known) = match &origin {
            Origin::Undecided => return OpenError::Garbage,
            Origin::Blank { known } => (None, known),
            Origin::Founded { founding, known } => (Some(*founding), known),
        };
        let is_ours = |address: &Addr| {
            let is_taken = self.apart.get(address).is_some_and(|apart| apart.founding != founding);
            (last_run(cx, address).is_some() || is_named(address))
                && (!is_taken || *address == peer)
        };
        let is_younger = founding.is_none_or(|theirs| {
            // An earlier release does not list its members, so only a peer that names it may judge.
            let is_listed = known.contains(&peer) || is_named(&peer);
            cx.lineage.foundings().next() < Some(theirs) && is_ours(&theirs.by) && is_listed
        });
        if !(is_younger && known.iter().all(is_ours) || cx.lineage.is_invited(&peer)) {
            self.keep_apart(cx, peer, founding, false);
        } else if cx.own.is_registered()
            && !cx.own.is_leaving()
            && self.redials.allows(cx.now(), REDIALS_A_MINUTE)
        {
            cx.call_to_join(peer);
        }
        OpenError::Garbage
    }

    fn failed_otherwise(&mut self, cx: &Context, dial: Dial, error: OpenError) -> OpenError {
        let (peer, _) = dial.to();
        match &error {
            OpenError::Unreachable => self.forget(&peer),
            OpenError::Refused(it) if matches!(it.reason, Refused::Network | Refused::SeedList) => {
                self.keep_apart(cx, peer, None, true);
            }
            _ => {}
        }
        error
    }

    fn keep_apart(
        &mut self,
        cx: &Context,
        peer: Addr,
        founding: Option<Founding>,
        has_other_settings: bool,
    ) {
        let (now, is_blank) = (cx.now(), founding.is_none() && !has_other_settings);
        let warning =
            match self.apart.get(&peer).map_or(Warning::Joining(now), |apart| apart.warning) {
                Warning::Joining(since) if !is_blank || now.since(since) >= JOINING_TIME => {
                    Warning::Due(now + WARN_AFTER)
                }
                warning => warning,
            };
        let last_run = last_run(cx, &peer);
        self.apart.insert(peer, Apart { last_run, founding, has_other_settings, warning });
    }

    /// Notes that no other network is at this address.
    pub fn forget(&mut self, peer: &Addr) {
        self.apart.remove(peer);
    }

    /// The addresses at which another network has answered last.
    pub fn apart(&self, cx: &Context) -> impl Iterator<Item = &Addr> {
        let apart = self.apart.iter().filter(|(peer, apart)| apart.last_run == last_run(cx, peer));
        apart.map(|(peer, _)| peer)
    }

    pub fn warn_at(&self) -> Option<Time> {
        self.apart.values().filter_map(Apart::warn_at).min()
    }

    /// Warns once of each address that another network has taken, and again and again of a named one.
    pub fn warn(&mut self, cx: &mut Context, is_named: impl Fn(&Addr) -> bool) {
        let now = cx.now();
        self.apart.retain(|address, apart| apart.last_run == last_run(cx, address));
        let is_due = |apart: &Apart| apart.warn_at().is_some_and(|at| at <= now);
        for (peer, apart) in self.apart.iter_mut().filter(|(_, apart)| is_due(apart)) {
            apart.warning =
                if is_named(peer) { Warning::Due(now + WARN_AGAIN) } else { Warning::Logged };
            let advice = if apart.has_other_settings {
                advice::OTHER_SETTINGS
            } else {
                advice::NETWORKS_APART
            };
            let keys = vec![("peer", peer.to_string()), ("advice", advice.to_owned())];
            cx.turn().note(Severity::Warn, "address taken by another network", keys);
        }
    }

    /// Adopts the foundings that a neighbour has sent, and forwards the new ones.
    pub(super) fn learn(&mut self, cx: &mut Context, conn: Conn, foundings: Vec<Founding>) {
        let theirs: SortedSet<Founding> =
            foundings.into_iter().filter(|founding| founding.by.is_for_peers()).collect();
        let had_network = cx.lineage.foundings().next().is_some();
        let mut new: Vec<Founding> =
            theirs.into_iter().filter(|founding| cx.lineage.add(*founding)).collect();
        new.retain(|founding| cx.lineage.foundings().any(|kept| kept == *founding));
        if new.is_empty() {
            return;
        }
        self.has_joined |= had_network;
        if !had_network {
            cx.lineage.renew_invitations(&cx.members);
        }
        let mut links = cx.links();
        links.retain(|other| *other != conn);
        cx.turn().send_many(links, Envelope::members(Members::Changed(Vec::new()), new));
    }

    /// Notes the writes of this peer's network, if the last records have joined it with another. No
    /// write of the other network has arrived yet, because its foundings travel first. `ours` are the
    /// contexts of this store, and of the neighbours from which it fetches.
    pub(super) fn note_past<'a>(
        &mut self,
        cx: &Context,
        ours: impl Iterator<Item = &'a VersionVector>,
    ) {
        self.past.take_if(|(_, until)| *until <= cx.now());
        if std::mem::take(&mut self.has_joined) && self.past.is_none() {
            let writers = ours.flat_map(VersionVector::iter).map(|(replica, _)| replica.clone());
            let until = cx.now() + cx.config.detection.suspect_timeout;
            self.past = Some((writers.collect::<SortedSet<_>>(), until))
                .filter(|(writers, _)| !writers.is_empty());
        }
    }

    /// Warns if a neighbour's store has writes, but none of those that this network had before a join.
    pub(super) fn compare_pasts(&mut self, cx: &mut Context, peer: Addr, theirs: &VersionVector) {
        let differs = |(ours, _): &mut (SortedSet<Replica>, Time)| {
            !theirs.is_empty() && !theirs.iter().any(|(replica, _)| ours.contains(replica))
        };
        if self.past.take_if(differs).is_some() {
            let advice = advice::NETWORKS_JOINED;
            let keys = vec![("peer", peer.to_string()), ("advice", advice.to_owned())];
            cx.turn().note(Severity::Warn, "stores with different pasts joined", keys);
        }
    }
}

/// Founds a network, unless this peer belongs to one.
pub(super) fn found_network(cx: &mut Context) {
    if cx.lineage.foundings().next().is_none() {
        let founding = Founding { at: cx.wall().millis(), by: cx.me() };
        cx.lineage.add(founding);
        cx.lineage.renew_invitations(&cx.members);
    }
}

/// Whether a caller belongs to another network, and no operator wants the two joined. A caller of
/// an earlier release names no network, and is accepted.
pub fn is_stranger(cx: &Context, hello: &Greeting) -> bool {
    let Some(Introduction { joins, foundings, .. }) = &hello.introduction else {
        return false;
    };
    // Peers of earlier releases forward no foundings, so two members may have none in common.
    let is_listed =
        cx.members.get(&hello.from).is_some_and(|record| record.incarnation == hello.incarnation);
    !(*joins
        || foundings.is_empty()
        || is_listed
        || cx.lineage.is_invited(&hello.from)
        || cx.lineage.foundings().any(|ours| foundings.contains(&ours.fingerprint())))
}

/// The origin with which this peer refuses a stranger. None if this peer is alone and empty, so that
/// any network may take it in.
/// `named` are its contacts, and `is_waiting` is set while their first answers are due.
pub(super) fn origin(
    cx: &Context,
    store: &StoreState,
    named: impl Iterator<Item = Addr>,
    is_waiting: bool,
) -> Option<Origin> {
    let me = cx.me();
    let has_past = !store.context().is_empty()
        || cx.lineage.foundings().any(|founding| founding.by != me)
        || cx.members.iter().any(|(peer, record)| *peer != me && record.incarnation > 0);
    let members = cx.members.members().chain(cx.members.iter()).map(|(peer, _)| *peer);
    let mut listed = SortedSet::new();
    let all = [me].into_iter().chain(named).chain(members);
    let known: Vec<Addr> = all.filter(|peer| listed.insert(*peer)).take(MAX_KNOWN).collect();
    match cx.lineage.foundings().next() {
        Some(founding) if has_past => Some(Origin::Founded { founding, known }),
        _ if known == [me] => None,
        _ if is_waiting => Some(Origin::Undecided),
        _ => Some(Origin::Blank { known }),
    }
}

/// Logs that a stranger was refused. A peer without a past logs nothing, because its own network
/// may be the caller.
pub fn log_refusal(cx: &mut Context, from: Addr, origin: &Origin) {
    if matches!(origin, Origin::Founded { .. }) && cx.allow_line_about(&from) {
        let reason = "the caller belongs to another network, which had a member at this address";
        cx.log_reason(Severity::Info, "link refused", "from", from, reason.to_owned());
    }
}

/// The incarnation of the last member at an address. None if this peer has known none there.
fn last_run(cx: &Context, address: &Addr) -> Option<Incarnation> {
    cx.members.get(address).map(|record| record.incarnation)
}
