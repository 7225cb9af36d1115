//! Shrinks a failing history so that it is easier to debug.

use crate::fault_kind::FaultKind;
use crate::summary::{InvariantViolation, SimOptions};
use crate::world::run;

/// Shrinks a failure for as long as some invariant is still violated: drops the steps after it,
/// disables whole fault kinds, and repeatedly halves the steps.
pub fn shorten(broken: InvariantViolation) -> InvariantViolation {
    let mut shortest = broken;
    let steps = shortest.step;
    replace(&mut shortest, |options| SimOptions { steps, ..options });
    for kind in FaultKind::all() {
        replace(&mut shortest, |options| SimOptions {
            without: options.without.and(kind),
            ..options
        });
    }
    while replace(&mut shortest, |options| SimOptions { steps: options.steps / 2, ..options }) {}
    shortest
}

fn replace(shortest: &mut InvariantViolation, change: impl Fn(SimOptions) -> SimOptions) -> bool {
    let options = change(shortest.options);
    let is_other =
        options.steps < shortest.options.steps || options.without != shortest.options.without;
    let Some(broken) = is_other.then(|| run(options).err()).flatten() else { return false };
    *shortest = broken;
    true
}
