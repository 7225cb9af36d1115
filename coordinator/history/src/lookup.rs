//! Looks up archived runs, with their replicas and events, for request handlers.

use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::store::unless_unavailable;
use runyard_replication::{ArchivedRunOverlay, ReplicatedState};
use runyard_state::entity::{Run, Task};
use runyard_state::{Event, EventNumber, State};
use runyard_transport::task::{BlockingError, blocking};
use runyard_types::{AliasName, ModelName, ProjectName, RunName};
use tonic::Status;

use crate::archive::format::ArchiveError;
use crate::archive::read::read_archived_run_events;
use crate::archive::replicas::{self, RevisionRef};
use crate::context::HistoryContext;
use crate::event_filter::is_about;
use crate::read_model::error::ReadModelError;
use crate::read_model::query::EventQueryResult;

/// How long to wait for the read model, which indexes a run shortly after it is archived.
const INDEXING_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum length of a prefix of a run's unique ID (UID) that identifies the run.
const UID_LETTERS_MIN: usize = 4;

/// Returns a handle to the replicated state for a request about `target`, such as
/// `digits-42/train`. Its views include that run even if the run is already archived or is archived
/// during the request. Rejecting invalid names is left to the caller.
pub async fn load_archived(
    ctx: &HistoryContext,
    project: &str,
    target: &str,
) -> Result<ReplicatedState, Status> {
    let project = match project {
        "" => Ok(ProjectName::default_project()),
        text => ProjectName::new(text),
    };
    let Ok(project) = project else { return Ok(ctx.replicated.clone()) };

    let run_or_revision =
        target.split_once('/').map_or(target, |(run_or_revision, _)| run_or_revision);
    let view = ctx.replicated.local_view();
    if let Some(revision) = replicas::parse_revision(run_or_revision) {
        return with_overlay(ctx, &project, None, vec![revision]).await;
    }

    let name = run_or_revision.parse::<RunName>().ok();
    if let Some(run) = name.as_ref().and_then(|name| view.state.run(&project, name)) {
        // A finished run is immutable. Pin it, so that it does not disappear during a long read.
        let tasks = || view.state.tasks_of(run);
        let revisions = replicas::revisions_created_by(run, tasks());
        let pinned_run =
            run.state.is_final().then(|| (Arc::clone(run), tasks().cloned().collect()));
        return with_overlay(ctx, &project, pinned_run, revisions).await;
    }

    let archived_name = name.filter(|name| view.state.is_archived(&project, name));
    match archived_name {
        Some(name) => load_by_name(ctx, project, name).await,
        None if may_be_uid(run_or_revision) && view.state.archives.contains_key(&project) => {
            load_by_uid(ctx, &view.state, project, run_or_revision).await
        }
        None => Ok(ctx.replicated.clone()),
    }
}

/// Like `load_archived`, for a request about a model version: the views include the run that
/// produced the version.
pub async fn load_model_origin(
    ctx: &HistoryContext,
    project: &str,
    model: &str,
    selector: &str,
) -> Result<ReplicatedState, Status> {
    let origin = || {
        let project = match project {
            "" => ProjectName::default_project(),
            text => ProjectName::new(text).ok()?,
        };
        let view = ctx.replicated.local_view();
        let model = view.state.model(&project, &ModelName::new(model).ok()?)?;
        let number = match selector.parse() {
            Ok(number) => number,
            Err(_) => model.aliases.get(&AliasName::new(selector).ok()?)?.version,
        };
        Some(model.version(number)?.task.as_ref()?.run()?.to_string())
    };

    match origin() {
        Some(run) => load_archived(ctx, project, &run).await,
        None => Ok(ctx.replicated.clone()),
    }
}

fn may_be_uid(text: &str) -> bool {
    text.len() >= UID_LETTERS_MIN && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns a handle whose views include `run` and the archived replicas of `revisions`.
async fn with_overlay(
    ctx: &HistoryContext,
    project: &ProjectName,
    run: Option<(Arc<Run>, Vec<Arc<Task>>)>,
    revisions: Vec<RevisionRef>,
) -> Result<ReplicatedState, Status> {
    let state = Arc::clone(&ctx.replicated.local_view().state);
    let offsets =
        revisions.iter().flat_map(|revision| replicas::archive_offsets(&state, project, revision));
    let offsets: Vec<u64> = offsets.collect();

    let mut archived_replicas = Vec::new();
    if !offsets.is_empty() {
        let store = Arc::clone(&ctx.store);
        let owned_project = project.clone();
        let read = move || -> Result<Vec<Task>, ArchiveError> {
            let archive = state.archives.get(&owned_project).cloned().unwrap_or_default();
            let offsets = offsets.into_iter();
            offsets
                .map(|offset| replicas::replica_at(&store, &owned_project, &archive, offset))
                .collect()
        };
        archived_replicas = read_archive(read).await?.map_err(|error| {
            tracing::error!(%project, ?revisions, %error, "failed to read archived replicas");
            Status::data_loss(format!("failed to read archived replicas: {error}"))
        })?;
    }

    if run.is_none() && archived_replicas.is_empty() {
        return Ok(ctx.replicated.clone());
    }
    Ok(ctx.replicated.with_overlay(ArchivedRunOverlay::new(run, archived_replicas)))
}

async fn load_by_uid(
    ctx: &HistoryContext,
    state: &State,
    project: ProjectName,
    prefix: &str,
) -> Result<ReplicatedState, Status> {
    let uppercase_prefix = prefix.to_ascii_uppercase();
    let has_prefix = |run: &Arc<Run>| run.uid.to_string().starts_with(&uppercase_prefix);
    if state.runs.iter().any(|((run_project, _), run)| *run_project == project && has_prefix(run)) {
        return Ok(ctx.replicated.clone());
    }

    let read_model = Arc::clone(&ctx.read_model);
    let owned_project = project.clone();
    let lookup = blocking(move || read_model.runs_by_uid(&owned_project, &uppercase_prefix));
    let names = lookup.await.map_err(read_panicked)?.map_err(read_model_unavailable)?;

    match names.as_slice() {
        [] => Ok(ctx.replicated.clone()),
        [only_name] => match only_name.parse::<RunName>() {
            // The read model may still list a deleted run.
            Ok(name) if state.is_archived(&project, &name) => {
                load_by_name(ctx, project, name).await
            }
            _ => Ok(ctx.replicated.clone()),
        },
        [first, second, ..] => Err(Status::invalid_argument(format!(
            "UID prefix `{prefix}` is ambiguous ({first}, {second}, …); use a longer prefix"
        ))),
    }
}

/// Returns a handle whose views include the archived run `name`, without its replicas. Fails with
/// `Unavailable` instead of waiting for a download from object storage; a later call then succeeds.
pub async fn load_run_without_waiting(
    ctx: &HistoryContext,
    project: &ProjectName,
    name: &RunName,
) -> Result<ReplicatedState, Status> {
    let may_wait = false;
    let run = read_run(ctx, project, name, may_wait).await?;
    with_overlay(ctx, project, Some(run), Vec::new()).await
}

async fn load_by_name(
    ctx: &HistoryContext,
    project: ProjectName,
    name: RunName,
) -> Result<ReplicatedState, Status> {
    let may_wait = true;
    let (run, tasks) = read_run(ctx, &project, &name, may_wait).await?;
    let revisions = replicas::revisions_created_by(&run, tasks.iter());
    with_overlay(ctx, &project, Some((run, tasks)), revisions).await
}

async fn read_run(
    ctx: &HistoryContext,
    project: &ProjectName,
    name: &RunName,
    may_wait: bool,
) -> Result<(Arc<Run>, Vec<Arc<Task>>), Status> {
    let offset = wait_for_offset(ctx, project, name).await?;
    let archive =
        ctx.replicated.local_view().state.archives.get(project).cloned().unwrap_or_default();

    let (store, read_model) = (Arc::clone(&ctx.store), Arc::clone(&ctx.read_model));
    let owned_project = project.clone();
    let read_task = read_archive(move || {
        let read = || read_model.archived_runs.run_at(&store, &owned_project, &archive, offset);
        if may_wait { read() } else { store.without_waiting(read) }
    });

    read_task.await?.map_err(|error| {
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        tracing::error!(%project, run = %name, %error, cause, "failed to read archived run");
        Status::data_loss(format!("failed to read archived run {name}: {error}"))
    })
}

/// Runs `read` on a blocking thread. An outage of the store is `Unavailable`, not a loss of data.
async fn read_archive<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    blocking(|| unless_unavailable(read)).await.map_err(read_panicked)?.ok_or_else(|| {
        Status::unavailable(
            "cannot read the archive because the blob store is unavailable; try again",
        )
    })
}

/// Returns a run's archive offset, waiting up to `INDEXING_TIMEOUT` for the read model to index it.
async fn wait_for_offset(
    ctx: &HistoryContext,
    project: &ProjectName,
    name: &RunName,
) -> Result<u64, Status> {
    let deadline = tokio::time::Instant::now() + INDEXING_TIMEOUT;
    loop {
        let read_model = Arc::clone(&ctx.read_model);
        let project = project.clone();
        let run = name.to_string();

        match blocking(move || read_model.archive_position(&project, &run))
            .await
            .map_err(read_panicked)?
        {
            Ok(Some((offset, _))) => return Ok(offset),
            Ok(None) | Err(ReadModelError::NotReady) if tokio::time::Instant::now() < deadline => {}
            Ok(None) => return Err(read_model_unavailable(ReadModelError::NotReady)),
            Err(error) => return Err(read_model_unavailable(error)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a project's events starting at `from`. Reads the archive if the subject is an archived
/// run, and the read model otherwise.
pub async fn events(
    ctx: &HistoryContext,
    project: &ProjectName,
    subject: &str,
    from: EventNumber,
    limit: usize,
) -> Result<EventQueryResult, ReadModelError> {
    let ctx = ctx.clone();
    let project = project.clone();
    let subject = subject.to_owned();

    let query = blocking(move || {
        let Some(archived_events) = run_events(&ctx, &project, &subject) else {
            return ctx.read_model.events(&project, &subject, from, limit);
        };

        let mut items: Vec<Event> =
            archived_events?.into_iter().filter(|event| event.number >= from).collect();
        let next = items.get(limit).map(|event| event.number);
        items.truncate(limit);
        // An archived run gets no further events.
        let next = next.unwrap_or((ctx.replicated.local_view().index, u32::MAX));
        Ok(EventQueryResult { items, next })
    });
    query.await.unwrap_or(Err(ReadModelError::NotReady))
}

/// Returns all events about an archived run or a part of it, in order. Returns `None` for any other
/// subject.
pub fn run_events(
    ctx: &HistoryContext,
    project: &ProjectName,
    subject: &str,
) -> Option<Result<Vec<Event>, ReadModelError>> {
    let run: RunName = subject.split_once('/').map_or(subject, |(head, _)| head).parse().ok()?;
    let view = ctx.replicated.local_view();
    let archive = view.state.archives.get(project).filter(|archive| archive.has(&run))?;

    let read = || {
        let position = ctx.read_model.archive_position(project, &run.to_string())?;
        let (offset, created_ms) = position.ok_or(ReadModelError::NotReady)?;
        let mut events =
            read_archived_run_events(&ctx.store, project, archive, &run, offset, created_ms)?;
        if subject.contains('/') {
            events.retain(|event| is_about(event, subject));
        }
        Ok(events)
    };
    Some(read())
}

fn read_model_unavailable(error: ReadModelError) -> Status {
    Status::unavailable(format!("cannot look up archived runs in the read model: {error}"))
}

fn read_panicked(error: BlockingError) -> Status {
    Status::internal(format!("failed to read the archive: {error}"))
}
