//! Checks the checkpoints that a pull request or an unreleased branch has made. Loading a checkpoint
//! can execute code, which then has the secrets and rights of the new run.

use runyard_pipeline::{SecretName, Stage};
use runyard_state::State;
use runyard_state::entity::{ResumePoint, Run, RunPolicy};
use runyard_types::RunName;

use crate::run_policy::may_get_secret;

/// Returns a warning if `stage` of the run `new` would load such a checkpoint.
///
/// # Errors
/// Returns the reason for a refusal if the stage has a secret that was withheld from that code.
pub(super) fn check(
    state: &State,
    earlier: &Run,
    new: &Run,
    stage: &Stage,
    points: &[ResumePoint],
) -> Result<Option<String>, String> {
    // `earlier` may pass on the checkpoints of another run.
    let savers =
        points.iter().filter_map(|point| state.run(&earlier.project, point.attempt.task.run()?));

    let mut warning = None;
    for run in savers.map(|run| &**run).chain([earlier]) {
        warning =
            check_origin(state, (&run.name, &run.policy), "checkpoint", new, stage)?.or(warning);
    }
    Ok(warning)
}

/// Like [`check`], for one run, from which `stage` loads `files`: a checkpoint or an output.
pub(crate) fn check_origin(
    state: &State,
    (run, policy): (&RunName, &RunPolicy),
    files: &str,
    new: &Run,
    stage: &Stage,
) -> Result<Option<String>, String> {
    let is_release = policy.has_release_code();
    let Some(trigger) = policy.trigger.as_ref().filter(|_| !is_release) else { return Ok(None) };
    let origin = format!("{run} ran unreleased code of {}", trigger.git_ref.escape_debug());

    let is_withheld = |secret: &&SecretName| {
        trigger.withheld_secrets.contains(*secret)
            || !may_get_secret(state, &new.project, policy, secret)
    };
    if let Some(secret) = stage.own_definitions().flat_map(|it| &it.secrets).find(is_withheld) {
        return Err(format!(
            "{origin} without secret {secret}, which its {files} could read in stage {}; remove \
             the secret from that stage",
            stage.name
        ));
    }

    let remedy = match new.policy.no_promote {
        None => "; pass `--no-promote` unless you trust that code with releases",
        Some(_) => "",
    };
    Ok(Some(format!(
        "{origin}, and loading its {files} can execute code in stage {}{remedy}",
        stage.name
    )))
}
