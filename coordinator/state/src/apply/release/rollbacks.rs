//! Alarms, the return of a deployment or an alias to an earlier release, and the records that keep
//! the rolled-back release out.

mod alarm;
mod alias_rollback;
mod cancelled_canary;
mod failed_rollback;
mod hold;
mod live;
mod moved_back;
mod remaining;
mod rollback;
mod rollback_target;
mod rolled_back_model;
mod second_rollback;
mod skipped_revisions;

pub(super) use alarm::AlarmReport;
pub(super) use hold::{Candidate, rollback_cause};
pub use remaining::ReleaseSubject;
pub(super) use rollback::{GATEWAY_WATCH, RollbackDetails};
pub(super) use rollback_target::is_recreated_by_rollback;
pub(super) use rolled_back_model::last_served_before;
