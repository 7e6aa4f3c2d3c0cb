//! Keeps two networks without seeds apart when an address passes from one to the other.
//!
//! Each hello names the foundings of the caller's network (`lineage`). A peer of another network
//! refuses it, unless an operator has named one of the two at the other. For the caller that
//! refusal means that its member no longer runs there.
//!
//! Members that have restarted without their data have lost the foundings too. So the refusal has
//! an [origin](Origin), with the first founding of the refusing peer's network, and the addresses
//! that this peer knows. If its network is the younger one, and knows no address that the caller's
//! does not, the caller dials again and joins it (docs/design/without-seeds.md).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::advice;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::OpenFailure;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::message::lineage::{Founding, Introduction, Origin};
use crate::proto::message::{Envelope, Hello, Members, Refused};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;

/// Maximum number of links in one minute that are dialled because of a refusal. A process that
/// refuses those as well would otherwise be dialled in a tight loop.
const REDIALS_A_MINUTE: u32 = 240;
/// Maximum number of addresses in an origin. More would not fit the opening frame.
const MAX_KNOWN: usize = 32;
/// Time after the first refusal in which another member may still join the two networks.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// Time for which a peer without a founding counts as still joining. Its contacts may be slow, or
/// start later, and may well belong to this network.
const JOINING_TIME: Duration = Duration::from_secs(60);
/// Interval of the warnings about an address that this peer names.
const WARN_AGAIN: Duration = Duration::from_secs(60);

/// An address at which another network has answered.
#[derive(Clone, Copy, Debug)]
struct Apart {
    /// The incarnation of the last member there. A later one shows that the address is this
    /// network's again.
    last_run: Option<Incarnation>,
    /// The first founding of the other network. None if it has none yet, or has other settings.
    founding: Option<Founding>,
    /// Whether the process there has another `--network`, or seeds.
    has_other_settings: bool,
    warning: Warning,
}

/// The state of the warning about an address.
#[derive(Clone, Copy, Debug)]
enum Warning {
    /// The peer there has had no founding since this time. Only a further refusal can lead to a
    /// warning.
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

/// The store of this peer's network just before a join with another network.
#[derive(Debug)]
struct Past {
    /// The replicas that had written.
    writers: BTreeSet<Replica>,
    /// The time until which they are compared with the contexts of new neighbours. A join opens
    /// many links at once, and any may bring the founding first.
    until: Time,
}

/// What this peer knows about other networks at the addresses of its members and contacts. A
/// *stranger* is a peer of another network without seeds.
#[derive(Debug, Default)]
pub(super) struct Strangers {
    redials: RateLimit,
    apart: BTreeMap<Addr, Apart>,
    /// Whether the last records had a founding of another network.
    has_joined: bool,
    past: Option<Past>,
}

impl Strangers {
    /// Handles a failed dial in a network without seeds. If a peer of another network has refused
    /// it, decides whether the two networks join or stay apart. `is_named` is whether an address is
    /// one of this peer's [contacts](super::seedless::Seedless).
    ///
    /// Returns the error that the dial ends with. For another network's refusal that is `Garbage`,
    /// even if the networks join: the member that this peer knew does not run there any more. A
    /// probe that a peer without a network has refused ends with `TimedOut`.
    pub(crate) fn dial_failed(
        &mut self,
        cx: &mut Context,
        is_named: impl Fn(&Addr) -> bool,
        dial: Dial,
        failure: OpenFailure,
    ) -> OpenError {
        let peer = dial.address();
        self.forget_regained(cx);

        // A dial of a host name only serves to find an IP address, so it joins no networks.
        let is_host_name = peer.is_of_name();
        let origin = match failure {
            OpenFailure::Stranger(origin) if !is_host_name => origin,
            failure => return self.failed_otherwise(cx, peer, failure.into_error()),
        };

        // A newcomer's record may spread before the foundings reach it. So a peer without a network
        // may be the very member that is probed, and its refusal counts only as much as silence.
        let error = match (dial, &origin) {
            (Dial::Probe(_), Origin::Undecided | Origin::Blank { .. }) => OpenError::TimedOut,
            _ => OpenError::Garbage,
        };

        // The refusal has the addresses that the refusing peer knows, and the `Founding` of its
        // network, unless it belongs to none yet.
        let (founding, known) = match &origin {
            // That peer has just started, and still waits for its own contacts.
            Origin::Undecided => return error,
            Origin::Blank { known } => (None, known),
            Origin::Founded { founding, known } => (Some(*founding), known),
        };

        // The networks join if the other one consists of former members, or if its peer is still
        // invited (see `Lineage`).
        let should_join = self.are_former_members(cx, is_named, peer, founding, known)
            || cx.lineage.is_invited(&peer);
        if !should_join {
            self.keep_apart(cx, peer, founding, false);
            return error;
        }

        // The second dial requests to be accepted although the networks differ.
        let is_member = cx.own.is_registered() && !cx.own.is_leaving();
        if is_member && self.redials.allows(cx.now(), REDIALS_A_MINUTE) {
            cx.link_to_join(peer);
        }
        error
    }

    /// Whether the network of `peer` is taken for members of this one that have restarted without
    /// their data. It has to be the younger network, and to know no address that this one does not
    /// know.
    ///
    /// `founding` is the time and address of that network's first start, and `known` are the
    /// addresses that `peer` knows. `is_named` is whether an operator has named an address here.
    fn are_former_members(
        &self,
        cx: &Context,
        is_named: impl Fn(&Addr) -> bool,
        peer: Addr,
        founding: Option<Founding>,
        known: &[Addr],
    ) -> bool {
        // This network knows its present and former members, and the named addresses. An address at
        // which a third network has answered does not count.
        let is_ours = |address: &Addr| {
            let is_known = last_run(cx, address).is_some() || is_named(address);
            let has_third_network = *address != peer
                && self.apart.get(address).is_some_and(|apart| apart.founding != founding);
            is_known && !has_third_network
        };

        // A peer without a founding counts as the younger network.
        if let Some(theirs) = founding {
            let is_younger = cx.lineage.foundings().next() < Some(theirs);
            // If the peer does not list even itself, `known` proves nothing. It is then trusted
            // only if it was named here.
            let is_credible = known.contains(&peer) || is_named(&peer);
            if !is_younger || !is_credible || !is_ours(&theirs.by) {
                return false;
            }
        }

        known.iter().all(is_ours)
    }

    /// Handles a failed dial that can join no networks. Returns the same error.
    fn failed_otherwise(&mut self, cx: &Context, peer: Addr, error: OpenError) -> OpenError {
        match &error {
            // No process runs there, so no other network has the address.
            OpenError::Unreachable => self.forget(&peer),
            // The process there has another `--network`, or seeds.
            OpenError::Refused(refusal)
                if matches!(refusal.reason, Refused::Network | Refused::SeedList) =>
            {
                self.keep_apart(cx, peer, None, true);
            }
            _ => {}
        }
        error
    }

    /// Notes that another network has answered at the address `peer`, and plans a warning about it.
    /// `founding` identifies that network. It is None if the peer there belongs to no network yet,
    /// or has other settings.
    fn keep_apart(
        &mut self,
        cx: &Context,
        peer: Addr,
        founding: Option<Founding>,
        has_other_settings: bool,
    ) {
        let now = cx.now();
        let mut warning =
            self.apart.get(&peer).map_or(Warning::Joining(now), |apart| apart.warning);

        // A peer that belongs to no network may still be joining this one, so it gets time for
        // that. Any warning also waits a moment, because another member may join the two networks.
        if let Warning::Joining(since) = warning {
            let is_blank = founding.is_none() && !has_other_settings;
            let may_be_joining = is_blank && now.since(since) < JOINING_TIME;
            if !may_be_joining {
                warning = Warning::Due(now + WARN_AFTER);
            }
        }

        // If the incarnation at this address changes later, a member runs there again.
        let last_run = last_run(cx, &peer);
        self.apart.insert(peer, Apart { last_run, founding, has_other_settings, warning });
    }

    /// Forgets the other network at each address whose record has changed its incarnation, as when
    /// a member runs there again.
    fn forget_regained(&mut self, cx: &Context) {
        self.apart.retain(|address, apart| apart.last_run == last_run(cx, address));
    }

    /// Notes that no other network is at this address.
    pub(crate) fn forget(&mut self, peer: &Addr) {
        self.apart.remove(peer);
    }

    /// The addresses at which another network has answered last.
    pub(crate) fn apart(&self, cx: &Context) -> impl Iterator<Item = &Addr> {
        let apart = self.apart.iter().filter(|(peer, apart)| apart.last_run == last_run(cx, peer));
        apart.map(|(peer, _)| peer)
    }

    pub(crate) fn warn_at(&self) -> Option<Time> {
        self.apart.values().filter_map(Apart::warn_at).min()
    }

    /// Logs the warnings that are due about addresses which another network has taken. Each is
    /// logged once, but repeated if an operator has named that address as a peer (`is_named`).
    pub(crate) fn warn(&mut self, cx: &mut Context, is_named: impl Fn(&Addr) -> bool) {
        let now = cx.now();
        self.forget_regained(cx);

        for (peer, apart) in self.apart.iter_mut() {
            let is_due = apart.warn_at().is_some_and(|at| at <= now);
            if !is_due {
                continue;
            }
            apart.warning =
                if is_named(peer) { Warning::Due(now + WARN_AGAIN) } else { Warning::Logged };

            let advice = if apart.has_other_settings {
                advice::OTHER_SETTINGS.words(cx.config.reader)
            } else {
                advice::NETWORKS_APART.words(cx.config.reader)
            };
            let keys = vec![("peer", peer.to_string()), ("advice", advice.to_owned())];
            cx.turn().note(Severity::Warn, "address taken by another network", keys);
        }
    }

    /// Adopts the [foundings](Founding) that a neighbour has sent, and forwards the new ones. Two
    /// networks that have joined have the foundings of both.
    pub(super) fn learn(&mut self, cx: &mut Context, conn: Conn, foundings: Vec<Founding>) {
        // A founding is invalid if no peer can have its address, as with port 0.
        let theirs: BTreeSet<Founding> =
            foundings.into_iter().filter(|founding| founding.by.is_for_peers()).collect();
        let had_network = cx.lineage.foundings().next().is_some();

        // The number of foundings is limited, so adding one may push out another that was just
        // added.
        let mut new = Vec::new();
        for founding in theirs {
            if cx.lineage.add(founding) {
                new.push(founding);
            }
        }
        new.retain(|founding| cx.lineage.foundings().any(|kept| kept == *founding));
        if new.is_empty() {
            return;
        }

        if had_network {
            // Two networks have joined. `note_past` then records the writers of this one, for a
            // warning if the two stores turn out to be unrelated.
            self.has_joined = true;
        } else {
            // This peer has found its first network. An invitation (see `Lineage`) ends when this
            // peer first meets a process at the address. That process may be gone by now, for
            // example because it was stopping when the two met. This peer had no network then, so
            // the two have no founding in common. Without a new invitation they would stay apart
            // when that peer returns.
            cx.lineage.renew_invitations(&cx.members);
        }

        let mut links = cx.links();
        links.retain(|other| *other != conn);
        cx.turn().send_many(links, Envelope::members(Members::Changed(Vec::new()), new));
    }

    /// Notes the writes of this peer's network, if the last records have joined it with another. No
    /// write of the other network has arrived yet, because its foundings travel first. `ours` are
    /// the contexts of this store, and of the neighbours from which it fetches.
    pub(super) fn note_past<'a>(
        &mut self,
        cx: &Context,
        ours: impl Iterator<Item = &'a VersionVector>,
    ) {
        self.past.take_if(|past| past.until <= cx.now());

        let has_joined = std::mem::take(&mut self.has_joined);
        if !has_joined || self.past.is_some() {
            return;
        }

        let writers: BTreeSet<Replica> =
            ours.flat_map(VersionVector::iter).map(|(replica, _)| replica.clone()).collect();
        if !writers.is_empty() {
            let until = cx.now() + cx.config.detection.suspect_timeout;
            self.past = Some(Past { writers, until });
        }
    }

    /// Warns if a neighbour's store has writes, but none of those that this network had before a
    /// join.
    pub(super) fn compare_pasts(&mut self, cx: &mut Context, peer: Addr, theirs: &VersionVector) {
        let Some(past) = &self.past else { return };
        let has_common_writer = theirs.iter().any(|(replica, _)| past.writers.contains(replica));
        if theirs.is_empty() || has_common_writer {
            return;
        }

        // Each join causes one warning at most.
        self.past = None;
        let keys = vec![
            ("peer", peer.to_string()),
            ("advice", advice::NETWORKS_JOINED.words(cx.config.reader).to_owned()),
        ];
        cx.turn().note(Severity::Warn, "stores with different pasts joined", keys);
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

/// Whether a caller belongs to another network, and no operator wants the two joined. A caller
/// without an introduction names no network, and is accepted.
pub(crate) fn is_stranger(cx: &Context, hello: &Hello) -> bool {
    let Some(Introduction { joins, foundings, .. }) = &hello.introduction else {
        return false;
    };

    // A caller without a founding belongs to no network yet.
    let may_join = *joins || foundings.is_empty() || cx.lineage.is_invited(&hello.from);
    // A member is no stranger, even if its foundings have not arrived yet.
    let is_listed =
        cx.members.get(&hello.from).is_some_and(|record| record.incarnation == hello.incarnation);
    if may_join || is_listed {
        return false;
    }

    !cx.lineage.foundings().any(|ours| foundings.contains(&ours.fingerprint()))
}

/// The description of its network with which this peer refuses a caller of another network. From it
/// the caller decides whether the two networks join. None if this peer is alone and empty, so that
/// any network may take it in.
///
/// `named` are the peers that an operator has named here. `is_waiting` is set while their first
/// answers are due, which may still bring this peer into their network.
pub(super) fn origin(
    cx: &Context,
    store: &StoreState,
    named: impl Iterator<Item = Addr>,
    is_waiting: bool,
) -> Option<Origin> {
    // If the caller's network is older and knows all addresses in `known`, it takes this one for
    // its own members that have restarted without data. Only a few addresses fit. This peer comes
    // first, then its contacts, the living members, and the former ones.
    let me = cx.me();
    let members = cx.members.members().chain(cx.members.iter()).map(|(peer, _)| *peer);
    let all = [me].into_iter().chain(named).chain(members);
    let mut listed = BTreeSet::new();
    let known: Vec<Addr> = all.filter(|peer| listed.insert(*peer)).take(MAX_KNOWN).collect();

    // A `Founding` counts only if this peer has writes, or has been in a network with another peer.
    // Otherwise this peer is `Blank`. A record with incarnation 0 does not show that: its peer is
    // listed, but has not been seen to run.
    let has_past = !store.context().is_empty()
        || cx.lineage.foundings().any(|founding| founding.by != me)
        || cx.members.iter().any(|(peer, record)| *peer != me && record.incarnation > 0);
    // Networks that have joined keep the foundings of both. The first is the oldest, and shows the
    // caller which network is younger.
    if has_past && let Some(founding) = cx.lineage.foundings().next() {
        return Some(Origin::Founded { founding, known });
    }

    if known == [me] {
        None
    } else if is_waiting {
        Some(Origin::Undecided)
    } else {
        Some(Origin::Blank { known })
    }
}

/// Logs that a stranger was refused. A peer without a past logs nothing, because its own network
/// may be the caller.
pub(crate) fn log_refusal(cx: &mut Context, from: Addr, origin: &Origin) {
    if matches!(origin, Origin::Founded { .. }) && cx.allow_line_about(&from) {
        let reason = "the caller belongs to another network, which had a member at this address";
        cx.log_reason(Severity::Info, "link refused", "from", from, reason.to_owned());
    }
}

/// The incarnation of the last member at an address. None if this peer has known none there.
fn last_run(cx: &Context, address: &Addr) -> Option<Incarnation> {
    cx.members.get(address).map(|record| record.incarnation)
}
