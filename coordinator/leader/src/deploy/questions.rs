//! Finds what a deploy stage would lose or skip, and so must ask a person about first.

use runyard_pipeline::{Deploy, Stage};
use runyard_state::State;
use runyard_state::entity::{Objection, ObjectionKind};
use runyard_types::{Digest, ProjectName, encode};

use super::recreate::needs_both_revisions;
use super::warnings::{Shortage, rollout_shortage};

/// Returns the stage's questions. `apply` asks those that its run has not answered.
pub(super) fn deploy_questions(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Vec<Objection> {
    let mut questions = Vec::new();
    if state.asks_before_expiry(project, deploy)
        && let Some(message) = state.describe_newly_expired(project, deploy, state.clock.wall)
    {
        questions.push(Objection { kind: ObjectionKind::ShorterKeep, message });
    }
    questions.extend(skipped_steps(state, project, stage, deploy));
    questions
}

/// Asks if the serving revision must stop before the new one starts, which leaves no steps to take.
fn skipped_steps(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Option<Objection> {
    let Deploy { name, canary, options, replicas, .. } = deploy;
    let has_steps = canary.is_some() || !options.steps.is_empty();
    // A rollout that needs both revisions fails instead.
    if !state.version_has_deploy_questions() || !has_steps || needs_both_revisions(options) {
        return None;
    }

    let setup = ("skipped steps", name, canary, &options.steps, replicas, &stage.resources);
    let setup = Digest::of(&encode(&setup));
    if state.setup_acceptance(project, setup).is_some() {
        return None;
    }
    let Shortage::StopsFirst(_) = rollout_shortage(state, project, stage, deploy)? else {
        return None;
    };

    let message = format!(
        "there is no capacity for two revisions of {name}, so the new one would get all traffic without \
         its steps; to keep them, reject it, add capacity and retry (an approval holds until the steps, \
         replicas or resources change)"
    );
    Some(Objection { kind: ObjectionKind::SkippedSteps(setup), message })
}
