//! Feeds inputs to the state machine of [`runyard_agent_core`] and executes its effects.

use std::collections::VecDeque;
use std::sync::Arc;

use runyard_agent_core::{
    AgentCore, CoreEffect, CoreInput, RecoveredWorker, ReportedPhase, WorkerStatus, write_status,
};
use runyard_proto::agent as wire;
use runyard_support::wall_ms;
use runyard_types::{TimestampMs, WorkerKey};
use tokio::sync::{Notify, mpsc};

use crate::checkpoints;
use crate::exec::ExecContext;
use crate::logs::{self, LogContext};
use crate::readiness;
use crate::server_monitor;
use crate::worker::{
    self, CompletionAction, SyncBatcher, WorkerContext, WorkerHandle, WorkerRegistry,
};

/// The parts of the agent needed to execute the state machine's effects.
#[derive(Debug)]
pub(crate) struct Reconciler {
    pub(crate) workers: Arc<WorkerContext>,
    pub(crate) logs: Arc<LogContext>,
    pub(crate) exec: Arc<ExecContext>,
    /// Makes finished workers' output durable, which must precede the report of their results.
    pub(crate) sync_batcher: Arc<SyncBatcher>,
    /// Queues removed workers, whose directories are then deleted.
    pub(crate) cleanup_tx: mpsc::UnboundedSender<Arc<WorkerHandle>>,
    /// Requests a heartbeat ahead of schedule.
    pub(crate) heartbeat_now: Arc<Notify>,
}

/// Runs the state machine until the agent stops. `recovered` holds the workers recovered from the state
/// directory.
pub(crate) async fn run(
    reconciler: Reconciler,
    mut core: AgentCore,
    recovered: Vec<RecoveredWorker>,
    mut inbox: mpsc::Receiver<CoreInput>,
) {
    // Results of effects that completed inline. They are processed before anything in the inbox.
    let mut inline_results = VecDeque::from([CoreInput::Recovered(recovered)]);
    loop {
        let input = match inline_results.pop_front() {
            Some(input) => input,
            None => match inbox.recv().await {
                Some(input) => input,
                None => return,
            },
        };
        for effect in core.step(input) {
            inline_results.extend(execute(&reconciler, effect));
        }
    }
}

/// Executes an effect inline, or spawns a task for it. Returns the resulting input if it completed
/// inline.
fn execute(reconciler: &Reconciler, effect: CoreEffect) -> Option<CoreInput> {
    let ctx = &reconciler.workers;
    tracing::debug!(?effect, "effect");
    match effect {
        CoreEffect::Persist(version) => {
            if let Err(error) = ctx.paths.save_desired_set_version(version) {
                tracing::error!(%error, "failed to persist desired-set version");
            }
            None
        }
        CoreEffect::Prepare(key) => with_worker_handle(&ctx.registry, &key, |handle| {
            hold_devices(ctx, handle);
            worker::try_prepare_inline(ctx, handle).or_else(|| {
                let (task_ctx, handle) = (ctx.clone(), handle.clone());
                ctx.tasks
                    .spawn("prepare", async move { worker::prepare(&task_ctx, &handle).await });
                None
            })
        }),
        CoreEffect::CancelPrepare(key) => with_worker_handle(&ctx.registry, &key, |handle| {
            handle.cancel_prepare.cancel();
            None
        }),
        CoreEffect::SendHeartbeat => {
            reconciler.heartbeat_now.notify_one();
            None
        }
        CoreEffect::ExtendLease { key, until_ms } => {
            with_worker_handle(&ctx.registry, &key, |handle| {
                handle.set_lease_deadline(until_ms);
                None
            })
        }
        CoreEffect::Start(key) => with_worker_handle(&ctx.registry, &key, |handle| {
            let (task_ctx, handle) = (ctx.clone(), handle.clone());
            ctx.tasks.spawn("start", async move { worker::start(&task_ctx, &handle).await });
            None
        }),
        CoreEffect::Follow(key) => with_worker_handle(&ctx.registry, &key, |handle| {
            follow(ctx, &reconciler.logs, handle);
            if handle.spec().ready_check.is_some() {
                let (exec, outbox) = (reconciler.exec.clone(), ctx.outbox.clone());
                ctx.tasks.spawn("readiness", readiness::watch(exec, outbox, handle.clone()));
            }
            if handle.server.is_some() {
                let watch =
                    server_monitor::watch(ctx.clone(), reconciler.exec.clone(), handle.clone());
                ctx.tasks.spawn("evaluation-server", watch);
            }
            None
        }),
        CoreEffect::Stop { key, grace_ms } => with_worker_handle(&ctx.registry, &key, |handle| {
            let (task_ctx, handle) = (ctx.clone(), handle.clone());
            ctx.tasks.spawn("stop", async move {
                worker::stop(&task_ctx, &handle, grace_ms).await;
            });
            None
        }),
        // To publish is to upload a worker's outputs.
        CoreEffect::Publish { key, stopped } => with_worker_handle(&ctx.registry, &key, |handle| {
            worker::try_publish_inline(ctx, handle, stopped).or_else(|| {
                let (task_ctx, handle) = (ctx.clone(), handle.clone());
                ctx.tasks.spawn("publish", async move {
                    worker::publish(&task_ctx, &handle, stopped).await;
                });
                None
            })
        }),
        CoreEffect::ExpeditePublish(key) => with_worker_handle(&ctx.registry, &key, |handle| {
            // Cancelling this token is the signal to skip.
            handle.skip_optional_steps.cancel();
            None
        }),
        CoreEffect::CloseLog(key) => {
            let (log_ctx, inbox) = (reconciler.logs.clone(), ctx.inbox.clone());
            ctx.tasks.spawn("close-log", async move {
                logs::close(&log_ctx, &key).await;
                inbox.send_input(CoreInput::LogSealed { key }).await;
            });
            None
        }
        CoreEffect::ResendLog(key) => {
            let (log_ctx, inbox, handle) =
                (reconciler.logs.clone(), ctx.inbox.clone(), ctx.registry.get(&key));
            ctx.tasks.spawn("resend-log", async move {
                logs::resend(&log_ctx, &key, handle).await;
                inbox.send_input(CoreInput::LogSealed { key }).await;
            });
            None
        }
        CoreEffect::Remove(key) => {
            if let Some(handle) = ctx.registry.get(&key) {
                ctx.registry.remove(&key);
                // The receiver lives as long as this task.
                let _ = reconciler.cleanup_tx.send(handle);
            }
            ctx.outbox.remove(&key);
            None
        }
        CoreEffect::Report { key, status } => {
            report(ctx, &reconciler.sync_batcher, &key, status);
            None
        }
        CoreEffect::Orphans(keys) => {
            ctx.outbox.set_orphans(keys.iter().map(ToString::to_string).collect());
            None
        }
    }
}

/// Applies `act` to a worker. Does nothing but warn if the worker has been removed.
fn with_worker_handle(
    registry: &WorkerRegistry,
    key: &WorkerKey,
    act: impl FnOnce(&Arc<WorkerHandle>) -> Option<CoreInput>,
) -> Option<CoreInput> {
    let handle = registry.get(key);
    if handle.is_none() {
        tracing::warn!(%key, "ignoring effect for unknown worker");
    }
    handle.and_then(|handle| act(&handle))
}

fn follow(ctx: &Arc<WorkerContext>, log_ctx: &Arc<LogContext>, handle: &Arc<WorkerHandle>) {
    let (task_ctx, task_handle) = (ctx.clone(), handle.clone());
    ctx.tasks.spawn("supervise", async move { worker::supervise(&task_ctx, &task_handle).await });

    if handle.spec().lease_ms > 0 {
        let (paths, task_handle) = (ctx.paths.clone(), handle.clone());
        ctx.tasks.spawn("lease", async move { worker::renew_lease(&paths, &task_handle).await });
    }

    if handle.spec().hang_after_ms > 0 {
        let (task_ctx, task_handle) = (ctx.clone(), handle.clone());
        ctx.tasks.spawn("progress", async move {
            worker::watch_progress(&task_ctx, &task_handle).await
        });
    }

    if handle.spec().serve.is_some() {
        let (task_ctx, task_handle) = (ctx.clone(), handle.clone());
        ctx.tasks.spawn("model-mismatch", async move {
            worker::watch_model_mismatch(&task_ctx, &task_handle).await
        });
    }

    if handle.spec().checkpoints.is_some() {
        let task_ctx = ctx.checkpoint_context(handle);
        ctx.tasks
            .spawn("checkpoints", async move { checkpoints::watch_checkpoints(&task_ctx).await });
        if handle.spec().timeout_ms > 0 {
            let task_ctx = ctx.checkpoint_context(handle);
            ctx.tasks.spawn("time-limit", async move {
                checkpoints::checkpoint_before_time_limit(&task_ctx).await;
            });
        }
    }

    let (log_ctx, task_ctx, task_handle) = (log_ctx.clone(), ctx.clone(), handle.clone());
    ctx.tasks.spawn("seal", async move {
        // Wait for all: `LogSealed` allows the removal of the directory that they read.
        let (sealed, (), ()) = tokio::join!(
            logs::follow(&log_ctx, &task_handle),
            logs::follow_metrics(&log_ctx, &task_handle),
            worker::keep_files(&task_ctx, &task_handle)
        );
        // A stopping agent may have left kept files for its successor to upload.
        if sealed && !task_ctx.tasks.stop.is_cancelled() {
            task_ctx.inbox.send_input(CoreInput::LogSealed { key: task_handle.key.clone() }).await;
        }
    });
}

fn hold_devices(ctx: &WorkerContext, handle: &WorkerHandle) {
    let spec = handle.spec();
    if spec.devices.is_empty() || handle.device_record.get().is_some() {
        return;
    }

    // An adopted worker has held its devices since it started.
    let started_ms = ctx.outbox.get(&handle.key).map_or(0, |report| report.started_ms);
    let since_ms = if started_ms > 0 { started_ms } else { wall_ms() };
    let earlier_usage = handle.adopted().map(|adopted| adopted.device_usage).unwrap_or_default();
    let share = spec.gpu_share.map(|share| share.thousandths);

    for uuid in &spec.devices {
        ctx.devices.add_holder(
            uuid,
            handle.key.clone(),
            share,
            TimestampMs(since_ms),
            &earlier_usage,
        );
        ctx.registry.hold_device(uuid.clone(), &handle.key);
    }
}

fn report(
    ctx: &Arc<WorkerContext>,
    sync_batcher: &Arc<SyncBatcher>,
    key: &WorkerKey,
    status: WorkerStatus,
) {
    let handle = ctx.registry.get(key);
    if let Some(handle) = &handle
        && status.outcome.is_some()
    {
        handle.copy_wait.cancel();
    }

    match &handle {
        Some(handle) if status.outcome.is_some() => match handle.completion_action(status) {
            CompletionAction::Report(status) => queue_status(ctx, key, Some(handle), status),
            CompletionAction::Sync => {
                let (task_ctx, sync_batcher, handle) =
                    (ctx.clone(), sync_batcher.clone(), handle.clone());
                ctx.tasks.spawn("sync", async move {
                    sync_batcher.sync_worker(&task_ctx.paths, &handle).await;
                    if let Some(status) = handle.set_synced() {
                        queue_status(&task_ctx, &handle.key, Some(&handle), status);
                    }
                    // The worker was removed during the sync, so this was its final report.
                    if task_ctx.registry.get(&handle.key).is_none() {
                        task_ctx.outbox.remove(&handle.key);
                    }
                });
            }
            CompletionAction::Wait => {}
        },
        handle => queue_status(ctx, key, handle.as_ref(), status),
    }
}

fn queue_status(
    ctx: &WorkerContext,
    key: &WorkerKey,
    handle: Option<&Arc<WorkerHandle>>,
    status: WorkerStatus,
) {
    let is_replica = handle.is_some_and(|handle| handle.spec().serve.is_some());
    if status.phase == ReportedPhase::Released {
        worker::release_devices(ctx, key);
    } else if let Some(handle) = handle {
        hold_devices(ctx, handle);
    }

    let change = |report: &mut wire::WorkerReport| write_status(report, &status);
    match status.phase {
        ReportedPhase::Preparing | ReportedPhase::Publishing => {
            ctx.outbox.update_later(key, change)
        }
        // Not urgent: dependents wait for a worker's result, not for its start.
        ReportedPhase::Running if !is_replica => ctx.outbox.update_soon(key, change),
        ReportedPhase::Running
        | ReportedPhase::Prepared
        | ReportedPhase::Finished
        | ReportedPhase::Released => {
            ctx.outbox.update_now(key, change);
        }
    }

    if let Some(handle) = handle.filter(|_| status.outcome.is_some()) {
        handle.set_has_result();
    }
}
