//! Prepares a worker: builds a workspace from its spec, ready for the start.

use std::sync::Arc;

use runyard_agent_core::CoreInput;
use runyard_proto::agent as wire;
use runyard_runtime::STALL_TIMEOUT;
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;
use runyard_types::{Outcome, WorkerKey};

use super::large_inputs::TreePlacer;
use super::model_places::{self, PlannedModels};
use super::ports::{ReservedPort, reserve_port, reserve_with_relay};
use super::prepared::PreparedWorker;
use super::{
    WorkerContext, WorkerHandle, container, directory, download_progress, entrypoint, examples,
    inputs, kept_files, model_opens, node_faults, overlays, private_server, python_env, reads,
    snapshot,
};
use crate::checkpoints;
use crate::containers::PullRequester;
use crate::fault::WorkerFailure;
use crate::worker_blobs::{fetch_failure, parse_root_digest};
use crate::worker_layout;

/// Fast path: prepares a worker that needs only a directory, using a pooled one at the cost of one
/// write and one rename. Returns `None`, having done nothing, if the worker needs more or the pool
/// has none.
pub(crate) fn try_prepare_inline(ctx: &WorkerContext, job: &WorkerHandle) -> Option<CoreInput> {
    let spec = job.spec();
    let needs_more = spec.python.is_some() || !spec.image.is_empty() || job.server.is_some();
    if needs_fetching(&spec) || needs_more || job.cancel_prepare.is_cancelled() {
        return None;
    }
    let Ok(None) = job.open_shim_dir(&ctx.paths) else { return None };

    let mut prepared = PreparedWorker::default();
    reserve_ports(&mut prepared, job).ok()?;
    let folder = job.folder(&ctx.paths);
    let (_, fingerprint) =
        directory::take_pooled_directory(&ctx.host.workspace_pool, &folder, &job.desired())?;
    // The fingerprint later shows whether the stage has changed the pooled workspace.
    job.set_workspace_fingerprint(Some(fingerprint));
    Some(mark_worker_prepared(job, prepared))
}

fn mark_worker_prepared(job: &WorkerHandle, prepared: PreparedWorker) -> CoreInput {
    let spec = job.spec();
    let reports_port = spec.serve.is_some() || spec.nnodes > 1;
    let port = if reports_port { prepared.port } else { 0 };
    job.set_prepared(prepared);
    CoreInput::Prepared { key: job.key.clone(), port }
}

/// Prepares a worker and sends the result to the reconciler.
pub(crate) async fn prepare(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let key = job.key.clone();
    match prepare_with_server(ctx, job).await {
        Ok(prepared) => {
            ctx.inbox.send_input(mark_worker_prepared(job, prepared)).await;
        }
        Err(fault) => {
            tracing::info!(worker = %key, reason = fault.reason, "failed to prepare worker");
            let outcome: Outcome = node_faults::explain(ctx, job, fault).await.outcome();
            ctx.inbox.send_input(CoreInput::NotStarted { key, outcome }).await;
        }
    }
}

async fn prepare_with_server(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
) -> Result<PreparedWorker, WorkerFailure> {
    let mut prepared = Box::pin(prepare_until_cancelled(ctx, job)).await?;
    if let Some(server) = &job.server {
        let result = Box::pin(prepare_until_cancelled(ctx, server)).await;
        let mut prepared_server =
            result.map_err(|fault| private_server::not_started(server, fault))?;
        model_opens::watch(ctx, job, server, &mut prepared_server).await;
        prepared.server_port = Some(prepared_server.port);
        server.set_prepared(prepared_server);
    }
    Ok(prepared)
}

async fn prepare_until_cancelled(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
) -> Result<PreparedWorker, WorkerFailure> {
    let cancelled =
        WorkerFailure { cause: runyard_types::Cause::Cancelled, reason: "stopped".into() };
    // Cancel-safe: whatever a dropped preparation leaves is removed with the worker's directory.
    // Only an environment build cannot be dropped; it checks the token itself.
    tokio::select! {
        prepared = materialise_workspace(ctx, job) => prepared,
        () = job.cancel_prepare.cancelled() => Err(cancelled),
        failure = cancel_when_stalled(ctx, job) => Err(failure),
    }
}

/// Waits until the preparation has made no progress for [`STALL_TIMEOUT`], and then cancels it.
async fn cancel_when_stalled(ctx: &WorkerContext, job: &WorkerHandle) -> WorkerFailure {
    let progress = || {
        // The leader lifts its own limit only for a worker that has a report.
        ctx.outbox.update_later(&job.key, |report| report.set_phase(wire::Phase::Preparing));
        // An outage of the cluster does not count.
        ctx.client.connected.borrow().then(|| job.fetch_counter.read().steps)
    };
    job.stall_timer.expired(STALL_TIMEOUT, progress).await;
    job.cancel_prepare.cancel();

    let report = ctx.outbox.get(&job.key).filter(|report| !report.detail.is_empty());
    let step = report.map(|report| format!(" ({})", report.detail)).unwrap_or_default();
    WorkerFailure::system_error(format!(
        "the preparation on {} made no progress for {} min{step}; check that node's disks, its mounts \
         and its connection to the blob store",
        ctx.config.node,
        STALL_TIMEOUT.as_secs() / 60
    ))
}

/// Waits for the copy of the snapshot that a queued worker's predecessor has. Each worker in the queue
/// would otherwise write its own. This must hold no transfer's permit, which the predecessor needs.
async fn wait_for_snapshot_copy(ctx: &WorkerContext, job: &WorkerHandle) {
    let key = WorkerKey::parse(&job.key.attempt.task.project, &job.desired().after).ok();
    let Some(predecessor) = key.and_then(|key| ctx.registry.get(&key)) else { return };
    let spec = job.spec();
    if !spec.code_root.is_empty()
        && spec.code_root == predecessor.spec().code_root
        && !predecessor.is_adopted()
    {
        predecessor.copy_wait.cancelled().await;
    }
}

async fn materialise_workspace(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
) -> Result<PreparedWorker, WorkerFailure> {
    wait_for_snapshot_copy(ctx, job).await;
    let spec = job.spec();
    let folder = job.folder(&ctx.paths);
    let desired = job.desired();
    // A prefetch must not slow a worker that holds devices, nor hold the files that a worker waits for.
    let has_data = !spec.inputs.is_empty() || spec.serve.is_some() || spec.checkpoints.is_some();
    let pause = (has_data || !spec.devices.is_empty()).then(|| ctx.client.prefetches.pause());

    let old_shim =
        job.open_shim_dir(&ctx.paths).map_err(|error| WorkerFailure::system_error_from(&error))?;
    let pooled = match old_shim {
        None => directory::take_pooled_directory(&ctx.host.workspace_pool, &folder, &desired),
        Some(_) => None,
    };
    let (workspace, fingerprint) = match pooled {
        Some((workspace, fingerprint)) => (workspace, Some(fingerprint)),
        None => {
            blocking(move || {
                // A shim directory without a shim means that an agent died between creating it and
                // starting the shim.
                if let Some(shim) = old_shim {
                    shim.remove().map_err(|error| WorkerFailure::system_error_from(&error))?;
                }
                directory::create(&folder, &desired).map(|workspace| (workspace, None))
            })
            .await??
        }
    };
    job.set_workspace_fingerprint(fingerprint);

    let mut prepared = if needs_fetching(&spec) {
        let fetch = {
            let (ctx, job, workspace) = (ctx.clone(), job.clone(), workspace.clone());
            let waiting_for_permit = job.stall_timer.pause();
            move || async move {
                drop(waiting_for_permit);
                fetch_all(&ctx, &job, &workspace).await
            }
        };
        let transfer = ctx.client.transfers.run_data_transfer(&job.cancel_prepare, fetch);
        download_progress::report_during(ctx, job, transfer).await.map_err(|error| {
            WorkerFailure::system_error(format!("failed to fetch the code and inputs: {error}"))
        })??
    } else {
        PreparedWorker::default()
    };

    // Packages and images are downloads too, for which only a worker with devices has precedence.
    let _pause = pause.filter(|_| !spec.devices.is_empty());
    if let Some(python) = &spec.python {
        let model = prepared.model.as_deref();
        let environment = python_env::environment(ctx, job, python, &workspace, model).await?;
        prepared.venv = Some(environment.path);
        prepared.built_environment = environment.built;
        prepared.source_dirs = environment.source_dirs;
        prepared.snapshot_changes.notices.extend(environment.notices);
    }
    // Files that were fetched only to build the environment are removed before the stage starts.
    if prepared.snapshot_changes.has_build_files() {
        let changes = std::mem::take(&mut prepared.snapshot_changes);
        let work = workspace.work_dir();
        let remove = move || changes.remove_build_files(&work).map(|()| changes);
        prepared.snapshot_changes = blocking(remove).await??;
    }

    if needs_fetching(&spec) {
        let earlier_changes = std::mem::take(&mut prepared.earlier_changes);
        kept_files::record_baseline(&ctx.paths, job, earlier_changes).await?;
        if spec.python.is_some() {
            let (ctx, job) = (ctx.clone(), job.clone());
            let _ = blocking(move || kept_files::record_start_paths(&ctx.paths, &job)).await;
        }
    }

    if let Some(image) = container::image(&spec)? {
        let (key, cancel) = (job.key.clone(), job.cancel_prepare.clone());
        let requester = PullRequester {
            key,
            cancel,
            outbox: ctx.outbox.clone(),
            registry: ctx.registry.clone(),
        };
        let containers = &ctx.stores.containers;
        let _pull_has_own_timeout = job.stall_timer.pause();
        containers.ensure_image(&ctx.stores.images, &requester, &image).await?;
        if spec.uses_entrypoint || !entrypoint::has_command(&spec) {
            let config = containers.image_config(&ctx.stores.images, &requester, &image).await?;
            if !entrypoint::has_command(&spec) && config.default_command().is_empty() {
                return Err(WorkerFailure::user_failure(format!(
                    "image {image} has no default command; set `run:` to the command that starts the server"
                )));
            }
            prepared.image_config = Some(config);
        }
    }

    reserve_ports(&mut prepared, job)?;
    Ok(prepared)
}

fn needs_fetching(spec: &wire::WorkerSpec) -> bool {
    let has_model = spec.serve.as_ref().is_some_and(|serve| !serve.model_root.is_empty());
    let has_checkpoints = spec.checkpoints.is_some();
    let has_files =
        !spec.code_root.is_empty() || !spec.inputs.is_empty() || !spec.overlays.is_empty();
    has_files || has_model || has_checkpoints
}

/// Downloads the code, inputs, model, overlays and checkpoint into the workspace. Runs as a transfer,
/// which has a thread of its own.
async fn fetch_all(
    ctx: &WorkerContext,
    job: &Arc<WorkerHandle>,
    workspace: &Workspace,
) -> Result<PreparedWorker, WorkerFailure> {
    let spec = job.spec();
    let mut prepared = PreparedWorker::default();
    let planned = inputs::plan(ctx, job, &spec).await?;
    let mut models = PlannedModels::default();
    let mut snapshot_files = Vec::new();

    if !spec.code_root.is_empty() {
        let downloader = ctx.blobs(job).downloader("code").on_blocking_thread();
        let work = workspace.work_dir();
        let listed = downloader.listing(parse_root_digest("code", &spec.code_root)?).await;
        let mut code = listed.map_err(|error| fetch_failure("code", &error))?;
        prepared.snapshot_changes = snapshot::select(&mut code, &spec, &planned);
        models = model_places::plan(ctx, job, &mut code, &planned).await?;
        prepared.snapshot_changes.notices.append(&mut models.notices);
        snapshot_files = examples::snapshot_files(&spec, &code);

        // A fork exchanges no files with other workers, and a stage user's get a new owner at the start.
        let may_reuse = spec.cache_scope.is_empty() && ctx.stage_user(job).is_none();
        let project = job.key.attempt.task.project.as_str();
        let mut copy =
            may_reuse.then(|| ctx.stores.files.take_snapshot(project, &code, &work)).flatten();
        if copy.is_none() {
            job.copy_wait.cancel();
        }
        let missing = copy.as_ref().map_or(&code, |(_, missing)| missing);
        job.fetch_counter.announce(missing.bytes());
        let fetched = downloader.fetch_listing(missing, &work).await;
        fetched.map_err(|error| fetch_failure("code", &error))?;
        reads::watch_snapshot(job, &code, &work, copy.as_mut());
        let recorded = copy.map(|(copy, _)| Box::new(copy.record()));
        *job.snapshot_copy() = recorded;
    }

    let mut placer = TreePlacer::new(ctx, job);
    for tree in &models.trees {
        placer.place(model_places::LABEL, tree, &workspace.work_dir()).await?;
    }
    let placed = inputs::place(ctx, job, &spec, planned, workspace, &mut placer).await?;
    prepared.inputs = placed.inputs;
    prepared.mounts = placed.mounts;
    prepared.snapshot_changes.notices.extend(placed.notices);

    if let Some(serve) = spec.serve.as_ref().filter(|serve| !serve.model_root.is_empty()) {
        let model = job.folder(&ctx.paths).join(worker_layout::MODEL_DIR);
        let label = format!("model {} version {}", serve.model, serve.model_version);
        let root = parse_root_digest(&label, &serve.model_root)?;
        let listed = ctx.blobs(job).downloader(&label).listing(root).await;
        let tree = listed.map_err(|error| fetch_failure(&label, &error))?;
        job.fetch_counter.announce(tree.bytes());
        placer.place(&label, &tree, &model).await?;
        prepared.model = Some(model);
    }
    prepared.placed_files = std::mem::take(&mut placer.placed_files);
    prepared.overlay = placer.finish().await?;
    if prepared.overlay.is_some() && !ctx.stores.input_sharing.reports_overlay_opens {
        drop(reads::take_snapshot_watch(job));
    }

    let mount_user = ctx.stage_user(job).filter(|_| !prepared.mounts.is_empty()).cloned();
    let notes = examples::prepare(&spec, workspace, snapshot_files, mount_user).await?;
    prepared.snapshot_changes.notices.extend(notes);

    // A checkpoint is complete, so it replaces a partial output. A shell's changes replace both.
    let (changes, outputs): (Vec<_>, Vec<_>) =
        spec.overlays.iter().partition(|overlay| overlay.path.is_empty());
    for overlay in outputs {
        overlays::place(&ctx.blobs(job), overlay, &workspace.work_dir(), &mut prepared).await?;
    }
    if let Some(rule) = &spec.checkpoints {
        checkpoints::restore(&ctx.checkpoint_context(job), rule).await?;
    }
    for overlay in changes {
        overlays::place(&ctx.blobs(job), overlay, &workspace.work_dir(), &mut prepared).await?;
    }

    // Only an environment build changes the files after this, so others need no further thread.
    if spec.python.is_none() {
        kept_files::record_start_paths(&ctx.paths, job);
    }
    Ok(prepared)
}

/// Picks the worker's ports. A gang's first worker that was prepared before keeps the port that the
/// cluster already knows, and its other workers need none.
fn reserve_ports(prepared: &mut PreparedWorker, job: &WorkerHandle) -> Result<(), WorkerFailure> {
    let spec = job.spec();
    if spec.serve.is_none() && spec.rank != 0 {
        return Ok(());
    }
    if spec.nnodes > 1
        && let Ok(port @ 1..) = u16::try_from(job.desired().master_port)
    {
        prepared.port = port;
        job.claim_port(port);
        return Ok(());
    }

    let no_port = |error: std::io::Error| {
        WorkerFailure::system_error(format!("cannot find a free port: {error}"))
    };
    let mut keep = |reserved: ReservedPort| {
        job.keep_port_claim(reserved.claim);
        prepared.port_reservations.push(reserved.listener);
        reserved.port
    };
    prepared.port = if job.has_relay() {
        let [replica, relay] = reserve_with_relay().map_err(no_port)?;
        keep(relay);
        keep(replica)
    } else {
        keep(reserve_port().map_err(no_port)?)
    };
    // A server may start a process group before it listens.
    prepared.master_port =
        if spec.serve.is_some() { keep(reserve_port().map_err(no_port)?) } else { prepared.port };
    Ok(())
}
