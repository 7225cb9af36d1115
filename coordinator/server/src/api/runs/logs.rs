//! Streams the logs of runs, stages, tasks, attempts and workers.
//!
//! A request with `system` asks for the agents' own logs instead.

mod queue;

use std::time::Duration;

use futures::future::Either;
use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_agents::logs::agent_log::follow_agent_log;
use runyard_agents::logs::reader::{LogReadPlan, ShortLog, follow_worker_log, send_short_logs};
use runyard_blobs::manifest_chain::newest_first;
use runyard_leader::sweep::{TrialStatus, TrialSummary};
use runyard_proto::v1::{LogRecord, LogsRequest};
use runyard_requests::grpc_status;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::State;
use runyard_state::entity::{Task, TaskState};
use runyard_types::{AttemptKey, NodeName, ProjectName, WorkerKey};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::{Code, Status};

use self::queue::{LogQueue, QueuedLog};
use crate::context::ServerContext;

/// Maximum number of logs that one request reads concurrently.
const CONCURRENT_LOGS_MAX: usize = 64;
/// How often to check for newly started workers while other logs are being read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that the request's target exists, so that the error is returned before the stream starts.
pub(super) fn check_target_exists(
    ctx: &ServerContext,
    request: &LogsRequest,
) -> Result<(), Status> {
    let project = names::parse_project(&request.project)?;
    let view = ctx.replicated.local_view();
    if request.system {
        selected_nodes(&view.state, &project, request).map(drop)
    } else {
        names::resolve_target(&view.state, &project, &request.target).map(drop)
    }
}

/// Sends the log records of all selected workers, one worker at a time in start order. With
/// `together`, which means that the client can distinguish them, concurrent workers are
/// interleaved.
pub(crate) async fn serve(
    ctx: ServerContext,
    request: LogsRequest,
    sender: mpsc::Sender<Result<LogRecord, Status>>,
) {
    let result = if request.system {
        send_agent_logs(&ctx, &request, &sender).await
    } else {
        send_worker_logs(&ctx, &request, &sender).await
    };
    if let Err(error) = result {
        let _ = sender.send(Err(error)).await;
    }
}

async fn send_worker_logs(
    ctx: &ServerContext,
    request: &LogsRequest,
    sender: &mpsc::Sender<Result<LogRecord, Status>>,
) -> Result<(), Status> {
    let project = names::parse_project(&request.project)?;
    let mut changes = ctx.replicated.watch();
    let mut queue = LogQueue::default();
    let mut active_reads = FuturesUnordered::new();
    let mut is_reading_serial_log = false;
    // `None` if a scan is due.
    let mut scanned_at = None;

    loop {
        if scanned_at.is_none() {
            changes.mark_unchanged();
        }
        let view = ctx.replicated.local_view();
        let target = names::resolve_target(&view.state, &project, &request.target)?;
        if scanned_at.is_none() {
            queue.scan(&view.state, &target, request);
        }
        if !is_reading_serial_log {
            let logs = queue.take_short(&view.state, request);
            if !logs.is_empty() {
                is_reading_serial_log = true;
                active_reads.push(Either::Left(send_serial_logs(ctx, logs, sender)));
            }
        }
        while active_reads.len() < CONCURRENT_LOGS_MAX
            && let Some(log) = queue.take(&view.state, request, !is_reading_serial_log)
        {
            is_reading_serial_log |= log.is_serial;
            active_reads.push(Either::Right(send_worker_log(ctx, request, log, sender)));
        }
        drop(view);

        if active_reads.is_empty() && !queue.expects_more() {
            // End only right after a scan.
            match scanned_at.take() {
                Some(_) => continue,
                None => return Ok(()),
            }
        }

        let may_add_reads = request.together || active_reads.is_empty();
        let pause = if active_reads.is_empty() { Duration::ZERO } else { POLL_INTERVAL };
        let next_scan_at =
            *scanned_at.get_or_insert_with(Instant::now) + pause.max(queue.scan_interval());
        tokio::select! {
            // Cancel-safe: unfinished reads stay in the set, and the other branches wait on a watch
            // channel and for a channel to close.
            Some(read) = active_reads.next() => {
                let (is_connected, was_serial) = read?;
                if !is_connected {
                    return Ok(());
                }
                is_reading_serial_log &= !was_serial;
            }
            has_changed = wait_for_change(&mut changes, next_scan_at), if may_add_reads => {
                if !has_changed {
                    return Ok(());
                }
                scanned_at = None;
            }
            () = sender.closed() => return Ok(()),
        }
    }
}

/// Waits until `not_before`, to coalesce changes, and then for a state change, after which new workers
/// may have started. Returns `false` if the state has shut down.
async fn wait_for_change(changes: &mut watch::Receiver<u64>, not_before: Instant) -> bool {
    tokio::time::sleep_until(not_before).await;
    changes.changed().await.is_ok()
}

/// Sends one worker's records. Returns whether the client is still connected, and passes `is_serial`
/// through.
async fn send_worker_log(
    ctx: &ServerContext,
    request: &LogsRequest,
    QueuedLog { worker, follows, is_serial }: QueuedLog,
    sender: &mpsc::Sender<Result<LogRecord, Status>>,
) -> Result<(bool, bool), Status> {
    check_retained(&ctx.replicated.local_view().state, &worker)?;
    let from = match request.tail_lines {
        0 => request.from_offset,
        lines => tail_offset(ctx, &worker, lines)?,
    };
    let plan =
        LogReadPlan { worker, from_offset: from, since_ms: request.since_ms, follow: follows };
    Ok((follow_worker_log(&ctx.log_reader_context(), &plan, sender).await?, is_serial))
}

/// Sends several workers' short logs as one serial read. Returns the same as [`send_worker_log`].
async fn send_serial_logs(
    ctx: &ServerContext,
    logs: Vec<ShortLog>,
    sender: &mpsc::Sender<Result<LogRecord, Status>>,
) -> Result<(bool, bool), Status> {
    let is_serial = true;
    Ok((send_short_logs(&ctx.log_reader_context(), logs, sender).await?, is_serial))
}

fn check_retained(state: &State, worker: &WorkerKey) -> Result<(), Status> {
    let attempt = state.worker(worker).map(|(attempt, _)| attempt);
    match attempt.and_then(|attempt| state.log_expiry_reason(&worker.attempt.task, attempt)) {
        Some(reason) => {
            Err(Status::not_found(format!("the log of {} has {reason}", worker.attempt)))
        }
        None => Ok(()),
    }
}

/// Sends the agents' own logs: one after another, or concurrently when following.
async fn send_agent_logs(
    ctx: &ServerContext,
    request: &LogsRequest,
    sender: &mpsc::Sender<Result<LogRecord, Status>>,
) -> Result<(), Status> {
    let project = names::parse_project(&request.project)?;
    let nodes = selected_nodes(&ctx.replicated.local_view().state, &project, request)?;
    let reader = ctx.log_reader_context();
    let read = |node| follow_agent_log(&reader, node, request.since_ms, request.follow, sender);
    if request.follow {
        return futures::future::try_join_all(nodes.iter().map(read)).await.map(drop);
    }

    // An error from one node must not hide the logs of the others.
    let mut result = Ok(());
    for node in &nodes {
        match read(node).await {
            Ok(true) => {}
            // The client has disconnected.
            Ok(false) => return Ok(()),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result
}

/// Returns the node that the request names, or the nodes that run or ran the selected workers.
fn selected_nodes(
    state: &State,
    project: &ProjectName,
    request: &LogsRequest,
) -> Result<Vec<NodeName>, Status> {
    if let Ok(name) = NodeName::new(&request.target)
        && state.nodes.contains_key(&name)
    {
        return Ok(vec![name]);
    }

    let target = names::resolve_target(state, project, &request.target).map_err(
        |error| match error.code() {
            Code::NotFound => Status::not_found(format!(
                "node or run `{}` not found; list them with `runyard nodes ls` and `runyard ps -a`",
                request.target
            )),
            _ => error,
        },
    )?;

    let mut nodes: Vec<NodeName> = Vec::new();
    for key in selected_workers(state, &target, request) {
        if let Some((_, worker)) = state.worker(&key)
            && !nodes.contains(&worker.node)
        {
            nodes.push(worker.node.clone());
        }
    }
    if nodes.is_empty() {
        return Err(Status::failed_precondition(format!(
            "{} has not been placed on a node yet; `runyard why {0}` shows what it is waiting for",
            request.target
        )));
    }
    Ok(nodes)
}

/// Returns the tasks whose logs are requested, including the replicas that a deploy stage started.
///
/// Serving replicas keep logging, so they are included only when the stage is requested by name. A
/// whole run includes only the replicas of a deploy stage that failed.
fn tasks_including_replicas<'a>(
    state: &'a State,
    target: &ResolvedTarget<'a>,
    request: &LogsRequest,
) -> Vec<&'a Task> {
    let tasks = target.tasks(state);
    // Trials fail no run, so they must not bury the log of a task that did.
    let failed_tasks: Vec<&Task> = tasks
        .iter()
        .copied()
        .filter(|task| request.failed && task.trial().is_none() && has_failed(state, task))
        .collect();
    let is_unrelated_to_failure = |trial: &Task| {
        !failed_tasks.is_empty()
            && failed_tasks.iter().all(|failed_task| failed_task.key.parent != trial.key.parent)
    };

    let mut selected = Vec::new();
    for task in tasks {
        if task.trial().is_some() && (request.without_trials || is_unrelated_to_failure(task)) {
            continue;
        }
        let is_failed = has_failed(state, task);
        if request.failed && !is_failed {
            continue;
        }

        selected.push(task);
        let is_named_and_finished =
            task.state.is_final() && !matches!(target, ResolvedTarget::Run(_));
        if is_failed || is_named_and_finished {
            selected.extend(state.replicas_of(task));
        }
    }
    selected
}

/// Returns whether a task failed or ended in an error. A trial also fails if it has no finite score.
fn has_failed(state: &State, task: &Task) -> bool {
    let trial = || {
        let (_, tune) = state.run_and_tune_of(task)?;
        TrialSummary::from_task(task, tune, state.clock.wall)
    };
    matches!(task.state, TaskState::Failed | TaskState::Error)
        || task.trial().is_some()
            && trial().is_some_and(|summary| summary.status == TrialStatus::Failed)
}

/// Returns the selected workers that have started, in start order.
fn selected_workers(
    state: &State,
    target: &ResolvedTarget<'_>,
    request: &LogsRequest,
) -> Vec<WorkerKey> {
    let mut placed_workers = Vec::new();
    for task in tasks_including_replicas(state, target, request) {
        let Some(number) = attempt_number(task, target, request) else { continue };
        let Some(attempt) = task.attempt(number) else { continue };
        for rank in 0..attempt.workers.len() as u32 {
            let is_selected = match (target, request.worker) {
                (ResolvedTarget::Worker(_, _, requested_rank), _) => *requested_rank == rank,
                (_, Some(requested_rank)) => requested_rank == rank,
                _ => true,
            };
            if is_selected {
                let key = AttemptKey { task: task.key.clone(), number };
                placed_workers.push((attempt.placed_at, WorkerKey { attempt: key, rank }));
            }
        }
    }

    placed_workers.sort_by_key(|(placed_at, _)| *placed_at);
    placed_workers.into_iter().map(|(_, key)| key).collect()
}

fn attempt_number(task: &Task, target: &ResolvedTarget<'_>, request: &LogsRequest) -> Option<u32> {
    match target {
        ResolvedTarget::Attempt(_, number) | ResolvedTarget::Worker(_, number, _) => Some(*number),
        _ if request.attempt > 0 => Some(request.attempt),
        _ => task.attempts.last().map(|attempt| attempt.number),
    }
}

/// Returns an offset that is followed by at least `lines` lines in the stored segments of the log.
/// The client trims the excess.
fn tail_offset(ctx: &ServerContext, worker: &WorkerKey, lines: u64) -> Result<u64, Status> {
    let view = ctx.replicated.local_view();
    let Some((_, worker_state)) = view.state.worker(worker) else { return Ok(0) };

    let mut line_count = 0;
    for segment in newest_first(&ctx.store, &worker.attempt.task.project, worker_state.log.manifest)
    {
        let segment = segment.map_err(grpc_status::manifest_chain_status)?;
        line_count += segment.lines;
        if line_count >= lines {
            return Ok(segment.from);
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, Resolution, ResolveTasks};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{Cause, Outcome};

    use super::*;

    #[test]
    fn deploy_stage_logs_resolve_to_replica_logs() {
        let mut env = StateFixture::new();
        env.model();
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: dl\nstages: { s: { deploy: { name: digits, model: digits@1, run: x } } }\n",
        );
        let items = vec![(task("dl-1/s"), Resolution::Begin { inputs: Vec::new() })];
        env.ok(Command::ResolveTasks(ResolveTasks { items }));
        env.deploy(0, Some("dl-1/s"));
        let attempt = env.place("digits@1/replica[0]", &["n1"]);
        let logs = |env: &StateFixture, name: &str| {
            let project = ProjectName::default_project();
            let target = names::resolve_target(&env.state, &project, name).expect("it is there");
            let found = selected_workers(&env.state, &target, &LogsRequest::default());
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let server = ["digits@1/replica[0].1:0"];
        assert_eq!(logs(&env, "digits@1"), server);
        assert_eq!(logs(&env, "dl-1"), [""; 0], "it is told when its stage is over");
        let outcome = Outcome::Ended { cause: Cause::Failure, reason: "exit status 4".into() };
        env.finish(attempt, outcome, 0, Default::default());
        env.ok(Command::ReportRevision(runyard_state::ReportRevision {
            project: ProjectName::default_project(),
            deployment: "digits".parse().expect("a name"),
            revision: 1,
            outcome: runyard_state::RevisionOutcome::Failed { reason: "it ended".into() },
            requests: 0,
            errors: 0,
        }));
        assert_eq!(logs(&env, "dl-1"), server);
        assert_eq!(logs(&env, "dl-1/s"), server);
    }
}
