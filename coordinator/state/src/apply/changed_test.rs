//! Holds a pull request's status when one of its gates finds that it changes the test.

use runyard_types::TaskKey;

use crate::entity::{CheckOutcome, Run, TriggerEvent};
use crate::state::State;

impl State {
    /// Records how the pull request of `run` changes the test of `gate`, or that it does not. An
    /// earlier approval is withdrawn, because the operator has not seen this change.
    pub(crate) fn record_changed_test(
        &mut self,
        run: &Run,
        gate: &TaskKey,
        change: Option<String>,
    ) {
        let (Some(stage), Some(trigger), Some(pull)) =
            (run.stage_of(gate), &run.policy.trigger, run.policy.pull_request())
        else {
            return;
        };
        if pull.changed_tests.get(&stage.name) == change.as_ref() {
            return;
        }

        let repository = (run.project.clone(), trigger.repository.clone());
        if change.is_some()
            && let Ok(repository) = self.repository_mut(&repository)
            && let Some(pull) = repository.pull_requests.get_mut(&pull.number)
            && let Some(check) = pull.checks.get_mut(&trigger.file)
            && let CheckOutcome::Run { run: followed, gate_approver } = &mut check.outcome
            && *followed == run.name
        {
            *gate_approver = None;
        }

        let Ok(stored) = self.run_mut(&run.project, &run.name) else { return };
        if let Some(TriggerEvent::PullRequest(pull)) =
            stored.policy.trigger.as_mut().map(|trigger| &mut trigger.event)
        {
            match change {
                Some(change) => pull.changed_tests.insert(stage.name.clone(), change),
                None => pull.changed_tests.remove(&stage.name),
            };
        }
    }
}
