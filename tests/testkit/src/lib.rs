//! Skips, deadlines and process isolation for the tests of every crate.
//!
//! This crate depends on no other crate of Runyard, so any crate can use it as a dev-dependency.

mod cases;
mod descriptors;
mod process;
mod python;
mod reaper;
mod skip;
mod wait;

pub use cases::{case_count, case_step};
pub use descriptors::{close_listener, write_script};
pub use process::{delegate_to_own_process, test_name};
pub use python::{path_with_python, python3};
pub use reaper::start_reaper;
pub use skip::{AllowedSkip, skip, skip_allowed, skip_without, skip_without_login_shell};
pub use wait::{scaled_timeout, wait_for, wait_for_async, within};
