//! Distinguishes a run that was rejected or superseded from one that crashed or was cancelled.

use runyard_pipeline_model::StageKind;
use runyard_state::entity::{Run, RunState, Task, TaskState};
use runyard_types::FrozenText;
use runyard_types::StageName;
use runyard_types::states::RunOutcome;

/// Returns `rejected` or `superseded` if that alone is why the run did not succeed or did not
/// release, and otherwise an empty string. `first_task` returns the first task of a stage.
pub(crate) fn run_outcome<'a>(
    run: &Run,
    first_task: impl Fn(&StageName) -> Option<&'a Task>,
) -> &'static str {
    // `was_superseded` outlasts a retry, after which a user may cancel the run.
    let is_superseded = run.policy.was_superseded
        && run.cancelled.as_ref().is_some_and(|reason| FrozenText::RunSuperseded.is_in(reason));

    let mut release_tasks = (run.pipeline.stages.iter())
        .filter(|stage| matches!(stage.kind, StageKind::Gate(_) | StageKind::Deploy(_)))
        .filter_map(|stage| first_task(&stage.name));

    match run.state {
        RunState::Succeeded if release_tasks.any(is_overtaken) => RunOutcome::Superseded.as_str(),
        RunState::Cancelled if is_superseded => RunOutcome::Superseded.as_str(),
        RunState::Failed if run.is_rejected(&first_task) => RunOutcome::Rejected.as_str(),
        RunState::Queued
        | RunState::Running
        | RunState::Succeeded
        | RunState::Failed
        | RunState::Error
        | RunState::Cancelled => "",
    }
}

/// Returns whether a newer release made this deploy task skip, or kept this gate from promoting.
pub fn is_overtaken(task: &Task) -> bool {
    task.state == TaskState::Skipped && FrozenText::DeploySuperseded.is_in(&task.reason)
        || task
            .gate
            .as_ref()
            .is_some_and(|gate| gate.not_promoted.is_some() && !gate.stays_on_staging)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{GateDecision, GateOutcome, GateVerdict};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::Digest;

    use super::*;
    use crate::run_summary::archived_run_summary;

    /// Returns a run in which the stages `failed` have failed, and the task of its gate `g`.
    fn failed_run(failed: &[&str], decision: Option<GateDecision>) -> (Run, Arc<Task>) {
        let mut env = StateFixture::new();
        env.submit(
            "version: 3\nname: t\nstages:\n  e: { run: 'true', results: r.csv }\n  \
             g: { gate: { results: e, checks: { a: { metric: correct, min: 0.5 } } } }\n",
        );

        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        run.state = RunState::Failed;
        for (name, stage) in &mut run.stages {
            stage.failed = failed.contains(&name.as_str()).into();
        }

        let mut gate = Task::clone(env.state.tasks.get(&task("t-1/g")).expect("a gate"));
        gate.gate = decision.map(|decision| {
            Box::new(GateOutcome {
                verdict: GateVerdict::Fail,
                decision,
                record: Digest::of(b"record"),
                summary: String::new(),
                approver: None,
                reason: String::new(),
                champion: None,
                objections: Vec::new(),
                not_promoted: None,
                stays_on_staging: false,
                evaluation: None,
                champion_evaluation: None,
                overridden: None,
                basis: None,
                served: None,
                precedent: None,
            })
        });
        (run, Arc::new(gate))
    }

    #[test]
    fn archived_run_is_rejected_only_if_nothing_else_failed() {
        for (failed, decision, expected) in [
            (&["g"][..], Some(GateDecision::Rejected), "rejected"),
            (&["g"], Some(GateDecision::Refused), "rejected"),
            (&["g"], None, ""),
            (&["e", "g"], Some(GateDecision::Rejected), ""),
        ] {
            let (run, gate) = failed_run(failed, decision);
            let summary = archived_run_summary(&run, &[gate]);
            assert_eq!((&*summary.state, &*summary.outcome), ("failed", expected), "{failed:?}");
            let record = summary.gate.map(|gate| gate.record);
            assert_eq!(record, decision.map(|_| Digest::of(b"record").to_string()));
        }
    }

    #[test]
    fn superseded_run_that_is_retried_and_cancelled_is_not_superseded() {
        let (mut run, _) = failed_run(&[], None);
        (run.state, run.policy.was_superseded) = (RunState::Cancelled, true);

        for (reason, expected) in [("superseded by t-2", "superseded"), ("cancelled by ada", "")] {
            run.cancelled = Some(reason.to_owned());
            assert_eq!(run_outcome(&run, |_| None), expected);
        }
    }
}
