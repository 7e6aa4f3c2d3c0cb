//! Keeps two networks without seeds apart when an address passes from one to the other.
//!
//! Each hello names the foundings of the caller's network (`lineage`). A peer of another network
//! refuses it, unless an operator has named one of the two at the other. For the caller that refusal
//! means that its member no longer runs there.
//!
//! A member that has restarted without its data has lost the foundings too. So the refusal has the
//! peer's origin, from which the caller recognises such a member. It then dials again and joins it
//! (docs/design/failure-detection.md).

use crate::proto::base::address::{Addr, Incarnation};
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
/// Maximum number of contacts in an origin. More would not fit the opening frame.
const MAX_CONTACTS: usize = 32;

/// The part of the settings that ties this peer to a network.
pub(super) struct Contacts {
    /// The other peers that this peer names. A host name stands for itself until it is found.
    pub named: Vec<Addr>,
    /// Whether this peer has just started, and the answer of one of them is due.
    pub are_awaited: bool,
    /// Contacts that an operator has removed. They still show to which network this peer belongs.
    pub removed: Vec<Addr>,
    /// Whether the store was empty at the start.
    pub was_empty: bool,
}

#[derive(Debug, Default)]
pub(super) struct Strangers {
    redials: RateLimit,
    /// Addresses at which another network has answered, each with the incarnation of its last member.
    taken: SortedMap<Addr, Incarnation>,
    /// Whether the last records had a founding of another network.
    has_joined: bool,
    /// The replicas that had written before the last join, and until when they are compared with the
    /// contexts of new neighbours. A join opens many links at once, and any may bring the founding first.
    past: Option<(SortedSet<Replica>, Time)>,
}

impl Strangers {
    /// Handles a failed dial, and takes in a former member that has lost its data. Returns the error
    /// that the dial ends with: `Garbage` if the member that this peer knows does not run there any more.
    pub fn dial_failed(
        &mut self,
        cx: &mut Context,
        contacts: &Contacts,
        dial: Dial,
        failure: OpenFailure,
    ) -> OpenError {
        let (peer, _) = dial.to();
        let origin = match failure {
            OpenFailure::Stranger(origin) if !peer.is_of_name() => origin,
            failure => {
                let error = failure.into_error();
                // No running member changes the name of its network, or gets seeds.
                let is_replaced = matches!(&error, OpenError::Refused(refusal) if matches!(refusal.reason, Refused::Network | Refused::SeedList))
                    && matches!(dial, Dial::Probe(_) | Dial::Back(_))
                    && cx.members.alive(&peer).is_some_and(|record| record.incarnation > 0);
                return if is_replaced { OpenError::Garbage } else { error };
            }
        };
        let last_run = |address: &Addr| cx.members.get(address).map(|record| record.incarnation);
        self.taken.retain(|address, last| last_run(address) == Some(*last));
        let is_ours = |address: &Addr| {
            let is_known = last_run(address).is_some() || contacts.named.contains(address);
            is_known && !self.taken.contains_key(address)
        };
        if !is_former_member(cx, is_ours, peer, &origin) {
            // A network that was founded at an address of this one may be a part of it that has lost its data.
            if matches!(&origin, Origin::Founded { founding, .. } if !is_ours(&founding.by)) {
                self.taken.extend(last_run(&peer).map(|last| (peer, last)));
            }
            if origin != Origin::Undecided {
                warn_of_stranger(cx, peer);
            }
        } else if cx.own.is_registered()
            && !cx.own.is_leaving()
            && self.redials.allows(cx.now(), REDIALS_A_MINUTE)
        {
            cx.call_to_join(peer);
        }
        OpenError::Garbage
    }

    /// Adopts the foundings that a neighbour has sent, and forwards the new ones.
    pub(super) fn learn(&mut self, cx: &mut Context, conn: Conn, foundings: Vec<Founding>) {
        let theirs: SortedSet<Founding> =
            foundings.into_iter().filter(|it| it.by.is_for_peers()).collect();
        let had_network = cx.lineage.foundings().next().is_some();
        let mut new: Vec<Founding> = theirs.into_iter().filter(|it| cx.lineage.add(*it)).collect();
        new.retain(|it| cx.lineage.foundings().any(|kept| kept == *it));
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
            self.past =
                Some((writers.collect::<SortedSet<_>>(), until)).filter(|it| !it.0.is_empty());
        }
    }

    /// Warns if a neighbour's store has writes, but none of those that this network had before a join.
    pub(super) fn compare_pasts(&mut self, cx: &mut Context, peer: Addr, theirs: &VersionVector) {
        let differs = |(ours, _): &mut (SortedSet<Replica>, Time)| {
            !theirs.is_empty() && !theirs.iter().any(|(replica, _)| ours.contains(replica))
        };
        if self.past.take_if(differs).is_some() {
            let advice = "both networks now have the members and keys of both; to keep networks \
                          apart, give each its own --network";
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
pub(super) fn is_stranger(cx: &Context, hello: &Greeting) -> bool {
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
pub(super) fn origin(cx: &Context, store: &StoreState, contacts: Contacts) -> Option<Origin> {
    let me = cx.me();
    let has_past = !store.context().is_empty()
        || cx.lineage.foundings().any(|founding| founding.by != me)
        || cx.members.iter().any(|(peer, record)| *peer != me && record.incarnation > 0);
    let Contacts { named, are_awaited, removed, was_empty } = contacts;
    let contacts: Vec<Addr> = named.into_iter().chain(removed).take(MAX_CONTACTS).collect();
    match cx.lineage.foundings().next().filter(|_| has_past) {
        // A newcomer may have been faster than the old network, which must still recognise this peer.
        Some(_) if was_empty && contacts.is_empty() => {
            let founding = Founding { at: cx.wall().millis(), by: me };
            Some(Origin::Founded { founding, contacts })
        }
        Some(founding) => Some(Origin::Founded { founding, contacts }),
        None if contacts.is_empty() => None,
        None if are_awaited => Some(Origin::Undecided),
        None => Some(Origin::Blank { contacts }),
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

/// Whether the peer with this origin is a member of this network that has lost its data. All its
/// contacts must be addresses of this network. If it has data or members again, this peer must
/// name it as well, and its network must be a new start at an address of this one.
fn is_former_member(
    cx: &Context,
    is_ours: impl Fn(&Addr) -> bool,
    peer: Addr,
    origin: &Origin,
) -> bool {
    match origin {
        Origin::Undecided => false,
        Origin::Blank { contacts } => contacts.iter().all(is_ours),
        Origin::Founded { founding, contacts } => {
            let Some(met) = cx.lineage.met_in(&peer) else { return false };
            let last_run = cx.members.get(&peer).map_or(met, |it| it.incarnation.max(met));
            let is_new_start = founding.by != peer || founding.at > last_run;
            is_new_start && is_ours(&founding.by) && contacts.iter().all(is_ours)
        }
    }
}

fn warn_of_stranger(cx: &mut Context, peer: Addr) {
    const EVENT: &str = "address taken by another network";
    // Another member has named this address, and is about to join it.
    let is_expected = cx.members.get(&peer).is_some_and(|record| record.incarnation == 0)
        && cx.lineage.met_in(&peer).is_none();
    if !is_expected && cx.is_new_line(EVENT, peer, "") {
        let advice = "the networks stay apart; PUT /view with this address joins them, stores \
                      included; give separate networks their own --network";
        let keys = vec![("peer", peer.to_string()), ("advice", advice.to_owned())];
        cx.turn().note(Severity::Warn, EVENT, keys);
    }
}
