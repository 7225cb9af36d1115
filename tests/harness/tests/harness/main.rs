//! Checks of the repository itself: crate layering, module cycles, and the table of faults in the docs.

mod faults;
mod layers;
mod module_cycles;
