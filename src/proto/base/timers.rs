//! The timers of a machine. Each has a name, and is set at most once. They fire in deadline order,
//! with ties broken by name.

use std::collections::{BTreeMap, BTreeSet};

use super::time::Time;

/// A set of named timers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Timers<T> {
    /// The timers in the order in which they fire.
    order: BTreeSet<(Time, T)>,
    /// The deadline of each timer, by which its entry in `order` is found.
    at: BTreeMap<T, Time>,
}

impl<T: Ord + Clone> Default for Timers<T> {
    fn default() -> Self {
        Self { order: BTreeSet::new(), at: BTreeMap::new() }
    }
}

impl<T: Ord + Clone> Timers<T> {
    /// Sets a timer, replacing its previous deadline.
    pub(crate) fn set(&mut self, timer: T, at: Time) {
        if let Some(old) = self.at.insert(timer.clone(), at) {
            self.order.remove(&(old, timer.clone()));
        }
        self.order.insert((at, timer));
    }

    pub(crate) fn is_set(&self, timer: &T) -> bool {
        self.at.contains_key(timer)
    }

    /// Sets a timer unless it is set already.
    pub(crate) fn set_if_unset(&mut self, timer: T, at: Time) {
        if !self.is_set(&timer) {
            self.set(timer, at);
        }
    }

    /// Sets a timer, unless it is set already to this time or an earlier one.
    pub(crate) fn set_earlier(&mut self, timer: T, at: Time) {
        if self.at.get(&timer).is_none_or(|old| at < *old) {
            self.set(timer, at);
        }
    }

    /// Makes a timer due now, if its deadline is at or before `by`.
    pub(crate) fn hurry(&mut self, timer: &T, now: Time, by: Time) {
        if self.at.get(timer).is_some_and(|at| *at <= by) {
            self.set(timer.clone(), now);
        }
    }

    pub(crate) fn cancel(&mut self, timer: &T) {
        if let Some(at) = self.at.remove(timer) {
            self.order.remove(&(at, timer.clone()));
        }
    }

    /// Removes and returns the first timer that is due, with the time that it was set to.
    pub(crate) fn due(&mut self, now: Time) -> Option<(Time, T)> {
        let (at, _) = self.order.first()?;
        if *at > now {
            return None;
        }

        let (at, timer) = self.order.pop_first()?;
        self.at.remove(&timer);
        Some((at, timer))
    }

    /// Time at which the next timer is due.
    pub(crate) fn next(&self) -> Option<Time> {
        self.order.first().map(|(at, _)| *at)
    }
}

/// A single timer, for a part that needs no more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Alarm(Option<Time>);

impl Alarm {
    /// Sets the timer, replacing its previous deadline.
    pub(crate) fn set(&mut self, at: Time) {
        self.0 = Some(at);
    }

    pub(crate) fn set_if_unset(&mut self, at: Time) {
        self.0.get_or_insert(at);
    }

    /// Sets the timer, unless it is set already to this time or an earlier one.
    pub(crate) fn set_earlier(&mut self, at: Time) {
        self.0 = Some(self.0.map_or(at, |old| old.min(at)));
    }

    /// Makes the timer due now, if its deadline is at or before `by`.
    pub(crate) fn hurry(&mut self, now: Time, by: Time) {
        if self.0.is_some_and(|at| at <= by) {
            self.set(now);
        }
    }

    pub(crate) fn cancel(&mut self) {
        self.0 = None;
    }

    /// Time at which the timer is due.
    pub(crate) fn next(self) -> Option<Time> {
        self.0
    }
}

/// The earliest of these deadlines.
pub(crate) fn earliest<const N: usize>(times: [Option<Time>; N]) -> Option<Time> {
    times.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_hurried_only_if_it_is_due_soon() {
        let mut timers = Timers::default();
        timers.set("soon", Time::from_millis(12));
        timers.set("late", Time::from_millis(13));
        for timer in ["soon", "late", "unset"] {
            timers.hurry(&timer, Time::from_millis(10), Time::from_millis(12));
        }
        assert_eq!(timers.due(Time::from_millis(12)), Some((Time::from_millis(10), "soon")));
        assert_eq!(timers.due(Time::from_millis(12)), None);
        assert_eq!(timers.next(), Some(Time::from_millis(13)));
    }

    #[test]
    fn timers_fire_in_order_and_once() {
        let mut timers = Timers::default();
        timers.set("b", Time::from_millis(2));
        timers.set("a", Time::from_millis(9));
        timers.set("a", Time::from_millis(1));
        timers.set_if_unset("a", Time::from_millis(5));
        timers.set("c", Time::from_millis(3));
        timers.cancel(&"c");
        assert_eq!(timers.next(), Some(Time::from_millis(1)));
        let mut fired = Vec::new();
        while let Some((_, timer)) = timers.due(Time::from_millis(100)) {
            fired.push(timer);
        }
        assert_eq!(fired, ["a", "b"]);
        assert_eq!(timers.next(), None);
    }
}
