//! Skips and process isolation for the tests of every crate.
//!
//! This crate has no dependencies, so any crate can use it as a dev-dependency.

mod process;
mod skip;

pub use process::{delegate_to_own_process, test_name};
pub use skip::{AllowedSkip, skip, skip_allowed, skip_without};
