//! The request of CONFIG, which follows from its content alone (docs/design/seed-list.md).
//!
//! An edit of CONFIG is a request. It stays open, also across restarts, until a list with its seeds
//! has been in force. From then on CONFIG is merely behind if the list changes again.

use crate::proto::base::address::Addr;
use crate::proto::membership::seed_list::SeedList;

/// How the seeds in CONFIG relate to the list in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Course {
    InForce,
    /// CONFIG has an earlier list, and requests nothing.
    Behind,
    /// CONFIG requests one seed more, one less, or one for another.
    Near,
    /// CONFIG requests more changes.
    Far,
    /// CONFIG has no seed of the list in force, so it names another network.
    Foreign,
}

impl Course {
    pub(crate) fn is_request(self) -> bool {
        !matches!(self, Self::InForce | Self::Behind)
    }

    /// Whether CONFIG requests a list that the seeds can reach, if a quorum of them has it.
    pub(crate) fn is_reachable(self) -> bool {
        matches!(self, Self::Near | Self::Far)
    }
}

/// The CONFIG that was read before the present one.
pub(super) struct LastConfig<'a> {
    pub seeds: &'a [Addr],
    /// The number of the list that was in force when these seeds were first read.
    pub read_at: u64,
}

pub(super) struct Decision {
    pub course: Course,
    /// As [`LastConfig::read_at`], for the present CONFIG.
    pub read_at: u64,
}

/// Decides whether the `present` seeds in CONFIG request a change of the seed list. They request
/// none if they are the list in force (`InForce`) or an outdated one (`Behind`). A request keeps
/// some seed and adds, removes or replaces just one (`Near`), changes more (`Far`), or keeps no
/// seed (`Foreign`).
///
/// The result also has `read_at`: the number of the list that was in force when CONFIG got these
/// seeds.
///
/// `lists` are the seed lists of this process, oldest first. `last` is the CONFIG that was read
/// before. `seed` is this process, if it wants to be a seed.
pub(super) fn decide<'a>(
    lists: impl DoubleEndedIterator<Item = &'a SeedList>,
    last: Option<LastConfig<'_>>,
    present: &[Addr],
    seed: Option<Addr>,
) -> Decision {
    let read_at = match last {
        // A first CONFIG may be of any age, so it counts as older than all lists.
        None => 0,
        Some(last) if last.seeds == present => last.read_at,
        // CONFIG was just edited. `min` below turns this into the number of the list in force. If
        // there is no list yet, a later call does that.
        Some(_) => u64::MAX,
    };
    let mut lists = lists.rev().peekable();
    let Some(&in_force) = lists.peek() else {
        return Decision { course: Course::InForce, read_at };
    };
    let read_at = read_at.min(in_force.number);

    // The request is fulfilled if a list with these seeds has been in force since the edit. If the
    // list has changed again since, CONFIG is outdated.
    let was_reached =
        lists.take_while(|list| list.number >= read_at).any(|list| list.seeds == present);

    // One exception: a removed seed may return with its outdated CONFIG, if that removes no seed.
    // Otherwise a replaced seed would remove its successor.
    let removed = in_force.difference(present).removed.len();
    let adds_itself = seed.is_some_and(|me| !in_force.contains(&me) && present.contains(&me));
    let only_adds_itself = removed == 0 && adds_itself;

    let course = if in_force.seeds == present {
        Course::InForce
    } else if was_reached && !only_adds_itself {
        Course::Behind
    } else if in_force.is_near(present) {
        Course::Near
    } else if removed < in_force.seeds.len() {
        Course::Far
    } else {
        Course::Foreign
    };
    Decision { course, read_at }
}

#[cfg(test)]
mod tests {
    use super::Course::{Behind, Far, Foreign, InForce, Near};
    use super::*;

    /// One seed for each digit.
    fn seeds(digits: &str) -> Vec<Addr> {
        digits.bytes().map(|digit| ([127, 0, 0, 1], u16::from(digit)).into()).collect()
    }

    #[test]
    fn config_is_a_request_from_its_edit_until_its_list_was_in_force() {
        // The lists so far, the last CONFIG, the present one, this seed, and the decision.
        for (what, lists, last, present, me, expected) in [
            ("the list in force", "12 123", None, "123", "1", (InForce, 0)),
            ("a first CONFIG of the past", "12 123", None, "12", "1", (Behind, 0)),
            ("a first CONFIG that is new", "12 123", None, "1234", "1", (Near, 0)),
            ("touched", "12 123", Some(("12", 1)), "12", "1", (Behind, 1)),
            ("edited back", "12 123", Some(("123", 1)), "12", "1", (Near, 2)),
            ("restarted with a request", "12 123", Some(("12", 2)), "12", "1", (Near, 2)),
            ("half of a replacement", "123 1234", Some(("124", 1)), "124", "1", (Near, 1)),
            ("reached, then passed", "123 12 124", Some(("12", 1)), "12", "1", (Behind, 1)),
            ("restored to before the edit", "123", Some(("12", 5)), "12", "1", (Near, 1)),
            ("one to three", "1", Some(("1", 0)), "123", "1", (Far, 1)),
            ("three to five", "123", Some(("123", 0)), "12345", "1", (Far, 1)),
            ("its last step", "123 1234", Some(("12345", 1)), "12345", "1", (Near, 1)),
            ("three to one", "1 12 123", Some(("123", 1)), "1", "1", (Far, 3)),
            ("only other seeds", "123", Some(("123", 0)), "456", "1", (Foreign, 1)),
            ("a former seed returns", "123 12", Some(("123", 0)), "123", "3", (Near, 0)),
            ("a replaced one does not", "123 1234 124", Some(("123", 0)), "123", "3", (Behind, 0)),
            ("unless that is an edit", "123 1234 124", Some(("124", 1)), "123", "3", (Near, 3)),
            ("a peer adds nobody", "123 12", Some(("123", 0)), "123", "", (Behind, 0)),
            ("edited before a list came", "", Some(("1", 0)), "12", "1", (InForce, u64::MAX)),
        ] {
            let list = |(number, digits)| SeedList { number, ..SeedList::first(seeds(digits)) };
            let lists: Vec<SeedList> = (1..).zip(lists.split_whitespace()).map(list).collect();
            let last = last.map(|(digits, read_at)| (seeds(digits), read_at));
            let last =
                last.as_ref().map(|(seeds, read_at)| LastConfig { seeds, read_at: *read_at });
            let decided = decide(lists.iter(), last, &seeds(present), seeds(me).pop());
            assert_eq!((decided.course, decided.read_at), expected, "{what}");
        }
    }
}
