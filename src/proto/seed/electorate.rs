//! The seeds that vote: which list of them is in force, how many are a quorum, and how their votes
//! are proven.
//!
//! Over encrypted links each seed signs its accepts, and a record carries the signatures of its
//! voters. So a seed can check a record by its votes, and need not trust the sender
//! (docs/design/membership.md).
//!
//! Some signatures cannot be checked. The record may be older than the encryption of the links, or
//! its voter may have lost its identity together with its disk. Such a record counts once a quorum
//! of seeds vouches for it, by signature or by sending it. A seed sends only records that it has
//! checked in the same way. So as long as the lying seeds are fewer than a quorum, an honest seed
//! has voted for the record.
//!
//! Over plain links there are no identities. A record then counts if it lists a quorum of voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sha2::Digest;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::advice::Reader;
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::planted::Flaw;
use crate::proto::base::signature::{Signature, Signer, Signing, Statement};
use crate::proto::machine::config::SeedConfig;
use crate::proto::machine::network::Network;
use crate::proto::membership::change::Change;
use crate::proto::membership::registry::{Record, Status, hash_addr};
use crate::proto::membership::seed_list::{SeedList, majority_of, names_of};
use crate::proto::message::{Hello, Purpose, Refused, Role};

/// Maximum number of records that wait for more seeds to vouch for them. Only a very large network
/// whose seeds all lost their identities could reach it.
const MAX_UNPROVEN: usize = 1 << 17;

/// The part of a record that its voters sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Transition {
    pub peer: Addr,
    pub incarnation: Incarnation,
    pub status: Status,
    pub identity: Option<Identity>,
}

/// How well the votes for a record are proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// A quorum vouches for the record.
    Proven,
    /// The record lists a quorum of voters, but too few of their votes can be verified so far.
    Unproven,
    /// The record does not list a quorum of voters, or its sender is not a seed.
    Invalid,
}

/// This seed's settings, the seed lists, and the signatures of the seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Electorate {
    config: SeedConfig,
    signing: IgnoredInEq<Signing>,
    /// The seeds that vouch for each record that is not proven yet.
    unproven: BTreeMap<Transition, BTreeSet<Addr>>,
}

/// Returns what a seed of `list` signs when it accepts a change in `network`.
pub(super) fn accept_statement(network: &str, list: &SeedList, change: Transition) -> Statement {
    let Transition { peer, incarnation, status, identity } = change;
    Statement::new("vote", network, |hash| {
        hash.update(list.number.to_le_bytes());
        hash.update(list.digest());
        hash_addr(hash, &peer);
        hash.update(incarnation.to_le_bytes());
        hash.update([status as u8, u8::from(identity.is_some())]);
        if let Some(identity) = identity {
            hash.update(identity.0);
        }
    })
}

fn transition(change: &Change) -> Transition {
    let Change { kind, peer, incarnation, identity, .. } = *change;
    Transition { peer, incarnation, status: kind.status(), identity }
}

impl Electorate {
    pub(crate) fn new(config: SeedConfig) -> Self {
        Self { config, signing: IgnoredInEq::default(), unproven: BTreeMap::new() }
    }

    // The settings.

    /// Address at which the other seeds and the peers reach this seed.
    pub(crate) fn me(&self) -> Addr {
        self.config.me
    }

    pub(crate) fn probe_timeout(&self) -> Duration {
        self.config.probe_timeout
    }

    pub(crate) fn reader(&self) -> Reader {
        self.config.reader
    }

    pub(crate) fn suspect_timeout(&self) -> Duration {
        self.config.suspect_timeout
    }

    pub(crate) fn max_members(&self) -> usize {
        self.config.max_members
    }

    /// Maximum number of members per source IP.
    pub(crate) fn max_members_per_source(&self) -> usize {
        self.config.max_members_per_source
    }

    /// When the CONFIG of the start was written.
    pub(crate) fn written(&self) -> u64 {
        self.config.written
    }

    pub(crate) fn flaw(&self) -> Flaw {
        self.config.flaw()
    }

    // The seed lists.

    pub(crate) fn network(&self) -> &Network {
        &self.config.network
    }

    pub(crate) fn network_mut(&mut self) -> &mut Network {
        &mut self.config.network
    }

    /// The seed list in force, by which votes are counted now.
    pub(crate) fn list(&self) -> &SeedList {
        self.network().list()
    }

    /// The seeds in force, sorted by address.
    pub(crate) fn seeds(&self) -> &[Addr] {
        self.network().seeds()
    }

    /// Number of seeds in force.
    pub(crate) fn count(&self) -> usize {
        self.seeds().len()
    }

    pub(crate) fn is_seed(&self, addr: &Addr) -> bool {
        self.list().contains(addr)
    }

    /// Whether this process is a seed of the list in force.
    pub(crate) fn is_listed(&self) -> bool {
        self.is_seed(&self.config.me)
    }

    /// This seed's index in the list in force; `u16::MAX` if it is not in it.
    pub(crate) fn own_index(&self) -> u16 {
        self.list().index_of(&self.config.me).unwrap_or(u16::MAX)
    }

    /// The quorum of all seeds in force. `reachable` matters only in a test that plants the defect
    /// of counting reachable seeds alone.
    pub(crate) fn quorum(&self, reachable: usize) -> usize {
        match self.config.flaw() {
            Flaw::ReachableQuorum => majority_of(reachable),
            _ => self.network().quorum(),
        }
    }

    /// How many other seeds' registries may be skipped when recovering from a lost disk.
    ///
    /// Every granted change is on disk at a quorum of this list or of the one before. The seed has
    /// to read at least one member of that quorum. It assumes the worst case: the quorum included
    /// its own lost disk and any removed seed.
    pub(crate) fn max_unread(&self) -> usize {
        let list = self.list();
        let before = self.network().list_of(list.number.saturating_sub(1)).unwrap_or(list);
        self.max_unread_under(list).min(self.max_unread_under(before))
    }

    /// As [`Self::max_unread`], for the changes that were granted under one list.
    fn max_unread_under(&self, list: &SeedList) -> usize {
        let removed = list.difference(self.seeds()).removed.len();
        let own = usize::from(list.contains(&self.config.me));
        list.quorum().saturating_sub(1 + removed + own)
    }

    /// Returns the reason to refuse a caller that belongs to another network.
    pub(crate) fn refusal(&self, hello: &Hello) -> Option<Refused> {
        self.network().objection(hello)
    }

    pub(crate) fn hello(&self, purpose: Purpose) -> Hello {
        self.network().hello(Role::Seed, self.config.me, 0, purpose)
    }

    /// Discards the history of seed lists, and starts again from the seeds in CONFIG.
    pub(crate) fn assume_config(&mut self) {
        self.config.network.assume(self.network().configured().to_vec());
    }

    /// Adds lists that are or were in force. Returns whether that has put another list in force.
    pub(crate) fn follow(&mut self, lists: Vec<SeedList>) -> bool {
        self.config.network.follow(lists)
    }

    /// Returns the list that `--force-new-network` puts in force after `last`, the last list on
    /// disk. None if the option is off, or `last` already has the configured seeds.
    pub(crate) fn forced(&self, last: Option<&SeedList>) -> Option<SeedList> {
        let configured = self.network().configured();
        let last = last.filter(|last| last.seeds != configured)?;
        let forced = last.forced(&self.network().name, self.written(), configured);
        self.config.forces_new_network.then_some(forced)
    }

    /// Whether this process was started with `--force-new-network`, and that list is in force.
    pub(crate) fn has_forced(&self) -> bool {
        self.config.forces_new_network && !self.network().is_assumed()
    }

    /// Returns the list that this seed would propose next, with these seeds.
    pub(crate) fn next_list(&self, now: u64, seeds: Vec<Addr>) -> SeedList {
        let identities = self.network().pins_of(if self.is_signing() { &seeds } else { &[] });
        SeedList {
            number: self.list().number + 1,
            since: now,
            before: self.list().statement(&self.network().name).0,
            names: names_of(&seeds),
            seeds,
            identities,
            accepts: Default::default(),
        }
    }

    // Identities and signatures.

    /// Makes this seed sign its votes.
    pub(crate) fn sign_with(&mut self, signer: Arc<dyn Signer>) {
        self.config.network.pin_own(self.config.me, signer.identity());
        self.signing = IgnoredInEq(Some(signer));
    }

    pub(crate) fn signer(&self) -> Option<&dyn Signer> {
        self.signing.as_deref()
    }

    /// Whether votes are signed, as they are over encrypted links.
    pub(crate) fn is_signing(&self) -> bool {
        self.signing.is_some()
    }

    /// Whether a seed has made a signature with one of its latest `count` identities.
    fn has_signed(
        &self,
        seed: &Addr,
        count: usize,
        statement: &Statement,
        signature: &Signature,
    ) -> bool {
        let Some(signer) = self.signing.as_ref() else { return false };
        let identities = self.network().identities_of(seed).iter();
        identities.take(count).any(|identity| signer.has_signed(identity, statement, signature))
    }

    /// Returns this seed's signature of a seed list; none over plain links.
    pub(crate) fn sign_list(&self, list: &SeedList) -> Option<Signature> {
        Some(self.signing.as_ref()?.sign(&list.statement(&self.network().name)))
    }

    /// Whether a seed has signed a list with its present identity. Always true over plain links.
    pub(crate) fn has_signed_list(
        &self,
        seed: &Addr,
        list: &SeedList,
        signature: Option<&Signature>,
    ) -> bool {
        if !self.is_signing() {
            return true;
        }
        let Some(signature) = signature else { return false };
        self.has_signed(seed, 1, &list.statement(&self.network().name), signature)
    }

    /// Signs this seed's vote to accept `change`. None over plain links.
    pub(crate) fn sign_accept(&self, change: &Change) -> Option<Signature> {
        let signer = self.signing.as_ref()?;
        Some(signer.sign(&accept_statement(&self.network().name, self.list(), transition(change))))
    }

    /// Whether an accept carries its voter's signature, so that other seeds can check it. Always
    /// true over plain links.
    pub(crate) fn has_signed_accept(
        &self,
        change: &Change,
        voter: &Addr,
        signature: Option<&Signature>,
    ) -> bool {
        if !self.is_signing() {
            return true;
        }
        let Some(signature) = signature else { return false };
        let statement = accept_statement(&self.network().name, self.list(), transition(change));
        self.has_signed(voter, 1, &statement, signature)
    }

    /// Counts this seed's accept of `change` towards the matching record, if that record still
    /// lacks verified votes.
    pub(crate) fn vouch(&mut self, change: &Change) {
        if let Some(vouchers) = self.unproven.get_mut(&transition(change)) {
            vouchers.insert(self.config.me);
        }
    }

    /// Whether the member in `change` has an alive record that still waits in `unproven`.
    pub(crate) fn has_unproven(&self, change: &Change) -> bool {
        self.unproven.contains_key(&Transition { status: Status::Alive, ..transition(change) })
    }

    // Records.

    /// The seeds that accepted a record; none if its seed list is no longer remembered.
    pub(crate) fn voters(&self, record: &Record) -> impl Iterator<Item = Addr> {
        let seeds = self.network().list_of(record.list).map_or(&[][..], |list| &list.seeds);
        record.voters.iter().filter_map(|index| seeds.get(usize::from(*index)).copied())
    }

    /// The number of seeds in the list under which a record was voted on. If that list is no longer
    /// remembered, returns a lower bound: the highest voter index plus one.
    pub(crate) fn seeds_at_vote(&self, record: &Record) -> usize {
        let last_voter = record.voters.last().map_or(0, |index| usize::from(*index) + 1);
        self.network().list_of(record.list).map_or(last_voter, |list| list.seeds.len())
    }

    /// Checks whether a quorum has voted for a record that the seed `sender` has sent. The record
    /// has to name a quorum of voters; `quorum` is that of the list in force. Over encrypted links,
    /// `enough` seeds also have to vouch for it.
    ///
    /// A seed vouches by its signature in the record, or by sending the record. If too few have
    /// done so, they are remembered, and a later sender can complete the proof.
    pub(crate) fn check_record(
        &mut self,
        sender: &Addr,
        peer: &Addr,
        record: &Record,
        quorum: usize,
        enough: usize,
    ) -> Proof {
        if !self.is_seed(sender) {
            return Proof::Invalid;
        }

        // The voters are indexes into the seed list under which the record was voted on.
        let (list, enough) = match self.network().list_of(record.list) {
            // This seed still lacks that list. The sender repeats the record later.
            None if record.list > self.list().number => return Proof::Unproven,
            // That list is no longer remembered, so its signatures cannot be checked. Other seeds
            // have to send the record, too.
            None => (None, enough),
            Some(list) => {
                let is_in_force = list.number == self.list().number;
                let quorum = if is_in_force { quorum } else { list.quorum() };
                if names_a_quorum(record, list, quorum) {
                    (Some(list), enough.min(list.quorum()))
                } else if list.number == 1 && !is_in_force {
                    // Seeds that lost their disks may have founded the network again with another
                    // list number 1. The indexes may refer to that one, so treat the list as
                    // unknown.
                    (None, enough)
                } else {
                    return Proof::Invalid;
                }
            }
        };

        // Over plain links nothing is signed, so it is enough that the record names its voters.
        if !self.is_signing() {
            return Proof::Proven;
        }

        let transition = Transition {
            peer: *peer,
            incarnation: record.incarnation,
            status: record.status,
            identity: record.identity,
        };
        let vouchers = self.vouchers(sender, transition, record, list, enough);
        if vouchers.len() >= enough {
            self.unproven.remove(&transition);
            return Proof::Proven;
        }

        if self.unproven.contains_key(&transition) || self.unproven.len() < MAX_UNPROVEN {
            self.unproven.insert(transition, vouchers);
        }
        Proof::Unproven
    }

    /// Collects up to `enough` seeds that vouch for a record: the sender, earlier senders, and the
    /// voters whose signatures are valid. `list` is the seed list of the vote; without it no
    /// signature can be checked.
    fn vouchers(
        &self,
        sender: &Addr,
        transition: Transition,
        record: &Record,
        list: Option<&SeedList>,
        enough: usize,
    ) -> BTreeSet<Addr> {
        let mut vouchers = self.unproven.get(&transition).cloned().unwrap_or_default();
        vouchers.insert(*sender);
        let Some(list) = list else { return vouchers };

        let statement = accept_statement(&self.network().name, list, transition);
        let voters = record.voters.iter().filter_map(|index| list.seeds.get(usize::from(*index)));
        let mut signed: Vec<(&Addr, &Signature)> = voters.zip(&record.signatures).collect();

        // Signature checks dominate the cost, so stop at `enough`. Check this seed's own signature
        // first, because that is cheapest.
        let own = self.signing.as_ref().map(|signer| signer.identity());
        signed.sort_by_key(|(voter, _)| self.network().pin_of(voter) != own);
        for (voter, signature) in signed {
            // `usize::MAX` tries all identities that the voter has had, since the vote may be old.
            let is_needed = vouchers.len() < enough && !vouchers.contains(voter);
            if is_needed && self.has_signed(voter, usize::MAX, &statement, signature) {
                vouchers.insert(*voter);
            }
        }
        vouchers
    }
}

/// Whether a record's voters are a quorum of distinct seeds of `list`, in ascending order. The
/// record must carry either one signature per voter or no signatures.
fn names_a_quorum(record: &Record, list: &SeedList, quorum: usize) -> bool {
    let ascending = record.voters.windows(2).all(|pair| pair[0] < pair[1]);
    let listed = record.voters.last().is_some_and(|last| usize::from(*last) < list.seeds.len());
    let signed = [0, record.voters.len()].contains(&record.signatures.len());
    ascending && listed && signed && record.voters.len() >= quorum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::membership::change::ChangeKind;
    use crate::proto::membership::registry::Facts;

    fn seed(index: u8) -> Addr {
        ([127, 0, 0, 1], 5000 + u16::from(index)).into()
    }

    fn network(count: u8) -> Network {
        Network::new("test", (0..count).map(seed))
    }

    fn change(kind: ChangeKind) -> Change {
        Change {
            kind,
            peer: ([127, 0, 0, 1], 6000).into(),
            incarnation: 7,
            at: 1,
            reporters: Vec::new(),
            identity: Some(Identity([9; 32])),
        }
    }

    fn plain() -> Electorate {
        Electorate::new(SeedConfig::new(seed(0), network(5)))
    }

    /// Seed 0 of five. It has connected with seeds 1 to 3, and never with seed 4.
    fn signing() -> Electorate {
        let mut electorate = plain();
        electorate.sign_with(Arc::new(Toy(0)));
        (1..4).for_each(|index| electorate.network_mut().meet(seed(index), Toy(index).identity()));
        electorate
    }

    fn statement(network: &Network, change: &Change) -> Statement {
        accept_statement(&network.name, network.list(), transition(change))
    }

    /// The record of a change. Each voter is paired with the seed whose key has made the signature.
    fn record(change: &Change, voters: &[(u16, u8)]) -> Record {
        let signed = statement(&network(5), change);
        let facts = Facts {
            list: 1,
            incarnation: change.incarnation,
            status: change.kind.status(),
            at: 1,
            voters: voters.iter().map(|(voter, _)| *voter).collect(),
            identity: change.identity,
            signatures: voters.iter().map(|(_, signer)| Toy(*signer).sign(&signed)).collect(),
        };
        facts.into()
    }

    #[test]
    fn a_record_has_to_name_a_quorum_of_distinct_configured_seeds_in_order() {
        let electorate = Electorate::new(SeedConfig::new(seed(2), network(5)));
        assert_eq!((electorate.own_index(), electorate.quorum(2)), (2, 3));
        let table: &[(&[u16], bool)] = &[
            (&[0, 1, 2], true),
            (&[0, 2, 4], true),
            (&[0, 1, 2, 3, 4], true),
            (&[0, 1], false),
            (&[0, 0, 1], false),
            (&[2, 1, 0], false),
            (&[0, 1, 5], false),
            (&[], false),
        ];
        for (voters, expected) in table {
            let record = Record::plain(1, Status::Alive, 1, voters);
            let is = names_a_quorum(&record, electorate.list(), electorate.quorum(2));
            assert_eq!(is, *expected, "{:?}", record.voters);
        }
    }

    #[test]
    fn a_vote_is_about_one_record_in_one_network() {
        let all_of = |network: &Network| {
            let of = |port: u16, incarnation, status, identity| {
                let peer = ([127, 0, 0, 1], port).into();
                let transition = Transition { peer, incarnation, status, identity };
                accept_statement(&network.name, network.list(), transition).0
            };
            [
                of(6000, 7, Status::Alive, None),
                of(6001, 7, Status::Alive, None),
                of(6000, 8, Status::Alive, None),
                of(6000, 7, Status::Dead, None),
                of(6000, 7, Status::Alive, Some(Identity([0; 32]))),
            ]
        };
        let networks =
            [network(5), Network::new("two", (0..5).map(seed)), Network::new("test", [seed(1)])];
        let all: BTreeSet<[u8; 32]> = networks.iter().flat_map(all_of).collect();
        assert_eq!(all.len(), 15);
    }

    #[test]
    fn an_accept_counts_with_its_voters_signature_only() {
        let electorate = signing();
        let (join, death) = (change(ChangeKind::Join), change(ChangeKind::Dead));
        let own = electorate.sign_accept(&join);
        let of = |signer: u8, change| Toy(signer).sign(&statement(&network(5), change));
        for (what, voter, signature, expected) in [
            ("its own", 0, own, true),
            ("that of another seed", 2, Some(of(2, &join)), true),
            ("none", 2, None, false),
            ("that of a third one", 2, Some(of(3, &join)), false),
            ("that under another change", 2, Some(of(2, &death)), false),
            ("that of a seed never met", 4, Some(of(4, &join)), false),
        ] {
            let is = electorate.has_signed_accept(&join, &seed(voter), signature.as_ref());
            assert_eq!(is, expected, "{what}");
        }
        assert!(plain().has_signed_accept(&join, &seed(2), None), "plain links");
    }

    #[test]
    fn a_record_is_accepted_for_its_votes_and_not_for_its_sender() {
        let join = change(ChangeKind::Join);
        // Each row: the voters, each with the seed that signed in its name; the sender; whether the
        // record is proven.
        type Row<'a> = (&'a str, &'a [(u16, u8)], u8, bool);
        let table: &[Row<'_>] = &[
            ("three votes", &[(1, 1), (2, 2), (3, 3)], 1, true),
            ("sent by a seed that did not vote", &[(0, 0), (2, 2), (3, 3)], 1, true),
            ("one forged, and sent by another voter", &[(1, 1), (2, 1), (3, 3)], 1, false),
            ("all forged", &[(0, 1), (1, 1), (2, 1)], 1, false),
            ("a voter never met, sent by a fourth seed", &[(2, 2), (3, 3), (4, 4)], 1, true),
            ("a voter never met, sent by a voter", &[(2, 2), (3, 3), (4, 4)], 2, false),
        ];
        for (what, voters, sender, expected) in table {
            let record = record(&join, voters);
            let proof = signing().check_record(&seed(*sender), &join.peer, &record, 3, 3);
            assert_eq!(proof == Proof::Proven, *expected, "{what}");
        }
        let unsigned = record(&join, &[(0, 0), (1, 1), (2, 2)]).unsigned();
        let proof = plain().check_record(&seed(1), &join.peer, &unsigned, 3, 3);
        assert_eq!(proof, Proof::Proven, "plain links");
    }

    /// Two votes were a quorum of the three seeds at the time, but are not a quorum of today's
    /// five.
    #[test]
    fn votes_under_a_forgotten_list_are_not_counted_under_the_current_one() {
        let electorate = plain();
        let votes = |list, voters: &[u16]| {
            let record = Record::plain(1, Status::Alive, 1, voters);
            let facts = Facts { list, ..Facts::clone(&record) };
            electorate.seeds_at_vote(&facts.into())
        };
        assert_eq!(votes(1, &[0, 1, 2]), 5);
        assert_eq!(votes(99, &[0, 2]), 3, "this seed does not have list 99");
    }

    #[test]
    fn a_record_that_cannot_be_checked_is_believed_once_a_quorum_has_sent_it() {
        let mut electorate = signing();
        let join = change(ChangeKind::Join);
        let unsigned = record(&join, &[(0, 0), (1, 1), (2, 2)]).unsigned();
        let receive = |electorate: &mut Electorate, sender| {
            electorate.check_record(&seed(sender), &join.peer, &unsigned, 3, 3)
        };
        let senders = [1, 1, 2, 2].map(|sender| receive(&mut electorate, sender));
        assert_eq!(senders, [Proof::Unproven; 4]);
        assert_eq!(receive(&mut electorate, 3), Proof::Proven);
        assert_eq!(receive(&mut electorate, 3), Proof::Unproven, "the count begins again");
        electorate.vouch(&join);
        let senders = [3, 2].map(|sender| receive(&mut electorate, sender));
        assert_eq!(senders, [Proof::Unproven, Proof::Proven], "this seed has judged it itself");
    }
}
