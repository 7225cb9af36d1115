//! The states of attempts and of their workers.

use serde::{Deserialize, Serialize};

use super::named_enum::named_enum;

named_enum! {
    /// The lifecycle state of an attempt.
    pub enum AttemptState {
        Placed = "placed",
        Preparing = "preparing",
        Running = "running",
        /// One of its nodes is out of contact.
        Unknown = "unknown",
        Finished = "finished",
    }
}

named_enum! {
    /// An attempt's [`Outcome`](crate::Outcome) without its reason.
    pub enum AttemptOutcome {
        Succeeded = "succeeded",
        Failure = "failure",
        Error = "error",
        Cancelled = "cancelled",
    }
}

named_enum! {
    /// The party responsible for an unsuccessful attempt.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Cause {
        /// The user's code: a non-zero exit status, out of memory, a timeout or a missing output.
        Failure = "failure",
        /// The infrastructure or Runyard: a lost node, or a device, disk or shim failure.
        Error = "error",
        /// A user or a policy stopped the attempt.
        Cancelled = "cancelled",
    }
}

named_enum! {
    /// A worker's stored phase, refined by its agent's last report.
    pub enum WorkerStatus {
        Placed = "placed",
        Preparing = "preparing",
        Prepared = "prepared",
        Running = "running",
        Publishing = "publishing",
        Finished = "finished",
        /// None of its processes, mounts or device memory remain.
        Released = "released",
        /// It cannot be killed.
        Wedged = "wedged",
    }
}

named_enum! {
    /// How much of the log of a task's last attempt is stored.
    pub enum LogState {
        /// The task has no attempt.
        None = "none",
        Live = "live",
        /// The attempt has ended, and the rest of its log is not stored yet.
        Sealing = "sealing",
        Sealed = "sealed",
    }
}

named_enum! {
    /// What became of an attempt that made no progress.
    pub enum HangState {
        Ongoing = "ongoing",
        Resumed = "resumed",
        Ended = "ended",
    }
}
