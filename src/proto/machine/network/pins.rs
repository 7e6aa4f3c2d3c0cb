//! The identities of the seeds. The first process that answers as a seed is pinned, as with SSH
//! host keys: its identity becomes the *pin*, which this node expects of that seed. Only an edit of
//! CONFIG or a list replaces a pin.

use std::collections::BTreeMap;

use super::{Network, OwnPin};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::machine::{OpenError, OpenResult};
use crate::proto::message::{Refusal, Refused, Role};

/// Maximum number of identities remembered per seed. A seed gets a new one only when it loses its
/// disk. After several such losses, the records that still matter carry newer signatures.
const MAX_IDENTITIES: usize = 4;

impl Network {
    /// Makes this the present identity of a seed. Signatures of its earlier ones stay valid.
    pub(crate) fn meet(&mut self, seed: Addr, identity: Identity) {
        // Nothing replaces the pin of this process itself.
        let identity = match self.own {
            Some(own) if own.addr == seed => own.identity,
            _ => identity,
        };

        let known = self.identities.entry(seed).or_default();
        if known.first() != Some(&identity) {
            known.retain(|known| *known != identity);
            known.insert(0, identity);
            known.truncate(MAX_IDENTITIES);
            *self.revision += 1;
        }
    }

    /// Pins the identity of this process, which is a seed. Nothing replaces that pin.
    pub(crate) fn pin_own(&mut self, me: Addr, identity: Identity) {
        self.own = Some(OwnPin { addr: me, identity });
        self.meet(me, identity);
    }

    /// Forgets the seeds that CONFIG does not have. A removed seed has missed the lists that
    /// renewed their identities.
    pub(crate) fn forget_pins_outside_config(&mut self) {
        self.identities.retain(|seed, _| self.config.seeds.contains(seed));
    }

    /// The identities of a seed, the present one first.
    pub(crate) fn identities_of(&self, seed: &Addr) -> &[Identity] {
        self.identities.get(seed).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn pin_of(&self, seed: &Addr) -> Option<Identity> {
        self.identities_of(seed).first().copied()
    }

    /// The present identities of these seeds, as far as they are known.
    pub(crate) fn pins_of<T: FromIterator<(Addr, Identity)>>(&self, seeds: &[Addr]) -> T {
        seeds.iter().filter_map(|seed| Some((*seed, self.pin_of(seed)?))).collect()
    }

    /// Whether a process that has proved `identity` may be this seed. Over plain links there is no
    /// identity, and any process may.
    pub(crate) fn can_be(&self, seed: &Addr, identity: Option<Identity>) -> bool {
        // The pin of a former seed does not bind, so a new one can have its address.
        let is_in_config = self.config.identities.iter().any(|(named, _)| named == seed);
        if !self.list().contains(seed) && !is_in_config {
            return true;
        }
        let Some(pin) = self.pin_of(seed) else { return true };
        let Some(identity) = identity else { return true };

        // The identity in CONFIG always counts, because it may be newer than that of the last list.
        pin == identity || self.config.identities.contains(&(*seed, identity))
    }

    /// As [`Network::can_be`], for a process that was dialled as this seed and has answered as
    /// that. Only such a process is pinned, because any member could call in a seed's name.
    pub(crate) fn answered(&mut self, seed: Addr, identity: Option<Identity>) -> bool {
        let can_be = self.can_be(&seed, identity);
        if let Some(identity) = identity
            && can_be
            && self.is_named(&seed)
        {
            self.meet(seed, identity);
        }
        can_be
    }

    /// Turns the welcome of a dialled seed into a refusal if it has another identity, and calls
    /// `close`. A process that answers as another one is left to the caller, and is never pinned.
    pub(crate) fn check_answer(
        &mut self,
        seed: Addr,
        answer: OpenResult,
        close: impl FnOnce(),
    ) -> OpenResult {
        let welcome = answer?;
        if !welcome.is_of(Role::Seed, seed) {
            return Ok(welcome);
        }

        let is_accepted = self.answered(seed, welcome.identity);
        if is_accepted {
            return Ok(welcome);
        }
        close();
        Err(OpenError::Refused(Refusal { reason: Refused::WrongIdentity, others: Vec::new() }))
    }

    /// The seeds in force whose present identity no list has yet, although they had another one.
    pub(crate) fn undecided_pins(&self) -> Vec<Addr> {
        let steps = self.known_lists().zip(self.known_lists().skip(1));
        let decided: BTreeMap<Addr, Identity> =
            steps.flat_map(|(before, list)| list.decided_identities(before)).collect();

        let undecided = self.seeds().iter().copied().filter(|seed| match decided.get(seed) {
            Some(decided) => self.pin_of(seed).is_some_and(|pin| pin != *decided),
            None => self.identities_of(seed).len() > 1,
        });
        undecided.collect()
    }
}
