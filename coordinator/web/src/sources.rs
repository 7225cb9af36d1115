//! Resolves the names of logs and file trees for the HTTP routes that read them.

use runyard_blobs::tree::ContentRef;
use runyard_pipeline::DatasetRef;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::entity::{RetainedData, Task};
use runyard_state::{BlobLifetime, RetentionRules, State};
use runyard_types::{AttemptKey, Digest, ProjectName, WorkerKey};
use tonic::Status;

/// The log that a target names.
#[derive(Debug)]
pub(crate) enum LogSource {
    Worker(WorkerKey),
    /// There is no log to read. `is_final` is false if the task may still write one.
    Missing {
        reason: String,
        is_final: bool,
    },
}

/// Resolves a task, an attempt or a worker to one log. It defaults to the last attempt and rank 0.
pub(crate) fn resolve_log(
    state: &State,
    project: &ProjectName,
    target: &str,
    rank: Option<u32>,
) -> Result<LogSource, Status> {
    let resolved = names::resolve_target(state, project, target)?;
    let task = only_task(state, &resolved, target)?;
    let (attempt, rank) = match resolved {
        ResolvedTarget::Worker(_, number, worker_rank) => (task.attempt(number), worker_rank),
        ResolvedTarget::Attempt(_, number) => (task.attempt(number), rank.unwrap_or(0)),
        _ => (task.attempts.last(), rank.unwrap_or(0)),
    };

    let Some(attempt) = attempt else {
        let is_final = task.state.is_final();
        let reason = match (task.cached, is_final) {
            (true, _) => "was restored from the cache, so it has no log",
            (false, true) => "ended without running on a node, so it has no log",
            (false, false) => "has not started",
        };
        return Ok(LogSource::Missing { reason: format!("{} {reason}", task.key), is_final });
    };

    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    if rank as usize >= attempt.workers.len() {
        let count = attempt.workers.len();
        return Err(Status::not_found(format!("{key} has no worker {rank}; it has {count}")));
    }

    Ok(match state.log_expiry_reason(&task.key, attempt) {
        Some(reason) => {
            LogSource::Missing { reason: format!("the log of {key} has {reason}"), is_final: true }
        }
        None => LogSource::Worker(WorkerKey { attempt: key, rank }),
    })
}

/// Returns the tree of a task's output.
pub(crate) fn output_root(
    state: &State,
    project: &ProjectName,
    target: &str,
    name: &str,
) -> Result<Digest, Status> {
    let task = only_task(state, &names::resolve_target(state, project, target)?, target)?;
    let output = task.result.outputs.get(name).ok_or_else(|| {
        Status::not_found(format!(
            "{0} has no output `{name}`; `runyard artifacts ls {0}` lists its outputs",
            task.key
        ))
    })?;

    if let Some(run) = task.key.run().and_then(|run| state.run(project, run))
        && let Some(reason) = state.describe_erased_output(run, output.root)
    {
        return Err(Status::not_found(format!("{}:{name} has {reason}", task.key)));
    }
    if let Some(run) = task.key.run().and_then(|run| state.run(project, run))
        && state.is_past_retention(run, RetainedData::Outputs)
        && let BlobLifetime::Expired(_) =
            RetentionRules::new(state, project).for_run(run).output_lifetime(task)
    {
        let reason = state.retention.describe_expiry(project, RetainedData::Outputs);
        return Err(Status::not_found(format!("{}:{name} has {reason}", task.key)));
    }
    Ok(output.root)
}

/// Returns the tree of the model version `NAME@NUMBER` or `NAME@ALIAS`.
pub(crate) fn model_root(
    state: &State,
    project: &ProjectName,
    text: &str,
) -> Result<Digest, Status> {
    let (name, selector) = text.split_once('@').ok_or_else(|| {
        Status::invalid_argument(format!(
            "`{text}` names no version; use NAME@NUMBER or NAME@ALIAS"
        ))
    })?;
    Ok(names::select_version(
        names::find_model(state, project, &names::parse_model(name)?)?,
        selector,
    )?
    .root)
}

/// Returns the tree of the dataset version `NAME@NUMBER` or `NAME@ALIAS`.
pub(crate) fn dataset_root(
    state: &State,
    project: &ProjectName,
    text: &str,
) -> Result<Digest, Status> {
    let reference = text.parse::<DatasetRef>();
    let reference = reference.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let version = state.dataset_version(project, &reference);
    let version = version.map_err(|error| Status::not_found(error.to_string()))?;
    match &version.in_place {
        None => Ok(version.root),
        Some(location) => Err(Status::failed_precondition(format!(
            "the files of {text} are not in the blob store; read them at {location}"
        ))),
    }
}

/// Returns a source that names one file by its content, so that serving it reads no directory. Like
/// `tree:`, it reaches only the project's own blobs.
pub(crate) fn file_source(content: ContentRef) -> String {
    format!("file:{}:{}:{}", content.size, content.list_levels, content.id)
}

/// Reverses [`file_source`].
pub(crate) fn parse_file_source(source: &str) -> Option<ContentRef> {
    let mut fields = source.strip_prefix("file:")?.splitn(3, ':');
    Some(ContentRef {
        size: fields.next()?.parse().ok()?,
        list_levels: fields.next()?.parse().ok()?,
        id: Digest::parse(fields.next()?).ok()?,
    })
}

pub(crate) fn only_task<'a>(
    state: &'a State,
    resolved: &ResolvedTarget<'a>,
    target: &str,
) -> Result<&'a Task, Status> {
    match resolved.tasks(state).as_slice() {
        [task] => Ok(*task),
        [] => Err(Status::not_found(format!("`{target}` has no tasks"))),
        [first, ..] => Err(Status::invalid_argument(format!(
            "`{target}` has several tasks; name one, such as {}",
            first.key
        ))),
    }
}
