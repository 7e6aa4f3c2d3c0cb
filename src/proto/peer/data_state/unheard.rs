//! The contacts without which a network without seeds has begun.
//!
//! A peer that names itself may be the first of its network, so it does not wait for silent
//! contacts. But they may have lost power, with the data on their disks. They are *unheard*. A
//! replica that gets its data from that peer inherits them, and the `lineage` keeps them across a
//! restart.
//!
//! An address stays unheard until it refuses a connection, an operator removes it, or this replica
//! has the writes of a synced member that no longer counts it as unheard.

use std::collections::{BTreeMap, BTreeSet};

use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::event::Severity;
use crate::proto::machine::{OpenError, OpenResult};
use crate::proto::message::Refused;
use crate::proto::message::custody::{MAX_UNHEARD, ReplicaState};
use crate::proto::peer::context::Context;

/// The writes of a synced member, and the addresses whose data they may lack.
#[derive(Debug)]
struct Source {
    writes: VersionVector,
    unheard: BTreeSet<Addr>,
}

#[derive(Debug, Default)]
pub(super) struct Unheard {
    /// The unheard addresses of the members whose next message is their state.
    announced: BTreeMap<Addr, BTreeSet<Addr>>,
    sources: BTreeMap<Addr, Source>,
    /// The sources whose writes have all arrived.
    heard: BTreeSet<Addr>,
    /// The address of the peer that has answered at an unheard host name or alias.
    answered_as: BTreeMap<Addr, Addr>,
}

impl Unheard {
    /// Notes the unheard addresses of a member. Its state follows.
    pub(crate) fn announced(&mut self, cx: &Context, peer: Addr, unheard: Vec<Addr>) {
        self.announced.retain(|member, _| cx.incarnation_of(member).is_some());
        self.announced.insert(peer, unheard.into_iter().collect());
    }

    /// Notes the state of a member. Only a replica that `is_starting`, or has unheard addresses,
    /// needs it.
    pub(crate) fn state_reported(
        &mut self,
        cx: &Context,
        peer: Addr,
        state: &ReplicaState,
        is_starting: bool,
    ) {
        let unheard = self.announced.remove(&peer).unwrap_or_default();
        let is_needed = cx.peers_decide() && (is_starting || !cx.lineage.unheard().is_empty());
        if is_needed && let ReplicaState::Synced(writes) = state {
            self.sources.retain(|member, _| cx.incarnation_of(member).is_some());
            self.sources.insert(peer, Source { writes: writes.clone(), unheard });
        }
    }

    /// Whether members are synced, and each of them counts one of these contacts as unheard.
    pub(crate) fn is_shared_by_all(&self, is_contact: impl Fn(&Addr) -> bool) -> bool {
        let mut sources = self.sources.values();
        sources.len() > 0 && sources.all(|source| source.unheard.iter().any(&is_contact))
    }

    /// Sets the unheard addresses of a replica that has had no data so far, and gets synced: its
    /// own `silent` contacts, and the unheard addresses of its sources.
    pub(crate) fn begin(&mut self, cx: &mut Context, store: &StoreState, silent: Vec<Addr>) {
        let inherited = self.sources.values().flat_map(|source| &source.unheard);
        let all = inherited.chain(&silent).chain(cx.lineage.unheard());
        let others = all.copied().filter(|address| *address != cx.me());
        let unheard = others.collect::<BTreeSet<_>>().into_iter().take(MAX_UNHEARD).collect();
        cx.lineage.set_unheard(unheard);
        self.narrow(cx, store);

        if !cx.lineage.unheard().is_empty() {
            let contacts: Vec<Addr> = cx.lineage.unheard().iter().copied().collect();
            let keys = vec![
                ("contacts", Addr::join(&contacts)),
                ("advice", advice::CONTACTS_UNHEARD.words(cx.config.reader).to_owned()),
            ];
            cx.turn().note(Severity::Warn, "exports wait for contacts", keys);
        }
    }

    /// Learns from each source whose writes have arrived. This replica then has the data of that
    /// member, and of all that the member has heard from.
    pub(crate) fn narrow(&mut self, cx: &mut Context, store: &StoreState) {
        for (peer, source) in self.sources.extract_if(.., |_, source| store.covers(&source.writes))
        {
            let mut unheard = cx.lineage.unheard().clone();

            // A source with other unheard addresses may not know those of this peer at all.
            if source.unheard.is_subset(&unheard) {
                unheard = source.unheard;
            }
            unheard.retain(|address| *self.answered_as.get(address).unwrap_or(address) != peer);
            cx.lineage.set_unheard(unheard);

            self.heard.retain(|member| cx.incarnation_of(member).is_some());
            self.heard.insert(peer);
        }

        if cx.lineage.unheard().is_empty() {
            self.sources.clear();
            self.heard.clear();
        }
    }

    /// Handles the result of a dial of any address.
    pub(crate) fn dial_ended(&mut self, cx: &mut Context, to: Addr, result: &OpenResult) {
        if !cx.lineage.unheard().contains(&to) {
            return;
        }

        let has_no_more = match result {
            Ok(welcome) => {
                self.answered_as.insert(to, welcome.from);
                self.heard.contains(&welcome.from)
            }
            Err(OpenError::Unreachable) => true,
            Err(OpenError::Refused(refusal)) => refusal.reason == Refused::Myself,
            // Only a peer that names the address is sure to be admitted by the old network there.
            // For any other peer, that network's refusal looks like a foreign program.
            Err(OpenError::Garbage) => cx.config.membership.contacts().contains(&to),
            Err(_) => false,
        };
        if has_no_more {
            cx.lineage.forget_unheard(&to);
        }
    }
}
