//! Checks of the repository itself: crate layering, module cycles, and references to and from the docs.

mod faults;
mod interruption;
mod layers;
mod module_cycles;
mod untested_targets;

runyard_testkit::kill_descendants_on_exit!();
