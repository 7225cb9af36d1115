//! Whether a release may go on, must wait for a person, or gives way to a newer one.
//!
//! `rulings` gives the answer. Each other module has one rule, and the records that it needs.

mod age;
mod approval_requests;
mod failed_tests;
mod hotfix;
mod pin_effects;
mod pins;
mod production;
mod required_approval;
mod rulings;
mod stage_model;
mod staging;
mod supersede;

pub(super) use pins::check_reason_length;
pub use production::{ServedRelease, ServedRole};
pub(super) use rulings::{AliasCause, AliasChange, Ruling, ServeCause, approver_role};
pub use stage_model::StageModel;
