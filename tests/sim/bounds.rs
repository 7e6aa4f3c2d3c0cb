//! Each random run draws the bounds of lists, batches and windows (`proto::base::bound`), so that a
//! small network crosses them. The tally shows which ones a run has reached.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::bound::{Bound, Drawn};

use super::tally::Tally;

/// The share of the runs that keep all usual bounds.
const USUAL_RUNS: f64 = 0.25;

/// Whether the run with this number keeps all usual bounds.
pub fn are_usual(number: u64) -> bool {
    rng_of(number).random_bool(USUAL_RUNS)
}

/// A generator of its own, so that the bounds take no random number from the run.
fn rng_of(number: u64) -> SmallRng {
    SmallRng::seed_from_u64(number ^ 0x626f_756e_6473)
}

/// Draws the bounds of a run. They hold for this thread until the result is dropped.
pub fn draw(number: u64) -> Drawn {
    draw_except(number, &[])
}

/// Draws the bounds as [`draw`] does, but those in `kept` keep their usual values.
pub fn draw_except(number: u64, kept: &[Bound]) -> Drawn {
    let mut rng = rng_of(number);
    let lowered_share = if rng.random_bool(USUAL_RUNS) { 0.0 } else { rng.random_range(0.1..0.9) };

    // Half of the lowered bounds get their least value, and the others up to 16 times that.
    Drawn::new(|bound| {
        let factor = if rng.random() { 1 } else { rng.random_range(2..=16) };
        let is_lowered = rng.random_bool(lowered_share) && !kept.contains(&bound);
        is_lowered.then_some(bound.least() * factor)
    })
}

/// Counts each bound that the present run has reached.
pub fn add_reached(tally: &mut Tally) {
    for bound in Bound::ALL {
        tally.add(bound.words(), bound.was_reached().into());
    }
}

/// The bounds that no run of a tally has reached.
pub fn unreached(tally: &Tally) -> Vec<Bound> {
    Bound::ALL.iter().copied().filter(|bound| tally.get(bound.words()) == 0).collect()
}
