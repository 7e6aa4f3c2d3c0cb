//! Checks the seed lists that another node has sent. Seeds and peers use this one rule.
//!
//! A list counts if a quorum backs it: of the list in force, or of the last list that counted. A
//! seed backs a list by signing it, or by sending it over a connection that this process has
//! opened. So as long as the lying seeds are fewer than a quorum, an honest seed has accepted the
//! list.

use super::Network;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signer, Statement};
use crate::proto::membership::seed_list::SeedList;

/// The evidence for a list.
pub(crate) struct Backing<'a> {
    /// Checks signatures. None over plain links.
    pub signer: Option<&'a dyn Signer>,
    /// Whether a seed has sent this list.
    pub has_sent: &'a dyn Fn(&Addr, &SeedList) -> bool,
    /// Whether this list counts without a quorum, because the operator's CONFIG supports it.
    pub is_trusted: &'a dyn Fn(&SeedList) -> bool,
}

/// The lists that count, all newer than the one in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checked {
    pub lists: Vec<SeedList>,
    /// The identities that quorums have decided with them, oldest first.
    pub identities: Vec<(Addr, Identity)>,
    /// Whether a list counts only because it is trusted.
    pub has_trusted: bool,
}

impl Network {
    /// Selects those of the received seed `lists` that this process may adopt. They are sent in
    /// ascending order.
    ///
    /// A list counts if a quorum of seeds has signed or sent it, if `backing` trusts it without a
    /// quorum, or if a later list that counts has its hash. The result also has the identities of
    /// seeds that those quorums have confirmed.
    pub(crate) fn check(&self, lists: &[SeedList], backing: &Backing<'_>) -> Checked {
        let mut checked = Checked::default();
        let mut last_counted = self.list();
        let mut last_number = self.told_number();
        let mut has_renewal = false;
        // The lists since `last_counted`, which a later one may still prove.
        let mut unproven: Vec<&SeedList> = Vec::new();

        for list in lists {
            if list.number <= last_number || !list.is_well_formed() {
                continue;
            }
            last_number = list.number;

            // Each list has the hash of the one before it. If that hash does not fit, this list
            // cannot prove the earlier ones, so they are given up.
            let breaks_chain = unproven.last().is_some_and(|previous| !self.proves(list, previous));
            if breaks_chain {
                unproven.clear();
            }

            // The quorum has to be of the seeds of the last list that has counted, or else of the
            // list in force. Identities are taken only from a list with such a quorum.
            let is_backed = self.is_backed(list, last_counted, &checked.identities, backing)
                || (last_counted != self.list()
                    && self.is_backed(list, self.list(), &checked.identities, backing));
            if is_backed {
                has_renewal |= list.renews(last_counted);
                checked.identities.extend(list.decided_identities(last_counted));
            } else if (backing.is_trusted)(list) {
                checked.has_trusted = true;
            } else {
                unproven.push(list);
                continue;
            }

            checked.lists.extend(unproven.drain(..).chain([list]).cloned());
            last_counted = list;
        }

        // In old data a seed may have got a new identity without a new list, so the identities in
        // the lists may be outdated. A process that receives its first lists therefore takes none,
        // unless one of them is a renewal: a list that keeps the seeds and updates their
        // identities.
        if self.assumed && !has_renewal {
            checked.identities.clear();
        }
        checked
    }

    /// Whether `list` has the hash of `previous` as that of the list before it.
    fn proves(&self, list: &SeedList, previous: &SeedList) -> bool {
        list.before == previous.statement(&self.name).0
    }

    /// Returns the length of the prefix of `lists` whose last list a quorum of known seeds has
    /// signed.
    #[cfg(test)]
    pub(crate) fn proven(&self, lists: &[SeedList], signer: &dyn Signer) -> usize {
        let backing =
            Backing { signer: Some(signer), has_sent: &|_, _| false, is_trusted: &|_| false };
        let last = self.check(lists, &backing).lists.pop();
        lists.iter().position(|list| Some(list) == last.as_ref()).map_or(0, |index| index + 1)
    }

    /// Whether a quorum of the seeds in `by` has sent or signed `list`. `decided` are the
    /// identities that earlier lists of the same check have decided, oldest first.
    fn is_backed(
        &self,
        list: &SeedList,
        by: &SeedList,
        decided: &[(Addr, Identity)],
        backing: &Backing<'_>,
    ) -> bool {
        let statement = list.statement(&self.name);
        let backers = by.seeds.iter().filter(|seed| {
            if (backing.has_sent)(seed, list) {
                return true;
            }
            let Some(signer) = backing.signer else { return false };
            self.has_signed(signer, seed, list, &statement, decided)
        });

        // The count stops at a quorum, so no further signature is checked.
        backers.take(by.quorum()).count() == by.quorum()
    }

    /// Whether `list` has a seed's signature of its `statement`. The signature may be of the
    /// identity that was `decided` last for that seed, or of any one that this process has pinned
    /// for it.
    fn has_signed(
        &self,
        signer: &dyn Signer,
        seed: &Addr,
        list: &SeedList,
        statement: &Statement,
        decided: &[(Addr, Identity)],
    ) -> bool {
        let Some(signature) = list.accepts.get(seed) else { return false };
        let latest =
            decided.iter().rev().find(|(addr, _)| addr == seed).map(|(_, identity)| identity);
        let mut identities = latest.into_iter().chain(self.identities_of(seed));
        identities.any(|identity| signer.has_signed(identity, statement, signature))
    }

    /// Whether the chain of hashes in this process's lists has a break after the list `number`.
    /// That happens to empty seeds that found a network, and then learn the lists of an earlier
    /// one.
    pub(crate) fn is_broken_after(&self, number: u64) -> bool {
        self.lists.range(number..).any(|(number, kept)| {
            self.list_of(number + 1).is_some_and(|next| !self.proves(next, &kept.list))
        })
    }

    /// Whether the `sent` lists show that this process's own are of a second founding. That is so
    /// if one of them has other seeds than the own list with its number, and the next list has its
    /// hash.
    ///
    /// `newer` are the lists that are about to be adopted. The first of them may be that next list.
    pub(crate) fn is_disproved_by(&self, sent: &[SeedList], newer: &[SeedList]) -> bool {
        if self.assumed {
            return false;
        }

        sent.iter().any(|theirs| {
            let differs = self.list_of(theirs.number).is_some_and(|own| !own.is_same(theirs));
            if !differs {
                return false;
            }
            let adopted_next = newer.first().filter(|next| next.number == theirs.number + 1);
            let next = self.list_of(theirs.number + 1).or(adopted_next);
            next.is_some_and(|next| self.proves(next, theirs))
        })
    }

    /// Adds a seed's own signatures to the lists of this process. The more of them a list has, the
    /// more seeds can check it after a loss of their data.
    pub(crate) fn add_signatures(&mut self, seed: Addr, sent: &[SeedList]) {
        for theirs in sent {
            let Some(ours) = self.lists.get_mut(&theirs.number) else { continue };
            let Some(signature) = theirs.accepts.get(&seed) else { continue };
            if ours.list.statement(&self.name) != theirs.statement(&self.name) {
                continue;
            }

            let former = ours.list.accepts.insert(seed, *signature);
            if former != Some(*signature) {
                *self.revision += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::signature::toy::Toy;

    fn seed(port: u8) -> Addr {
        ([127, 0, 0, 1], u16::from(port)).into()
    }

    /// The list after `before`. Each seed has the identity of its port, or the second one of its
    /// pair.
    fn next(before: &SeedList, seeds: &[(u8, u8)], signers: &[(u8, u8)]) -> SeedList {
        let mut list = SeedList {
            number: before.number + 1,
            before: before.statement("test").0,
            identities: seeds.iter().map(|(at, key)| (seed(*at), Toy(*key).identity())).collect(),
            ..SeedList::first(seeds.iter().map(|(at, _)| seed(*at)))
        };
        let statement = list.statement("test");
        list.accepts =
            signers.iter().map(|(at, key)| (seed(*at), Toy(*key).sign(&statement))).collect();
        list
    }

    /// A process that has met the seeds 1 to 3 of its list.
    fn network() -> Network {
        let mut network = Network::new("test", [1, 2, 3].map(seed));
        network.follow(vec![network.list().clone()]);
        [1, 2, 3].into_iter().for_each(|at| network.meet(seed(at), Toy(at).identity()));
        network
    }

    fn check(lists: &[&SeedList], senders: &[u8], trusted: u64) -> Checked {
        let lists: Vec<SeedList> = lists.iter().copied().cloned().collect();
        let has_sent = |by: &Addr, _: &SeedList| senders.iter().any(|it| seed(*it) == *by);
        let is_trusted = |list: &SeedList| list.number == trusted;
        let backing =
            Backing { signer: Some(&Toy(0)), has_sent: &has_sent, is_trusted: &is_trusted };
        network().check(&lists, &backing)
    }

    #[test]
    fn a_list_counts_if_a_quorum_has_signed_or_sent_it() {
        let first = network().list().clone();
        let four = [(1, 1), (2, 2), (3, 3), (4, 4)];
        let added = next(&first, &four, &[(1, 1), (2, 2)]);
        let removed = next(&added, &four[1..], &[(2, 2), (1, 1), (4, 4)]);
        let half = next(&first, &four, &[(1, 1)]);
        let forged = next(&first, &[(1, 1), (2, 1)], &[(1, 1), (2, 1), (3, 1)]);
        let alone = next(&forged, &[(1, 1)], &[(1, 1), (2, 1)]);
        let unsigned = next(&first, &four, &[]);
        let endless = SeedList { number: u64::MAX, ..first.clone() };
        // The lists, their senders, the number of a trusted list, and the numbers that count.
        type Row<'a> = (&'a str, &'a [&'a SeedList], &'a [u8], u64, &'a [u64]);
        let table: &[Row<'_>] = &[
            ("signed", &[&first, &added, &removed], &[], 0, &[2, 3]),
            ("one signature", &[&half], &[], 0, &[]),
            ("sent by its only signer", &[&half], &[1], 0, &[]),
            ("sent by another seed", &[&half], &[2], 0, &[2]),
            ("sent by a quorum", &[&unsigned], &[2, 3], 0, &[2]),
            ("forged by one seed", &[&forged, &alone], &[1], 0, &[]),
            ("trusted, but not its successor", &[&forged, &alone], &[1], 2, &[2]),
            ("proved by the hash in the next", &[&unsigned, &removed], &[], 0, &[2, 3]),
            ("not the list before the next", &[&forged, &removed], &[], 0, &[3]),
            ("without a successor", &[&endless], &[1, 2, 3], 0, &[]),
        ];
        for (what, lists, senders, trusted, expected) in table {
            let checked = check(lists, senders, *trusted);
            let numbers: Vec<u64> = checked.lists.iter().map(|list| list.number).collect();
            assert_eq!(numbers, *expected, "{what}");
        }
    }

    #[test]
    fn only_a_quorum_decides_an_identity_and_only_one_that_it_has_verified() {
        let first = network().list().clone();
        let renewed = next(&first, &[(1, 1), (2, 2), (3, 9)], &[(1, 1), (2, 2)]);
        let added = next(&first, &[(1, 1), (2, 2), (3, 9), (4, 4)], &[(1, 1), (2, 2)]);
        let forged = next(&first, &[(1, 1), (2, 2), (3, 9)], &[(1, 1), (3, 9)]);
        let new = (seed(3), Toy(9).identity());
        assert!(check(&[&renewed], &[], 0).identities.contains(&new));
        assert_eq!(check(&[&added], &[], 0).identities, [(seed(4), Toy(4).identity())]);
        assert_eq!(check(&[&forged], &[1], 2).identities, []);
    }
}
