//! The states of runs and of their parts.

use serde::{Deserialize, Serialize};

use super::named_enum::named_enum;

named_enum! {
    /// The lifecycle state of a run.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum RunState {
        Queued = "queued",
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        Error = "error",
        Cancelled = "cancelled",
    }
}

impl RunState {
    /// Returns whether the run has finished. Only a retry can change it afterwards.
    pub fn is_final(self) -> bool {
        match self {
            Self::Succeeded | Self::Failed | Self::Error | Self::Cancelled => true,
            Self::Queued | Self::Running => false,
        }
    }
}

named_enum! {
    /// Why a run released nothing, although nothing crashed.
    pub enum RunOutcome {
        Rejected = "rejected",
        Superseded = "superseded",
    }
}

named_enum! {
    /// What the reason of a task, a stage or a gate is about, where a client may act on that.
    pub enum ReasonKind {
        /// A gate waits for a person.
        AwaitsApprover = "awaits_approver",
        /// Of a gate's own view: it waits only because its verdict is inconclusive.
        Inconclusive = "inconclusive",
        /// A process has ended with an error, which its log may explain.
        ExitStatus = "exit_status",
    }
}

named_enum! {
    /// The state of a task, a stage or a replica, refined by that of its attempt.
    pub enum TaskStatus {
        /// Its dependencies have not finished, or its inputs are not resolved yet.
        Waiting = "waiting",
        Queued = "queued",
        Starting = "starting",
        Running = "running",
        /// One of its nodes is out of contact.
        Unknown = "unknown",
        Succeeded = "succeeded",
        Failed = "failed",
        Error = "error",
        Cancelled = "cancelled",
        Skipped = "skipped",
    }
}

impl TaskStatus {
    /// Returns whether the task waits for its dependencies or for resources.
    pub fn is_pending(self) -> bool {
        match self {
            Self::Waiting | Self::Queued => true,
            Self::Starting
            | Self::Running
            | Self::Unknown
            | Self::Succeeded
            | Self::Failed
            | Self::Error
            | Self::Cancelled
            | Self::Skipped => false,
        }
    }

    /// Returns whether the task has left the queue and has not finished.
    pub fn is_active(self) -> bool {
        match self {
            Self::Starting | Self::Running | Self::Unknown => true,
            Self::Waiting
            | Self::Queued
            | Self::Succeeded
            | Self::Failed
            | Self::Error
            | Self::Cancelled
            | Self::Skipped => false,
        }
    }

    /// Returns whether the task has finished or was skipped.
    pub fn is_final(self) -> bool {
        match self {
            Self::Succeeded | Self::Failed | Self::Error | Self::Cancelled | Self::Skipped => true,
            Self::Waiting | Self::Queued | Self::Starting | Self::Running | Self::Unknown => false,
        }
    }

    /// Returns whether the task has failed, through its own fault or the infrastructure's.
    pub fn is_failure(self) -> bool {
        match self {
            Self::Failed | Self::Error => true,
            Self::Waiting
            | Self::Queued
            | Self::Starting
            | Self::Running
            | Self::Unknown
            | Self::Succeeded
            | Self::Cancelled
            | Self::Skipped => false,
        }
    }
}

named_enum! {
    /// A task's status in the queue.
    pub enum QueueStatus {
        Starting = "starting",
        /// Nodes are kept free for it.
        Reserved = "reserved",
        Waiting = "waiting",
        /// It may not be placed yet, for example during a retry's backoff.
        Deferred = "deferred",
    }
}

named_enum! {
    /// The state of a stage's `approval:`.
    pub enum ApprovalState {
        /// The stage was not reached, or was skipped or cancelled.
        Undecided = "undecided",
        Waiting = "waiting",
        Approved = "approved",
        Rejected = "rejected",
    }
}

named_enum! {
    /// How far a trial has got, and what its end says about its point.
    pub enum TrialStatus {
        Pending = "pending",
        Running = "running",
        /// The trial succeeded with a finite score. Only such a trial can win.
        Complete = "complete",
        /// The stopping rule stopped the trial.
        Stopped = "stopped",
        /// The trial crashed, or ended without a finite score. This counts against its point.
        Failed = "failed",
        /// The trial was cancelled, ran out of retries for errors that were not its fault, or resumed
        /// from a checkpoint without metrics after its last report.
        Abandoned = "abandoned",
    }
}

impl TrialStatus {
    /// Returns whether the trial has not ended.
    pub fn is_open(self) -> bool {
        match self {
            Self::Pending | Self::Running => true,
            Self::Complete | Self::Stopped | Self::Failed | Self::Abandoned => false,
        }
    }
}

named_enum! {
    /// Whether the firing of a trigger has started its run.
    pub enum FiringState {
        Pending = "pending",
        Started = "started",
        Refused = "refused",
    }
}
