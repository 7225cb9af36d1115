//! Checks of the repository itself: crate layering, and the table of faults in the docs.

mod faults;
mod layers;
