//! Handles the submissions of `runyard shell`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_leader::content_key::list_snapshot_files;
use runyard_leader::shell::{limit_time, run_for_task, shell_files};
use runyard_pipeline::{ShellHost, StageRole};
use runyard_proto::v1::{CodeFile, ShellRequest};
use runyard_requests::grpc_status;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::State;
use runyard_state::entity::{RetainedData, Run, ShellOverlay, Task, TaskState};
use runyard_types::ProjectName;
use tonic::Status;

use super::kept_files;
use super::resubmit::{check_still_stored, full_submission};
use super::submit::ValidatedSubmission;
use crate::context::ServerContext;

/// Size limit of the script that keeps a shell's stage running.
const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// The longest timeout of a shell: 365 days.
const TIMEOUT_MS_MAX: u64 = 365 * 86_400_000;
/// Maximum number of files or tasks that a message names.
const LISTED_MAX: usize = 5;

/// Returns the settings of the stage that hosts the shell.
pub(super) fn shell_host(shell: &ShellRequest) -> Result<ShellHost, Status> {
    if shell.script.is_empty() || shell.script.len() > SCRIPT_BYTES_MAX {
        let message = format!("shell.script must be 1 to {SCRIPT_BYTES_MAX} bytes long");
        return Err(Status::invalid_argument(message));
    }
    if shell.timeout_ms > TIMEOUT_MS_MAX {
        return Err(Status::invalid_argument("a shell's timeout must be at most 365 days"));
    }

    let limit = Some(shell.changes_bytes_max).filter(|bytes| *bytes > 0);
    Ok(ShellHost { changes_bytes_max: limit.unwrap_or(u64::MAX) })
}

/// Builds the submission of a shell with the set-up and files of the ended task `shell.task`, whose
/// run `state` includes. Blocks.
pub(super) fn submission_for_task(
    ctx: &ServerContext,
    state: &State,
    project: &ProjectName,
    shell: &ShellRequest,
) -> Result<ValidatedSubmission, Status> {
    let task =
        select_task(state, &names::resolve_target(state, project, &shell.task)?, &shell.task)?;
    let run = task.key.run().and_then(|run| state.run(project, run)).ok_or_else(|| {
        Status::invalid_argument(format!("{} is a replica, not a task of a run", task.key))
    })?;

    let has_tree = |root| ctx.store.has_tree(project, root).map_err(grpc_status::store_status);
    let host = (shell_host(shell)?, shell.script.as_str());
    let (mut shell_run, warnings) = run_for_task(state, run, task, host, &has_tree)?;
    limit_time(Arc::make_mut(&mut shell_run.pipeline), shell.timeout_ms);
    check_still_stored(ctx, &shell_run)?;
    Ok(ValidatedSubmission { warnings, git: Some(run.git.clone()), ..full_submission(&shell_run) })
}

/// Returns the only task of `target`, or else the only one that started and did not succeed.
fn select_task<'a>(
    state: &'a State,
    target: &ResolvedTarget<'a>,
    name: &str,
) -> Result<&'a Task, Status> {
    let mut tasks = target.tasks(state);
    tasks.retain(|task| task.sweep().is_none());
    let has_failed = |task: &Task| task.state != TaskState::Succeeded && !task.attempts.is_empty();
    if tasks.iter().any(|task| has_failed(task)) {
        tasks.retain(|task| has_failed(task));
    }

    match tasks.as_slice() {
        [task] => Ok(task),
        [] => Err(Status::not_found(format!("{name} has no task"))),
        _ => Err(Status::invalid_argument(format!(
            "{name} has several tasks; name one of {}",
            list(tasks.iter().map(|task| task.key.to_string()))
        ))),
    }
}

/// Gives the shell in `submission` the changed files of the shell `earlier`. Blocks.
pub(super) fn resume_changes(
    ctx: &ServerContext,
    state: &State,
    earlier: &Run,
    submission: &mut ValidatedSubmission,
) -> Result<(), Status> {
    let name = &earlier.name;
    let refuse = |reason: &str| {
        Status::failed_precondition(format!("cannot continue with the files of {name}: {reason}"))
    };
    let is_host = |task: &&Arc<Task>| {
        earlier.stage_of(&task.key).is_some_and(|stage| stage.role() == StageRole::Shell)
    };
    let Some(task) = state.tasks_of(earlier).find(is_host) else {
        return Err(refuse(&format!(
            "it is not a shell that keeps its files; `runyard shell {name}` opens a shell with its set-up"
        )));
    };
    if earlier.policy.is_fork() && !submission.policy.is_fork() {
        return Err(refuse(&format!(
            "it ran code from a fork; `runyard shell {name} --resume-from {name}` continues it within \
             a fork's limits"
        )));
    }
    if !task.state.is_final() {
        return Err(refuse(&format!("it has not ended; enter it with `runyard shell {name}`")));
    }
    if kept_files::is_uploading(state, task) {
        return Err(refuse("its node is still uploading them; try again in a moment"));
    }

    let mut overlays = shell_files(earlier, task);
    overlays.retain(|overlay| overlay.path.is_empty());
    if overlays.is_empty() {
        return Err(refuse(&format!(
            "it kept no changed files; see `runyard artifacts ls {name}`"
        )));
    }
    if state.is_past_retention(earlier, RetainedData::Outputs) {
        let expiry = state.retention.describe_expiry(&earlier.project, RetainedData::Outputs);
        return Err(refuse(&format!("they have {expiry}")));
    }
    for overlay in &overlays {
        if !ctx.store.has_tree(&earlier.project, overlay.root).map_err(grpc_status::store_status)? {
            return Err(refuse("they have expired; see `runyard storage retention`"));
        }
    }

    let conflicts = conflict_warning(ctx, earlier, &overlays, &submission.code_files)?;
    submission.warnings.extend(conflicts);
    if let Some(setup) = submission.policy.shell.as_mut().map(Arc::make_mut) {
        setup.origin.get_or_insert_with(|| task.key.clone());
        setup.overlays.retain(|overlay| !overlays.contains(overlay));
        setup.overlays.extend(overlays);
    }
    Ok(())
}

/// Names the files of `overlays` that hide a change which the local code has had since `earlier`.
fn conflict_warning(
    ctx: &ServerContext,
    earlier: &Run,
    overlays: &[ShellOverlay],
    local_files: &[CodeFile],
) -> Result<Option<String>, Status> {
    let list_files = |root| list_snapshot_files(&ctx.store, &earlier.project, root);
    let mut changed = BTreeMap::new();
    for overlay in overlays {
        let files = list_files(overlay.root).map_err(grpc_status::store_status)?;
        changed.extend(files.into_iter().map(|file| (file.path, file.chunks)));
    }
    // Without the earlier code, every file that differs counts as changed.
    let original = earlier.code_root.and_then(|root| list_files(root).ok()).unwrap_or_default();
    let original: BTreeSet<_> = original.iter().map(|file| (&file.path, &file.chunks)).collect();

    let conflicts = local_files.iter().filter(|file| {
        changed.get(&file.path).is_some_and(|chunks| *chunks != file.chunks)
            && !original.contains(&(&file.path, &file.chunks))
    });
    let paths = list(conflicts.map(|file| file.path.clone()));
    Ok((!paths.is_empty()).then(|| {
        format!("changed both here and in {0}: {paths}; the shell gets those of {0}", earlier.name)
    }))
}

/// Joins the first names, and counts the rest.
fn list(mut names: impl Iterator<Item = String>) -> String {
    let first = Vec::from_iter(names.by_ref().take(LISTED_MAX)).join(", ");
    match names.count() {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}
