//! Lists the files of a task that users can download, but that are not its outputs.

use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Attempt, KeptKind, RetainedData, Task};
use runyard_types::AttemptKey;

/// The kind of a model from MLflow's `log_model`. It expires with its task's outputs.
pub(super) const LOGGED_MODEL: &str = "logged_model";

/// Returns the task's logged models, kept files and complete checkpoints, the newest first. A cached task
/// has the undeclared files of the attempt that made its result, until that is archived.
pub(super) fn kept_files(state: &State, task: &Task) -> Vec<v1::KeptFiles> {
    let project = &task.key.project;
    let Some(run) = task.key.run().and_then(|run| state.run(project, run)) else {
        return Vec::new();
    };
    let expiry = |data: RetainedData| {
        state.is_past_retention(run, data).then(|| state.retention.describe_expiry(project, data))
    };
    let attempt_name = |attempt: &Attempt| {
        AttemptKey { task: task.key.clone(), number: attempt.number }.to_string()
    };

    let last_attempt = || task.attempts.last().map(attempt_name);
    let logged_in =
        task.producing_attempt().map(|attempt| attempt.to_string()).or_else(last_attempt);
    let logged_models = task.result.mlflow.iter().flat_map(|mlflow| &mlflow.models);
    let mut views = Vec::from_iter(logged_models.map(|model| v1::KeptFiles {
        kind: LOGGED_MODEL.to_owned(),
        name: model.name.clone(),
        attempt: logged_in.clone().unwrap_or_default(),
        root: model.tree.root.to_string(),
        bytes: model.tree.bytes,
        files: model.tree.files,
        saved_ms: task.ended_at.map_or(0, |at| at.0),
        ..v1::KeptFiles::default()
    }));
    for attempt in task.attempts.iter().rev() {
        for (worker, rank) in attempt.workers.iter().zip(0..) {
            views.extend(worker.kept.iter().map(|kept| v1::KeptFiles {
                kind: kept.kind.as_str().to_owned(),
                name: kept.name.clone(),
                attempt: attempt_name(attempt),
                rank,
                root: kept.tree.as_ref().map(|tree| tree.root.to_string()).unwrap_or_default(),
                bytes: kept.tree.as_ref().map_or(0, |tree| tree.bytes),
                files: kept.tree.as_ref().map_or(0, |tree| tree.files),
                saved_ms: attempt.ended_at.map_or(0, |at| at.0),
                expired: expiry(kept.kind.retained_as()),
                note: kept.note.clone(),
            }));
        }

        let checkpoints = attempt.checkpoints.iter().flat_map(|progress| &progress.saved);
        for checkpoint in checkpoints.rev().filter(|checkpoint| checkpoint.is_complete) {
            views.extend(checkpoint.parts.iter().map(|(rank, part)| v1::KeptFiles {
                kind: "checkpoint".to_owned(),
                name: checkpoint.step.clone(),
                attempt: attempt_name(attempt),
                rank: *rank,
                root: part.root.to_string(),
                bytes: part.bytes,
                saved_ms: checkpoint.saved_at.0,
                expired: expiry(RetainedData::Checkpoints),
                ..v1::KeptFiles::default()
            }));
        }
    }

    if let Some(maker) = maker_of(state, task) {
        let made = kept_files(state, maker).into_iter();
        views.extend(made.filter(|kept| kept.kind == KeptKind::Undeclared.as_str()));
    }
    views
}

fn maker_of<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    let (maker, _) = state.attempt(&task.producing_attempt()?)?;
    (!maker.cached).then_some(maker)
}

/// Returns whether a node may still add to the task's kept files.
pub(super) fn is_uploading(state: &State, task: &Task) -> bool {
    let task = maker_of(state, task).unwrap_or(task);
    task.attempts.iter().any(|attempt| state.is_uploading_kept(&task.key, attempt))
}

/// Says what became of the files that a task wrote outside its outputs, if it kept or may keep any.
pub(super) fn describe_undeclared(state: &State, task: &Task) -> Option<String> {
    const SUBJECT: &str = "the files that it wrote outside its outputs";
    let run = task.key.run()?;
    let is_undeclared = |kept: &v1::KeptFiles| kept.name == UNDECLARED_FILES;
    let Some(kept) = kept_files(state, task).into_iter().find(is_undeclared) else {
        return is_uploading(state, task).then(|| {
            format!(
                "its node is still uploading its files; `runyard artifacts ls {run}` lists them"
            )
        });
    };

    Some(match kept.expired {
        Some(reason) => format!("{SUBJECT} have {reason}"),
        None if kept.root.is_empty() => format!("{SUBJECT} are not kept: {}", kept.note),
        None => {
            let separator = if kept.note.is_empty() { "" } else { "; " };
            let flag = if kept.kind == KeptKind::Partial.as_str() { " --partial" } else { "" };
            format!(
                "`runyard artifacts get {run}{flag}` downloads {SUBJECT}{separator}{}",
                kept.note
            )
        }
    })
}
