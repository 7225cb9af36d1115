//! What a deploy task's views say about its deployment, beyond the task's own reason.

use runyard_leader::soft_state::LeaderSoftState;
use runyard_state::entity::{Revision, RevisionState, Task, TaskState};
use runyard_state::{EventKind, State};
use runyard_types::{AttemptKey, DeploymentName, WorkerKey};

/// The number of warnings shown. `runyard events` has all of them.
const WARNINGS_MAX: usize = 3;

/// Returns the newest warnings about the deployment during the task's rollout, and a hold that more
/// requests will not end.
pub(super) fn rollout_warning(state: &State, task: &Task) -> Option<String> {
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
    (!warnings.is_empty()).then(|| warnings.join("; "))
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

/// Says that the revision which the task has rolled out is still unproven, if it is.
pub(super) fn unproven_note(state: &State, task: &Task) -> Option<String> {
    let (_, revision) = created_revision(state, task)?;
    let is_serving = task.state == TaskState::Succeeded && revision.state == RevisionState::Serving;

    (is_serving && revision.progress.is_unproven).then(|| {
        match &revision.progress.missing_evidence {
            Some(missing) => format!("unproven because {}", missing.reason),
            None => "unproven until it has answered enough requests well".to_owned(),
        }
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
