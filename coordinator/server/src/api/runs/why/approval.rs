//! Explains a task whose stage waits for an approval, or for another rollout.

use runyard_history::stage_approval::{
    approve_command, describe_awaited_approval, describe_candidate,
};
use runyard_pipeline::StageKind;
use runyard_state::State;
use runyard_state::entity::{ObjectionKind, ReleasePin, Run, Task, TaskState};

use crate::api::runs::hotfix;

/// Returns the explanation and the command that ends the wait, if the task waits for an approval.
pub(super) fn explain_awaited_approval(state: &State, task: &Task) -> Option<(String, String)> {
    if task.state != TaskState::Waiting {
        return None;
    }
    let stage = task.stage.as_ref()?;
    let run = state.run(&task.key.project, task.key.run()?)?;

    let mut lines = vec![format!("it is {}", describe_awaited_approval(run, stage)?)];
    lines.extend(describe_candidate(state, run, stage));
    Some((lines.join("\n"), approve_command(run, stage)))
}

/// Returns the explanation and the next command, if a deploy task waits for an earlier rollout.
pub(super) fn explain_awaited_rollout(state: &State, task: &Task) -> Option<(String, String)> {
    let StageKind::Deploy(deploy) = state.stage_kind_of(&task.key)? else { return None };
    let name = &deploy.name;
    let deployment = state.deployment(&task.key.project, name)?;
    let run = deployment.rolling_revision()?.task.as_ref().and_then(|task| task.run());
    let status = deployment.describe_rollout(state.wording())?;

    let remedy = run.map(|run| format!("; `runyard cancel {run}` ends it now")).unwrap_or_default();
    let sentence = format!("it is waiting for the rollout of {name} to end: {status}{remedy}");
    Some((sentence, format!("runyard deploy get {name}")))
}

/// Returns the other ways forward for a task that waits for a pin or has unjudged files, one on each line.
pub(super) fn describe_other_choices(state: &State, task: &Task) -> Option<String> {
    let run = state.run(&task.key.project, task.key.run()?)?;
    let stage = run.stage_of(&task.key)?;
    let objections = state.awaited_objections(run, stage);
    let pin = state
        .pins_in(&run.project)
        .find(|pin| objections.iter().any(|it| it.pin() == Some(pin.id)));

    let mut lines = Vec::new();
    if let Some(pin) = pin {
        if let Some(newer) = state.describe_newer_deployment(run) {
            return Some(format!("\nit {newer}"));
        }
        let effect = state.describe_unpinned_run(run, &pin.target)?;
        // Its causes are in the explanation already.
        let effect = effect.split(':').next()?;
        lines.push(format!("after `{}`, {effect}", pin.target.unpin_command()));
        lines.extend(describe_hotfix(state, run, pin));
    }
    if objections.iter().any(|it| it.kind == ObjectionKind::UnjudgedFiles) {
        lines.extend(hotfix::advice(state, run, stage));
    }
    Some(lines.iter().map(|line| format!("\n{line}")).collect())
}

/// Returns the advice on a hotfix, unless `run` is one.
fn describe_hotfix(state: &State, run: &Run, pin: &ReleasePin) -> Vec<String> {
    if run.policy.is_partial || run.policy.reuses.is_some() || run.pipeline.stages.len() == 1 {
        return Vec::new();
    }

    let deploys = run.deploy_stages().filter(|(stage, _)| {
        state.pins_on_stage(run, stage).contains(&pin)
            && state.keeps_served_models(&run.project, stage)
    });
    let mut lines =
        deploys.last().map(|(stage, _)| hotfix::advice(state, run, stage)).unwrap_or_default();
    if let Some(first) = lines.first_mut() {
        first.push_str(" and cancels this one");
    }
    lines
}
