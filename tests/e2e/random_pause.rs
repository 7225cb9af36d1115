//! Pauses that make a fault strike at a different moment in each run.

use std::ops::Range;
use std::time::Duration;

use runyard_harness::SeededRng;

/// Sleeps for a random time. That time is the test's input: the test must pass after any pause.
pub(crate) fn random_pause(dice: &mut SeededRng, millis: Range<u64>) {
    std::thread::sleep(Duration::from_millis(dice.between(millis.start, millis.end)));
}
