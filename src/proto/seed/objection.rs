//! Every reason for a seed to vote against a change: from its registry, and from the answer to a
//! probe.

use std::fmt;
use std::net::IpAddr;

use super::death_detection::Evidence;
use super::electorate::Electorate;
use super::seed_registry::SeedRegistry;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::advice;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::machine::{OpenError, OpenResult};
use crate::proto::membership::change::{Change, ChangeKind};
use crate::proto::membership::registry::{MAX_AHEAD_MILLIS, Registry, Status};
use crate::proto::message::{Refused, Role, Welcome};

/// Judges a change by the answer to a probe. Returns the reason to accept it, or the objection.
pub(super) fn judge_answer(
    registry: &Registry,
    change: &Change,
    result: &OpenResult,
) -> Result<String, Objection> {
    // Some failures do not show whether the peer runs, such as a fault of this seed or another
    // protocol version. They lead to a rejection. So does a joining peer that belongs to another
    // network.
    match result {
        Err(error @ OpenError::Refused(refusal)) => {
            let is_foreign_join =
                change.kind == ChangeKind::Join && refusal.reason.is_of_a_stranger();
            if error.proves_nothing() || is_foreign_join {
                return Err(Objection::RefusedProbe(refusal.reason));
            }
        }
        Err(error) if error.proves_nothing() => return Err(Objection::CannotProbe),
        _ => {}
    }

    // Another process may have taken over the address of a member. Then the answer does not show
    // that the member runs.
    let owner = if change.kind == ChangeKind::Join { None } else { registry.alive(&change.peer) };
    let answer = result.as_ref().ok().filter(|welcome| {
        welcome.is_of(Role::Peer, change.peer)
            && owner.is_none_or(|record| record.can_be(welcome.identity))
    });

    match change.kind {
        ChangeKind::Join if *result == Err(OpenError::TimedOut) => Err(Objection::Late),
        ChangeKind::Join => judge_join(change, answer),
        // A member that has moved must be gone from its old address, like a dead one.
        ChangeKind::Leave if change.is_move() => judge_death(answer, result)
            .map(|seen| format!("it has come back at another address; {seen}")),
        ChangeKind::Leave => judge_leave(change, answer),
        ChangeKind::Dead => judge_death(answer, result).map(str::to_owned),
    }
}

/// Accepts a join if the peer has answered in the incarnation and with the identity that it claims.
fn judge_join(change: &Change, answer: Option<&Welcome>) -> Result<String, Objection> {
    let silence =
        if change.peer.ip().is_loopback() { Objection::OnLoopback } else { Objection::Unreachable };
    let answer = answer.ok_or(silence)?;

    if answer.leaving {
        Err(Objection::IsLeaving)
    } else if answer.incarnation != change.incarnation {
        Err(Objection::AnsweredInIncarnation(answer.incarnation))
    } else if answer.identity != change.identity {
        Err(Objection::AnsweredByAnother)
    } else {
        Ok("answered the dial-back".to_owned())
    }
}

/// Accepts a leave if the peer itself has answered that it is leaving.
fn judge_leave(change: &Change, answer: Option<&Welcome>) -> Result<String, Objection> {
    let answer = answer.ok_or(Objection::NoAnswer)?;
    if answer.incarnation != change.incarnation {
        Err(Objection::AnsweredInIncarnation(answer.incarnation))
    } else if !answer.leaving {
        Err(Objection::IsStaying)
    } else {
        Ok("it says so itself".to_owned())
    }
}

/// Accepts a death unless the member has answered. The reason describes how the probe has failed.
fn judge_death(answer: Option<&Welcome>, result: &OpenResult) -> Result<&'static str, Objection> {
    if answer.is_some() {
        return Err(Objection::IsAlive);
    }
    Ok(match result {
        Err(OpenError::Unreachable) => "probe: connection refused",
        Err(OpenError::TimedOut) => "probe: no answer in time",
        Ok(_) | Err(_) => "probe: something else listens there",
    })
}

/// A reason to vote against a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    // The state of this seed.
    /// This seed may not vote yet, because its registry may be incomplete. Of the `others` other
    /// seeds, only `reachable` have reported whether they have a registry.
    NoRegistry { reachable: usize, others: usize },
    /// Too many votes wait for a probe.
    TooManyProposals,

    // The address of the peer.
    /// A seed listens at that address.
    SeedAddress,
    /// The address is a host name.
    HostName,
    /// The change is a move, but the member has no newer address.
    NotMoved,
    /// The change is a death, and the member has come back at another address.
    Moved,

    // The registry.
    /// The record has this later incarnation.
    LaterIncarnation(Incarnation),
    /// The record of this incarnation was dropped.
    Dropped,
    /// The incarnation is a time that lies `ahead` milliseconds in the future.
    FromFuture { ahead: u64, seed: Addr, peer: Addr },
    /// The record has this incarnation as dead.
    AlreadyDead,
    /// The record has this incarnation as left.
    AlreadyLeft,
    /// The incarnation belongs to a process with another identity.
    AnotherProcess,
    /// There is no member in that incarnation.
    NoMember,
    /// Too few members have reported the death.
    TooFewReporters(Evidence),
    /// The registry has this many members, the maximum.
    RegistryFull(usize),
    /// This source has this many members, the maximum.
    SourceFull(IpAddr, usize),

    // The answer to the probe.
    /// The probe of a peer that joins has timed out.
    Late,
    /// The probe was refused for a version, network or seed list mismatch.
    RefusedProbe(Refused),
    /// This seed could not open a connection.
    CannotProbe,
    /// A peer that joins did not answer.
    Unreachable,
    /// The same, at a loopback address.
    OnLoopback,
    /// A peer that leaves did not answer.
    NoAnswer,
    /// The probe was ended early to make room for others, and the peer had not answered by then.
    SlowAnswer,
    /// The peer answered in another incarnation.
    AnsweredInIncarnation(Incarnation),
    /// A process with another identity answered.
    AnsweredByAnother,
    /// A peer that joins answered that it is leaving.
    IsLeaving,
    /// A peer that leaves answered that it is not leaving.
    IsStaying,
    /// A peer that was reported dead answered.
    IsAlive,
    /// A peer that was reported dead accepts no connection, but answers over an open one.
    AnswersPings,
}

impl fmt::Display for Objection {
    /// Writes the reason as it appears in this seed's vote, in the log and in the denial for the
    /// peer.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = match self {
            Objection::NoRegistry { reachable, others } => {
                return write!(
                    f,
                    "has no registry on disk and has to hear other seeds before it votes; it hears \
                     {reachable} of {others}"
                );
            }
            Objection::TooManyProposals => "too many open proposals",
            Objection::SeedAddress => "that address is a seed's",
            Objection::HostName => "a peer is known by its IP, and not by a name",
            Objection::NotMoved => "its member is not known at another address",
            Objection::Moved => "it has come back at another address",
            Objection::LaterIncarnation(known) => {
                return write!(f, "known in the later incarnation {known}");
            }
            Objection::Dropped => "that incarnation was over long ago",
            Objection::FromFuture { ahead, seed, peer } => {
                let ahead = offset_words(i64::try_from(*ahead).unwrap_or(i64::MAX));
                return write!(
                    f,
                    "that incarnation lies {ahead} of the clock of seed {seed}: look at that clock \
                     and at that of {peer}"
                );
            }
            Objection::AlreadyDead => "that incarnation is dead",
            Objection::AlreadyLeft => "that incarnation has left",
            Objection::AnotherProcess => "that incarnation is another process",
            Objection::NoMember => "not a member in that incarnation",
            Objection::TooFewReporters(Evidence { reporters, needed }) => {
                return write!(f, "{reporters} registered reporters, {needed} needed");
            }
            Objection::RegistryFull(max) => {
                return write!(
                    f,
                    "the registry is full: {max} members {}",
                    advice::RAISE_MAX_MEMBERS
                );
            }
            Objection::SourceFull(ip, max) => {
                return write!(
                    f,
                    "{ip} has {max} members already, which is all that one source may have {}",
                    advice::RAISE_MAX_PER_SOURCE
                );
            }
            Objection::RefusedProbe(refused) => refused.words(),
            Objection::CannotProbe => {
                "this seed has no network, or no descriptors or memory left, and could not look"
            }
            Objection::Unreachable => advice::PEER_UNREACHABLE,
            Objection::OnLoopback => {
                "no answer at that address: only its own machine reaches a loopback address, so start the peer \
                 with an IP that the seeds reach"
            }
            Objection::Late => advice::PEER_LATE,
            Objection::NoAnswer => "no answer at that address",
            Objection::SlowAnswer => "no answer at that address while others waited",
            Objection::AnsweredInIncarnation(other) => {
                return write!(f, "answered in incarnation {other}");
            }
            Objection::AnsweredByAnother => "another process answered there",
            Objection::IsLeaving => "it is leaving",
            Objection::IsStaying => "it says that it is not leaving",
            Objection::AnswersPings => "it accepts no new connection, but answers over an open one",
            Objection::IsAlive => "answered the probe",
        };
        f.write_str(words)
    }
}

impl Objection {
    /// Returns an objection that needs no probe, because it follows from the address of the peer or
    /// from the registry. `None` means that the probe decides.
    ///
    /// `now` is the machine's own time, and `wall` that of the wall clock. `evidence` counts the
    /// reports of a death; `None` if a seed has found the death itself.
    pub(crate) fn before_probe(
        electorate: &Electorate,
        registry: &SeedRegistry,
        now: Time,
        wall: Time,
        change: &Change,
        evidence: Option<Evidence>,
    ) -> Option<Self> {
        if let Some(objection) = Self::to_address(electorate, registry, change) {
            return Some(objection);
        }

        // The incarnation must not be outdated: older than the record, or one whose record was
        // deleted long after its leave or death.
        if let Some(record) = registry.get(&change.peer)
            && record.incarnation > change.incarnation
        {
            return Some(Objection::LaterIncarnation(record.incarnation));
        }
        if change.kind == ChangeKind::Join
            && registry.has_dropped(now, &change.peer, change.incarnation)
        {
            return Some(Objection::Dropped);
        }

        // An incarnation is the start time of a peer, so one in the far future shows a wrong clock.
        if change.incarnation > wall.millis().saturating_add(MAX_AHEAD_MILLIS) {
            let ahead = change.incarnation.saturating_sub(wall.millis());
            return Some(Objection::FromFuture { ahead, seed: electorate.me(), peer: change.peer });
        }

        Self::to_transition(electorate, registry, now, change, evidence)
    }

    /// Returns an objection if a change does not fit this seed's record of the same incarnation, or
    /// if it is a death with too few reports in `evidence`.
    fn to_transition(
        electorate: &Electorate,
        registry: &SeedRegistry,
        now: Time,
        change: &Change,
        evidence: Option<Evidence>,
    ) -> Option<Self> {
        let record =
            registry.get(&change.peer).filter(|record| record.incarnation == change.incarnation);
        let is_another_process = record.is_some_and(|record| match change.kind {
            // A record that was made over an unencrypted link has no identity. It fits any process
            // that joins, so that its peer can register again over an encrypted link.
            ChangeKind::Join => !record.can_be(change.identity),
            // These end the recorded member, so they have to name exactly its identity.
            ChangeKind::Leave | ChangeKind::Dead => record.identity != change.identity,
        });
        let too_few_reporters = evidence
            .filter(|evidence| evidence.reporters < evidence.needed)
            .map(Objection::TooFewReporters);

        match (change.kind, record.map(|record| record.status)) {
            (ChangeKind::Join | ChangeKind::Leave, Some(Status::Dead)) => {
                Some(Objection::AlreadyDead)
            }
            (ChangeKind::Join, Some(Status::Left)) => Some(Objection::AlreadyLeft),
            (_, Some(Status::Alive)) if is_another_process => Some(Objection::AnotherProcess),
            (ChangeKind::Join | ChangeKind::Leave, _) => None,
            (ChangeKind::Dead, Some(Status::Alive)) => too_few_reporters,
            // This seed could not verify the votes that admitted the member, so it has no record of
            // it. It still votes by its probe. Otherwise the other seeds might never reach a quorum
            // to remove the member.
            (ChangeKind::Dead, None) if electorate.has_unproven(change) => too_few_reporters,
            // This seed has deleted the record long after the member was gone. The proposer may run
            // on an old copy of its disk, in which the member is alive. No seed can send the
            // proposer the deleted record, so the death has to be voted on again.
            (ChangeKind::Dead, None)
                if registry.last_dropped(now, &change.peer) == change.incarnation =>
            {
                None
            }
            (ChangeKind::Dead, _) => Some(Objection::NoMember),
        }
    }

    /// Returns an objection if no peer can have the address in a change, or if the change is wrong
    /// about a move of the member to another address.
    fn to_address(
        electorate: &Electorate,
        registry: &SeedRegistry,
        change: &Change,
    ) -> Option<Self> {
        if electorate.is_seed(&change.peer) {
            return Some(Objection::SeedAddress);
        }
        if change.peer.is_of_name() {
            return Some(Objection::HostName);
        }

        // The old address of a member that has moved ends with a leave, and not with a death.
        // The proposer of a move may have missed the signs of life that rule it out here.
        let has_successor = || registry.successor_of(&change.peer).is_some();
        let has_moved = || registry.moved_to(&change.peer).is_some();
        match change.kind {
            ChangeKind::Leave if change.is_move() && !has_successor() => Some(Objection::NotMoved),
            ChangeKind::Dead if has_moved() => Some(Objection::Moved),
            _ => None,
        }
    }

    /// Returns an objection to a join if there is no room for another member.
    pub(crate) fn for_want_of_room(
        electorate: &Electorate,
        registry: &SeedRegistry,
        change: &Change,
    ) -> Option<Self> {
        // A member that restarts needs no further room.
        let adds_member = change.kind == ChangeKind::Join && registry.alive(&change.peer).is_none();
        let max = electorate.max_members();
        let max_of_source = electorate.max_members_per_source();

        if !adds_member {
            None
        } else if registry.size() >= max {
            Some(Objection::RegistryFull(max))
        } else if registry.members_of_source(&change.peer) >= max_of_source {
            Some(Objection::SourceFull(change.peer.ip(), max_of_source))
        } else {
            None
        }
    }

    /// The limit that caused the objection, if any.
    pub(crate) fn limit(&self) -> Option<Limit> {
        match self {
            Objection::RegistryFull(_) => Some(Limit::Members),
            Objection::SourceFull(..) => Some(Limit::MembersOfSource),
            Objection::TooManyProposals | Objection::SlowAnswer => Some(Limit::Judgements),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::base::signature::Signer;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::membership::registry::Record;
    use crate::proto::seed::electorate::Proof;
    use crate::proto::seed::tests::fixture::{Fixture, answer, change, peer, seed};

    #[test]
    fn a_probe_decides_on_each_kind_of_change() {
        use ChangeKind::{Dead, Join, Leave};
        let table = [
            (Join, answer(Role::Peer, 7, false), true),
            (Join, answer(Role::Peer, 8, false), false),
            (Join, answer(Role::Peer, 7, true), false),
            (Join, answer(Role::Seed, 7, false), false),
            (Join, Err(OpenError::TimedOut), false),
            (Leave, answer(Role::Peer, 7, true), true),
            (Leave, answer(Role::Peer, 7, false), false),
            (Leave, answer(Role::Peer, 8, true), false),
            (Leave, Err(OpenError::Unreachable), false),
            (Dead, Err(OpenError::Unreachable), true),
            (Dead, Err(OpenError::TimedOut), true),
            (Dead, answer(Role::Seed, 7, false), true),
            (Dead, answer(Role::Peer, 8, false), false),
            (Dead, Err(OpenError::Local), false),
        ];
        for (kind, result, accepts) in table {
            let outcome = judge_answer(&Registry::new(), &change(kind, 0), &result);
            assert_eq!(outcome.is_ok(), accepts, "{kind:?}, {result:?}: {outcome:?}");
        }
    }

    fn record(incarnation: u64, status: Status) -> Record {
        Record::plain(incarnation, status, 1, vec![0])
    }

    /// This seed's record, the kind of change (of incarnation 5), the reports of a death, and the
    /// objection.
    type Row = (Option<Record>, ChangeKind, Option<Evidence>, Option<Objection>);

    #[test]
    fn the_registry_decides_on_many_changes_without_a_probe() {
        use ChangeKind::{Dead, Join, Leave};
        use Status::{Alive, Left};
        let enough = Some(Evidence { reporters: 2, needed: 2 });
        let few = Evidence { reporters: 1, needed: 2 };
        let table: Vec<Row> = vec![
            (None, Join, None, None),
            (Some(record(4, Status::Dead)), Join, None, None),
            (Some(record(5, Alive)), Join, None, None),
            (Some(record(5, Status::Dead)), Join, None, Some(Objection::AlreadyDead)),
            (Some(record(5, Left)), Join, None, Some(Objection::AlreadyLeft)),
            (Some(record(6, Alive)), Join, None, Some(Objection::LaterIncarnation(6))),
            (Some(record(5, Alive)), Leave, None, None),
            (Some(record(5, Left)), Leave, None, None),
            (Some(record(5, Status::Dead)), Leave, None, Some(Objection::AlreadyDead)),
            (Some(record(5, Alive)), Dead, enough, None),
            (Some(record(5, Alive)), Dead, None, None),
            (Some(record(5, Alive)), Dead, Some(few), Some(Objection::TooFewReporters(few))),
            (Some(record(4, Alive)), Dead, enough, Some(Objection::NoMember)),
            (None, Dead, enough, Some(Objection::NoMember)),
        ];
        for (known, kind, evidence, expected) in table {
            let mut fixture = Fixture::new(3);
            fixture.registry.recover(known.clone().map(|record| (peer(1), record)));
            let (reporters, identity) = (Vec::new(), None);
            let change = Change { kind, peer: peer(1), incarnation: 5, at: 1, reporters, identity };
            let now = Time::from_millis(9);
            let Fixture { electorate, registry, .. } = &fixture;
            let objection =
                Objection::before_probe(electorate, registry, now, now, &change, evidence);
            assert_eq!(objection, expected, "{known:?}, {kind:?}");
        }
    }

    /// A seed that had voted for the member has lost its disk and its identity.
    #[test]
    fn a_member_whose_votes_cannot_be_checked_can_be_voted_dead() {
        let mut fixture = Fixture::new(3);
        fixture.electorate.sign_with(Arc::new(Toy(0)));
        fixture.electorate.network_mut().meet(seed(2), Toy(2).identity());
        let (kind, reporters, identity) = (ChangeKind::Dead, Vec::new(), None);
        let change = Change { kind, peer: peer(1), incarnation: 5, at: 1, reporters, identity };
        let few = Evidence { reporters: 1, needed: 2 };
        let objection = |fixture: &Fixture, evidence| {
            let now = Time::from_millis(9);
            let Fixture { electorate, registry, .. } = fixture;
            Objection::before_probe(electorate, registry, now, now, &change, evidence)
        };
        assert_eq!(objection(&fixture, None), Some(Objection::NoMember), "nobody has sent it");
        let member = Record::plain(5, Status::Alive, 1, vec![1, 2]);
        let proof = fixture.electorate.check_record(&seed(2), &peer(1), &member, 2, 2);
        assert_eq!(proof, Proof::Unproven);
        assert_eq!(objection(&fixture, None), None);
        assert_eq!(objection(&fixture, Some(few)), Some(Objection::TooFewReporters(few)));
    }
}
