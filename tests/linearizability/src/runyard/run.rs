//! Sequential specification of a run, identified by the idempotency key of its submission.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::SequentialModel;

/// The observed state of a run. `Stopping` is a cancelled run whose workers have not exited yet;
/// the service reports it as `running`, with the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Queued,
    Running,
    Stopping,
    Succeeded,
    Failed,
    Error,
    Cancelled,
}

/// Terminal states of a run that is not cancelled.
const OWN_ENDS: [RunState; 3] = [RunState::Succeeded, RunState::Failed, RunState::Error];

impl RunState {
    /// Returns whether a run can reach `to` without any client action.
    fn leads_to(self, to: Self) -> bool {
        match self {
            Self::Queued => to == Self::Queued || Self::Running.leads_to(to),
            Self::Running => to == Self::Running || OWN_ENDS.contains(&to),
            Self::Stopping => matches!(to, Self::Stopping | Self::Cancelled),
            Self::Succeeded | Self::Failed | Self::Error | Self::Cancelled => self == to,
        }
    }

    /// Returns whether a run can reach `to` if clients may cancel it.
    fn can_become(self, to: Self) -> bool {
        let is_open = matches!(self, Self::Queued | Self::Running);
        self.leads_to(to) || (is_open && Self::Stopping.leads_to(to))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RunCall {
    /// Submits the run. `request` identifies the submitted content.
    Submit {
        request: u32,
    },
    Cancel,
    Read,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RunResponse {
    Submitted,
    /// The key was used for another request.
    Conflict,
    Cancelled,
    /// The run has already finished.
    Ended,
    Is(RunState),
    NotFound,
    /// A response that names another run or is never valid for a run.
    Odd,
}

/// The known state of a run, which may have progressed further by itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SubmittedRun {
    request: u32,
    at_least: RunState,
}

/// Formats a state for reports.
pub(super) fn show(state: Option<SubmittedRun>) -> String {
    match state {
        None => "no such run".into(),
        Some(run) => run.at_least.to_string(),
    }
}

impl fmt::Display for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Error => "error",
            Self::Cancelled => "cancelled",
        })
    }
}

/// Sequential model of the single run of an idempotency key, which initially does not exist.
#[derive(Debug, Clone, Copy)]
pub struct RunModel;

impl SequentialModel for RunModel {
    type Call = RunCall;
    type Answer = RunResponse;
    type State = Option<SubmittedRun>;

    fn start(&self) -> Option<SubmittedRun> {
        None
    }

    fn step(
        &self,
        state: &Option<SubmittedRun>,
        call: &RunCall,
        answer: Option<&RunResponse>,
        next: &mut Vec<Option<SubmittedRun>>,
    ) {
        let Some(run) = state else {
            next.extend(match (call, answer) {
                (RunCall::Submit { request }, None | Some(RunResponse::Submitted)) => {
                    Some(Some(SubmittedRun { request: *request, at_least: RunState::Queued }))
                }
                (RunCall::Cancel | RunCall::Read, None | Some(RunResponse::NotFound)) => Some(None),
                _ => None,
            });
            return;
        };
        let mut now = |at_least| next.push(Some(SubmittedRun { at_least, ..run.clone() }));
        let from = run.at_least;
        match (call, answer) {
            (RunCall::Submit { .. } | RunCall::Read, None) => now(from),
            (RunCall::Submit { request }, Some(RunResponse::Submitted))
                if *request == run.request =>
            {
                now(from);
            }
            (RunCall::Submit { request }, Some(RunResponse::Conflict))
                if *request != run.request =>
            {
                now(from);
            }
            (RunCall::Cancel, None | Some(RunResponse::Cancelled))
                if from.can_become(RunState::Stopping) =>
            {
                now(RunState::Stopping);
            }
            (RunCall::Cancel, Some(RunResponse::Ended)) => {
                let ends = OWN_ENDS.into_iter().chain([RunState::Cancelled]);
                ends.filter(|end| from.leads_to(*end)).for_each(now);
            }
            (RunCall::Read, Some(RunResponse::Is(state))) if from.leads_to(*state) => now(*state),
            _ => {}
        }
    }

    fn only_looks(&self, call: &RunCall, answer: &RunResponse) -> bool {
        match answer {
            RunResponse::Submitted | RunResponse::Cancelled | RunResponse::Odd => false,
            RunResponse::Conflict | RunResponse::NotFound | RunResponse::Ended => true,
            RunResponse::Is(_) => matches!(call, RunCall::Read),
        }
    }

    fn is_too_late(&self, state: &Option<SubmittedRun>, _: &RunCall, answer: &RunResponse) -> bool {
        match (state, answer) {
            (_, RunResponse::Odd) | (Some(_), RunResponse::NotFound) => true,
            (Some(run), RunResponse::Is(state)) => !run.at_least.can_become(*state),
            (Some(run), RunResponse::Cancelled) => !run.at_least.can_become(RunState::Stopping),
            _ => false,
        }
    }
}
