//! The tests of CI that need a whole coordinator.

mod delivery;
mod hooks;
mod schedules;
