//! Checks of the repository itself: crate layering, module cycles, and the table of faults in the docs.

mod faults;
mod interruption;
mod layers;
mod module_cycles;
mod untested_targets;

runyard_testkit::kill_descendants_on_exit!();
