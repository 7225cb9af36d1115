//! A run, found by the idempotency key of its submission.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::SequentialModel;

/// What a run is read to be. `Stopping` is a run that was cancelled and whose workers have yet to end: the
/// service says `running`, with the reason.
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

/// How a run ends that nobody cancels.
const OWN_ENDS: [RunState; 3] = [RunState::Succeeded, RunState::Failed, RunState::Error];

impl RunState {
    /// Whether a run gets from here to there without a client's doing.
    fn leads_to(self, to: Self) -> bool {
        match self {
            Self::Queued => to == Self::Queued || Self::Running.leads_to(to),
            Self::Running => to == Self::Running || OWN_ENDS.contains(&to),
            Self::Stopping => matches!(to, Self::Stopping | Self::Cancelled),
            Self::Succeeded | Self::Failed | Self::Error | Self::Cancelled => self == to,
        }
    }

    /// Whether it does, if clients may cancel it.
    fn can_become(self, to: Self) -> bool {
        let is_open = matches!(self, Self::Queued | Self::Running);
        self.leads_to(to) || (is_open && Self::Stopping.leads_to(to))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RunCall {
    /// The number stands for what was asked for.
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
    /// It is at its end already.
    Ended,
    Is(RunState),
    NotFound,
    /// The name of another run, or what no run answers.
    Odd,
}

/// What may be known of a run; it may have come farther by itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SubmittedRun {
    request: u32,
    at_least: RunState,
}

/// Shows a state to people.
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

/// The one run of an idempotency key, which does not exist at first.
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
