//! What a deploy task's views say about its deployment, beyond the task's own reason.

use runyard_leader::deploy::warnings::rollout_wait_warning;
use runyard_leader::deployment_access::{lacks_key, requires_key};
use runyard_leader::routes::deployment_urls;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::v1;
use runyard_state::entity::{Revision, RevisionState, Run, Task, TaskState};
use runyard_state::{EventKind, ReleaseSubject, State};
use runyard_types::FrozenText;
use runyard_types::{AttemptKey, DeploymentName, Protocol, WorkerKey};

/// The number of warnings shown. `runyard events` has all of them.
const WARNINGS_MAX: usize = 3;

/// Returns the newest warnings about the deployment during the task's rollout, a hold that more
/// requests will not end, a wait for capacity, and a GPU that the server may reject.
pub(super) fn rollout_warning(
    state: &State,
    soft_state: &LeaderSoftState,
    task: &Task,
) -> Option<String> {
    let (name, revision) = created_revision(state, task)?;
    let events = (state.events.values().rev())
        .skip_while(|event| task.ended_at.is_some_and(|ended_at| event.at > ended_at))
        .take_while(|event| event.at >= revision.created_at)
        .filter(|event| event.project.as_ref() == Some(&task.key.project));

    let mut warnings: Vec<String> = events
        .filter_map(|event| match &event.kind {
            EventKind::RevisionWarning { deployment, revision, message, .. }
                if deployment == name =>
            {
                Some(format!("{name} revision {revision}: {message}"))
            }
            _ => None,
        })
        .take(WARNINGS_MAX)
        .collect();
    warnings.reverse();

    let missing = revision.progress.missing_evidence.as_ref();
    if revision.state.is_rolling() && missing.is_some_and(|missing| missing.is_blind) {
        warnings.push(task.reason.clone());
    }

    let deployment = state.deployment(&task.key.project, name)?;
    warnings.extend(rollout_wait_warning(soft_state, state, deployment, revision));
    warnings.extend(vllm_on_mig_warning(state, task, revision));
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

/// Returns a warning if vLLM has got a MIG instance, unless it has started there.
fn vllm_on_mig_warning(state: &State, task: &Task, revision: &Revision) -> Option<String> {
    let may_have_failed = matches!(revision.state, RevisionState::Starting | RevisionState::Failed);
    if !may_have_failed || !revision.spec.command.contains("vllm serve") {
        return None;
    }

    let replicas = state.replicas_of(task);
    let attempts = replicas.iter().filter_map(|replica| replica.attempts.last());
    let mut devices =
        attempts.flat_map(|attempt| &attempt.workers).flat_map(|worker| &worker.devices);
    devices.any(|uuid| uuid.starts_with("MIG-")).then(|| {
        "a replica has a MIG instance, whose UUID in CUDA_VISIBLE_DEVICES some releases of vLLM \
         cannot parse; if it fails with `invalid literal for int()`, use a whole GPU or a share"
            .to_owned()
    })
}

/// Says that the revision which the task has rolled out was rolled back later, if it was.
pub(super) fn rollback_note(state: &State, task: &Task) -> Option<String> {
    let (name, revision) = created_revision(state, task)?;
    if task.state != TaskState::Succeeded {
        return None;
    }

    let number = revision.number;
    if state.deployment(&task.key.project, name)?.rolling_back_from == Some(number) {
        return Some(format!("{name} revision {number} is being rolled back"));
    }

    // After a rollback that restarted an earlier revision, the reason starts with these words.
    let cause = match FrozenText::RolledBack.split(&revision.reason) {
        Some((_, cause)) => cause.to_owned(),
        None if revision.reason.is_empty() => String::new(),
        None => format!(": {}", revision.reason),
    };
    (revision.state == RevisionState::RolledBack)
        .then(|| format!("{name} revision {number} was later rolled back{cause}"))
}

/// Says what a cancellation did to the run's rollouts, and where its stopped release still serves.
pub(super) fn stop_notes(state: &State, run: &Run) -> Vec<String> {
    let mut notes = state.describe_cancelled_rollouts(run);
    notes.extend(still_serving(state, run));
    notes
}

pub(super) fn still_serving(state: &State, run: &Run) -> Vec<String> {
    if run.deploy_stages().next().is_none() {
        return Vec::new();
    }
    state.describe_remaining_deployments(&run.project, ReleaseSubject::Run(&run.name))
}

/// Returns an agent's warning about a replica of the task's revision, such as that the model was
/// saved with other packages than those that serve it.
pub(super) fn replica_warning(
    state: &State,
    soft_state: &LeaderSoftState,
    task: &Task,
) -> Option<String> {
    let (name, revision) = created_revision(state, task)?;
    state.replicas(&task.key.project, name, revision.number).find_map(|replica| {
        let attempt =
            AttemptKey { task: replica.key.clone(), number: replica.newest_attempt_number() };
        let report = soft_state.worker_report(&WorkerKey { attempt, rank: 0 })?;
        (!report.warning.is_empty()).then_some(report.warning)
    })
}

/// Says why the traffic of the revision that the task has rolled out cannot be judged, if that is so.
pub(super) fn missing_evidence_note(state: &State, task: &Task) -> Option<String> {
    let (_, revision) = created_revision(state, task)?;
    let missing = revision.progress.missing_evidence.as_ref()?;
    (task.state == TaskState::Succeeded && revision.state == RevisionState::Serving)
        .then(|| format!("its traffic cannot be judged, because {}", missing.reason))
}

/// Returns where clients reach the deployment of a successful deploy task, if its revision serves.
pub(super) fn endpoint(state: &State, task: &Task) -> Option<v1::DeploymentEndpoint> {
    let (name, number) = state.revision_of(task)?;
    let deployment = state.deployment(&task.key.project, name)?;
    let serving = deployment.serving_revision().filter(|it| it.number == number)?;

    let takes_requests = serving.spec.protocol != Protocol::None && !serving.spec.is_published();
    (takes_requests && task.state == TaskState::Succeeded).then(|| v1::DeploymentEndpoint {
        deployment: name.to_string(),
        addresses: deployment_urls(state, deployment),
        requires_key: requires_key(state, deployment),
        lacks_key: lacks_key(state, deployment),
    })
}

fn created_revision<'a>(
    state: &'a State,
    task: &Task,
) -> Option<(&'a DeploymentName, &'a Revision)> {
    let (name, number) = state.revision_of(task)?;
    let revision = state.deployment(&task.key.project, name)?.revision(number)?;
    (revision.task.as_ref() == Some(&task.key)).then_some((name, revision))
}
