//! Scenarios: the beginning of a model, the script of its peers, and the possible faults.
//!
//! The peers are stubs. They run in an incarnation, disconnect or leave, and answer probes
//! accordingly. Each line of a script happens once, at any time after the lines that it waits for.
//! So it may also happen after the end of the incarnation to which it belongs.

use rumormill::internals::proto::base::address::Incarnation;
use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};
use rumormill::internals::proto::membership::seed_list::SeedList;

use super::seed_process::network;
use super::world::World;
use crate::support::depth::{from_env, is_deep};

pub const SEEDS: usize = 3;
pub const PEERS: usize = 2;
/// Number of seed lists under which peers claim names.
pub const LISTS: usize = 2;

/// A step of a peer or of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The peer requests to be registered.
    Register { peer: usize, incarnation: Incarnation, seed: usize },
    /// The peer requests to leave.
    Leave { peer: usize, incarnation: Incarnation, seed: usize },
    /// The other peer reports that this one is dead.
    Report { accused: usize, incarnation: Incarnation, seed: usize },
    /// The peer's process ends.
    Dies { peer: usize },
    /// The peer's process runs in this incarnation.
    Starts { peer: usize, incarnation: Incarnation },
    /// The peer still runs, and answers probes that it is leaving.
    Departs { peer: usize },
    /// An operator has a seed read a CONFIG with these seeds.
    Configure { seed: usize, seeds: &'static [usize] },
    /// The peer sends a seed the lists that it remembers.
    Teach { peer: usize, seed: usize },
    /// The peer requests a name from one seed. It counts the votes under the seed list with this
    /// number.
    Claim { peer: usize, seed: usize, list: u64 },
    /// The peer has the votes of a quorum, and requests the name from that seed again.
    Confirm { peer: usize, seed: usize, list: u64 },
    /// The peer requests the last ticket of a seed.
    Read { peer: usize, seed: usize },
    /// The peer has the last tickets of a quorum, and enters the line of a seed with a greater one.
    Wait { peer: usize, seed: usize },
    /// The peer withdraws its request for the name.
    Withdraw { peer: usize, seed: usize },
}

/// A line of the script.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    pub step: Step,
    /// Places of the lines that come before this one.
    pub after: &'static [usize],
}

/// A line that happens at any time.
pub const fn line(step: Step) -> Line {
    Line { step, after: &[] }
}

/// A line that happens after others.
pub const fn then(after: &'static [usize], step: Step) -> Line {
    Line { step, after }
}

/// Kinds of faults, each with a bound of its own. Messages are lost when their connection breaks.
/// TCP itself causes no duplicates and no overtaking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// A connection between two seeds breaks with the messages on it, and is opened again at once.
    Lose,
    /// A connection breaks, and is opened again at any later time.
    Cut,
    /// A message between seeds arrives, and arrives again later.
    Twice,
    /// A message between seeds arrives after the next one.
    Overtaken,
    /// The probe of a living peer gets no answer.
    Blind,
    /// A seed's next timer is due.
    Tick,
    /// A seed's process ends. A first part of its pending writes is on disk.
    Crash,
    /// A seed's process ends, and its disk is lost.
    DiskLost,
}

/// Number of the kinds of [`Fault`].
pub const FAULTS: usize = 8;

/// All faults of messages.
pub const ANY_ORDER: [(Fault, u8); 3] =
    [(Fault::Lose, 1), (Fault::Twice, 1), (Fault::Overtaken, 1)];
/// The message faults, without those that add the most states.
pub const SHUFFLED: [(Fault, u8); 2] = [(Fault::Twice, 1), (Fault::Overtaken, 1)];

/// The maximum number of each kind of fault, and of all faults together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    pub each: [u8; FAULTS],
    pub all: u8,
}

/// At most `all` faults, and at most these numbers of each kind.
pub fn faults(all: u8, kinds: &[(Fault, u8)]) -> Faults {
    let mut each = [0; FAULTS];
    for (kind, bound) in kinds {
        each[*kind as usize] = *bound;
    }
    Faults { each, all }
}

/// A peer that runs at the beginning of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct InitialPeer {
    pub incarnation: Incarnation,
    pub is_registered: bool,
}

/// A peer that is a member from the beginning, in this incarnation.
pub const fn registered(incarnation: Incarnation) -> Option<InitialPeer> {
    Some(InitialPeer { incarnation, is_registered: true })
}

/// A peer that runs in this incarnation from the beginning, and is no member yet.
pub const fn unregistered(incarnation: Incarnation) -> Option<InitialPeer> {
    Some(InitialPeer { incarnation, is_registered: false })
}

/// The settings of one model.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: &'static str,
    pub flaw: Flaw,
    pub claim_flaw: ClaimFlaw,
    /// Whether the second peer is another process at the address of the first one.
    pub same_address: bool,
    /// Each peer that runs at the beginning.
    pub peers: [Option<InitialPeer>; PEERS],
    pub script: Vec<Line>,
    /// The seeds in the CONFIG of each seed. Those with the same CONFIG as the first seed found the
    /// network. Others start at any later time. A seed without a CONFIG does not exist.
    pub configs: [&'static [usize]; SEEDS],
    /// The seeds of each list that was in force before the seeds lost their data. Peers remember
    /// them.
    pub remembered: &'static [&'static [usize]],
    /// Number of lists of the first peer that readers request one after another, each from a quorum
    /// of seeds.
    pub lists: u8,
    /// Whether a reader requests the lists of its seeds one after another, and not at the same
    /// moment.
    pub slow_lists: bool,
    /// Seeds that may crash or lose their disks.
    pub may_crash: &'static [usize],
    /// Further steps before the model begins. The peers are registered already.
    pub before: fn(&mut World, &Scenario),
    pub faults: Faults,
    /// Whether writes become durable at any later time, and not at once.
    pub slow_disks: bool,
    /// Whether probes end at any later time, and not at once.
    pub slow_probes: bool,
    /// Whether a peer holds a name before a quorum has confirmed its votes. This is a planted bug.
    pub unconfirmed_holders: bool,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            name: "",
            flaw: Flaw::None,
            claim_flaw: ClaimFlaw::None,
            same_address: false,
            peers: [None; PEERS],
            script: Vec::new(),
            configs: [&[0, 1, 2]; SEEDS],
            remembered: &[],
            lists: 0,
            slow_lists: false,
            may_crash: &[0, 1, 2],
            before: |_, _| (),
            faults: Faults::default(),
            slow_disks: false,
            slow_probes: true,
            unconfirmed_holders: false,
        }
    }
}

/// The depth: 1, or the value of RUMORMILL_MODEL_DEPTH. Each step allows one more fault of each
/// kind that a scenario has, one more in all, and lost messages where there were none.
pub fn depth() -> u8 {
    from_env("RUMORMILL_MODEL_DEPTH").map_or(1, |depth| depth.try_into().expect("a small depth"))
}

/// Whether all states are visited: in the deep suite, and if RUMORMILL_MODEL_DEPTH is set.
pub fn is_exhaustive() -> bool {
    is_deep() || has_depth()
}

/// Whether RUMORMILL_MODEL_DEPTH is set. Then all states of the largest models are visited too.
pub fn has_depth() -> bool {
    from_env("RUMORMILL_MODEL_DEPTH").is_some()
}

impl Scenario {
    /// Returns this scenario with the additional faults of the [`depth`].
    pub fn deepened(mut self) -> Self {
        let more = depth().saturating_sub(1);
        for bound in self.faults.each.iter_mut().filter(|bound| **bound > 0) {
            *bound += more;
        }

        // A scenario without faults stays without. Each other one may also lose messages.
        if self.faults.all > 0 && more > 0 {
            self.faults.all += more;
            let lost = &mut self.faults.each[Fault::Lose as usize];
            *lost = more.max(*lost);
        }
        self
    }

    /// The seed lists that peers remember, with numbers from 1.
    pub fn remembered_lists(&self) -> Vec<SeedList> {
        let mut lists = Vec::new();
        for (number, seeds) in (1..).zip(self.remembered) {
            lists.push(SeedList { number, ..network(seeds).list().clone() });
        }
        lists
    }

    /// Returns this scenario with a planted bug.
    pub fn with(self, flaw: Flaw) -> Self {
        Self { flaw, ..self }
    }
}

impl std::fmt::Display for Faults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kinds = [
            Fault::Lose,
            Fault::Cut,
            Fault::Twice,
            Fault::Overtaken,
            Fault::Blind,
            Fault::Tick,
            Fault::Crash,
            Fault::DiskLost,
        ];

        write!(f, "at most {} faults", self.all)?;
        for kind in kinds.into_iter().filter(|kind| self.each[*kind as usize] > 0) {
            write!(f, ", {kind:?} {}", self.each[kind as usize])?;
        }
        Ok(())
    }
}
