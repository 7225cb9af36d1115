//! Describes what started a run, and what the run waits for.

use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Approval, GroupName, Run, RunHold};

/// Returns the event that started the run, or `None` for a run started by hand.
pub(crate) fn trigger_view(run: &Run) -> Option<v1::Trigger> {
    let data_trigger = run.policy.data_firing.as_ref().map(|firing| v1::Trigger {
        kind: firing.data.kind().to_owned(),
        data: firing.data.to_string(),
        data_version: firing.version,
        causes: firing.causing_pipelines.iter().map(ToString::to_string).collect(),
        ..Default::default()
    });
    let Some(trigger) = &run.policy.trigger else { return data_trigger };

    let pull_request = run.policy.pull_request().cloned().unwrap_or_default();
    let base_position = pull_request.base_position.clone().unwrap_or_default();
    Some(v1::Trigger {
        kind: trigger.event.kind().to_owned(),
        repository: trigger.repository.to_string(),
        file: trigger.file.clone(),
        r#ref: trigger.git_ref.clone(),
        pull_request: pull_request.number,
        base_branch: pull_request.base,
        base_commit: base_position.commit,
        commits_behind: base_position.commits_behind,
        merged: base_position.is_merged,
        merge_queue: pull_request.is_merge_queue,
        fork: pull_request.fork,
        awaits_approval: pull_request.approval == Approval::Pending && !run.state.is_final(),
        approver: match pull_request.approval {
            Approval::Given(user) => user,
            Approval::NotNeeded | Approval::Pending => String::new(),
        },
        changed_gates: pull_request.changed_gates.iter().map(ToString::to_string).collect(),
        changed_tests: (pull_request.changed_tests.iter())
            .map(|(gate, change)| format!("{gate}: {change}"))
            .collect(),
        // This depends on the state, so the server's view of a run sets it.
        awaits_gate_approval: false,
        warnings: trigger.warnings.clone(),
        withheld_secrets: trigger.withheld_secrets.iter().map(ToString::to_string).collect(),
        ..data_trigger.unwrap_or_default()
    })
}

/// Returns what keeps the run from starting, as words that follow "waiting for". Empty if nothing
/// does.
pub fn waiting_for(state: &State, run: &Run) -> String {
    match state.start_hold(run) {
        None => String::new(),
        Some(RunHold::Approval) => {
            format!("an operator to approve the fork's commit with `runyard approve {}`", run.name)
        }
        Some(RunHold::Behind { group: GroupName::Custom(group), run }) => {
            format!("{run}, an earlier run of concurrency group `{group}`")
        }
        Some(RunHold::Behind { group: GroupName::Release(_), run }) => {
            format!("{run}, because releases run in commit order")
        }
        Some(RunHold::Behind { group: GroupName::PullRequest { number, .. }, run }) => {
            format!("{run}, an earlier run of pull request #{number}")
        }
    }
}
