//! Checks the checkpoints that a pull request or an unreleased branch has made. Loading a checkpoint
//! can execute code, which then has the secrets and rights of the new run.

use runyard_pipeline::{SecretName, Stage};
use runyard_state::State;
use runyard_state::entity::{ResumePoint, Run};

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
        let is_release = run.policy.has_release_code();
        let Some(trigger) = run.policy.trigger.as_ref().filter(|_| !is_release) else { continue };
        let origin =
            format!("{} ran unreleased code of {}", run.name, trigger.git_ref.escape_debug());

        let is_withheld = |secret: &&SecretName| {
            trigger.withheld_secrets.contains(*secret)
                || !may_get_secret(state, &run.project, &run.policy, secret)
        };
        if let Some(secret) = stage.secrets.iter().find(is_withheld) {
            return Err(format!(
                "{origin} without secret {secret}, which its checkpoint could read in stage {}; \
                 remove the secret from that stage",
                stage.name
            ));
        }

        let remedy = match new.policy.no_promote {
            None => "; pass `--no-promote` unless you trust that code with releases",
            Some(_) => "",
        };
        warning = Some(format!(
            "{origin}, and loading its checkpoint can execute code in stage {}{remedy}",
            stage.name
        ));
    }
    Ok(warning)
}
