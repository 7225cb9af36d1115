//! Startup and shutdown of the agent: creates the components and spawns their tasks.

mod components;
mod git_barrier;
mod host_setup;

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_agent_core::{AgentCore, CoreInput, RecoveredWorker};
use runyard_devices::{DeviceManager, FIRST_POLL_TIMEOUT};
use runyard_gateway::{Gateway, GatewayOptions};
use runyard_runtime::container::ExecProcesses;
use runyard_transport::task::blocking;
use runyard_transport::{ClusterTarget, NodeTls};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use components::Components;
use host_setup::HostServices;

use crate::cache::{self, CacheContext};
use crate::capture_upload;
use crate::client::CoordinatorClient;
use crate::config::{AgentConfig, AgentPhase};
use crate::containers::{self, ContainerManager, ImageTracker};
use crate::error::AgentError;
use crate::gateway_tls::GatewayTls;
use crate::gpus;
use crate::health::{self, NodePressure, metrics};
use crate::inbox::ReconcilerInbox;
use crate::mlflow::{self, MlflowListener};
use crate::mounts::MountScanner;
use crate::outbox::ReportOutbox;
use crate::reconciler::{self, Reconciler};
use crate::session::{self, CoordinatorSession, JoinedIdentity, StaticInventory, drain, renewal};
use crate::state_dir::{AgentPaths, PersistedAgentState, StateDir};
use crate::stores::LocalStores;
use crate::tasks::TaskSpawner;
use crate::upgrade::{self, UpgradeContext};
use crate::usage_upload::UsageUploader;
use crate::worker::{self, SyncBatcher, WorkerContext, WorkerRegistry};

/// Time allowed for running tasks to react to the stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for the last counts of requests. In a restart, clients wait for the next gateway.
const USAGE_UPLOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// Time allowed for the gateway's in-flight responses to finish. No new requests are served
/// meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long startup waits while leftover exec processes in containers are killed.
const EXEC_KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the GPU driver and container engine probes when workers were adopted. It is short
/// because the cluster is waiting for those workers' reports; slower probe results are reported
/// later.
const PROBE_TIMEOUT_WHEN_ADOPTING: Duration = Duration::from_secs(1);
/// Interval between passes that expire old workers and enforce the cache limits.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// Runs an agent until `stop` or [`AgentConfig::restart`] is cancelled. Its workers keep running, and
/// the next agent process adopts them.
///
/// # Errors
/// Fails only during startup, for example if another agent uses the state directory, the join token
/// is rejected, or the binary cannot run as a shim. Once running, the agent waits for an
/// unreachable cluster.
pub async fn run(config: AgentConfig, stop: CancellationToken) -> Result<(), AgentError> {
    let dir = StateDir::open(&config.state_dir)?;
    let paths = dir.paths.clone();
    // Before joining, so that a wrong file is reported while the join token is still unused.
    let open_tls =
        |source| GatewayTls::open(source, config.gateway_url.as_ref(), &paths.gateway_dir());
    let tls = config.gateway_certificate.as_ref().map(open_tls).transpose()?;

    let mut persisted = PersistedAgentState::load(&paths)?;
    persisted.stage_users = config.stage_users.names();
    let JoinedIdentity { identity, addresses } = tokio::select! {
        // Cancel-safe: a join token that was already sent may be consumed, which is acceptable
        // after a requested stop.
        joined = session::load_or_join(&config, &paths, &mut persisted) => joined?,
        () = stop.cancelled() => return Ok(()),
        () = config.drain_and_exit.cancelled() => return Ok(()),
        () = config.restart.cancelled() => return Ok(()),
    };
    persisted.save(&paths)?;
    let target = ClusterTarget::for_agent(&addresses, &identity)?;

    let node_tls = NodeTls::new(&identity)
        .map_err(AgentError::io("use the key in", &paths.identity_file()))?;

    // First, because it serves from its stored routes and needs nothing that follows.
    let gateway = start_gateway(&config, &paths, tls.as_ref(), node_tls).await?.map(Arc::new);
    let host = blocking({
        let (config, paths) = (config.clone(), paths.clone());
        move || HostServices::open(&config, &paths)
    })
    .propagate_panic()
    .await?;
    let metrics_listener = match config.metrics {
        Some(address) => Some(metrics::listen(address).await?),
        None => None,
    };
    let mlflow_listener = MlflowListener::bind(&paths).await?;

    let (inbox, inputs) = ReconcilerInbox::channel();
    let core = AgentCore::new(paths.load_desired_set_version());
    let (tasks, watchdog) = TaskSpawner::start(stop.child_token())
        .map_err(AgentError::io("start the control thread for", &paths.root))?;
    let client = Arc::new(CoordinatorClient::new(&target));
    let usage_uploader =
        gateway.clone().map(|gateway| Arc::new(UsageUploader::new(gateway, client.clone())));
    let agent = Components {
        registry: Arc::new(WorkerRegistry::new(
            persisted.agent.clone(),
            &paths,
            tasks.stop.clone(),
        )?),
        host: Arc::new(host.processes),
        stores: Arc::new(LocalStores {
            files: host.file_cache,
            input_sharing: Arc::new(host.input_sharing),
            environments: host.environments,
            containers: Arc::new(host.containers),
            images: Arc::new(ImageTracker::open(paths.image_usage_file())),
        }),
        devices: host.devices,
        usage_uploader,
        gateway,
        gateway_certificate: tls.as_ref().map(GatewayTls::report),
        mlflow: mlflow_listener.access.clone(),
        mount_scanner: Arc::new(MountScanner::new(config.mounts.clone())),
        outbox: Arc::default(),
        inbox,
        client,
        tasks,
        watchdog,
        config: Arc::new(config),
        paths,
    };

    let workers = agent.worker_context();
    let upgrades = agent.upgrade_context();
    let recovered = blocking({
        let workers = workers.clone();
        move || adopt_workers(&workers)
    })
    .propagate_panic()
    .await?;
    blocking({
        let (containers, devices) = (agent.stores.containers.clone(), agent.devices.clone());
        let is_adopting = !recovered.is_empty();
        move || wait_for_probes(&containers, &devices, is_adopting)
    })
    .propagate_panic()
    .await?;

    tracing::info!(workers = recovered.len(), node = %agent.config.node, "agent started");
    // The session's first message must list every worker: the leader treats unlisted ones as gone.
    for worker in &recovered {
        // An empty update creates the worker's report.
        agent.outbox.update_later(&worker.key, |_| {});
    }

    let Components { config, paths, registry, tasks, .. } = &agent;
    start_services(&agent, metrics_listener, tls, mlflow_listener);
    let (cleanup_tx, cleanup_rx) = mpsc::unbounded_channel();
    tasks.spawn("removal", worker::clean_up_directories(workers.clone(), cleanup_rx));
    let renewals = renewal::renew_periodically(agent.renewal_context(), target.clone(), identity);
    tasks.spawn("renewal", renewals);

    let heartbeat_now = Arc::new(Notify::new());
    let reconciler = Reconciler {
        workers,
        logs: agent.log_context(),
        exec: agent.exec_context(),
        // `sync_file` is the function that flushes a file to disk.
        sync_batcher: Arc::new(SyncBatcher::new(config.sync_file, &paths.root)),
        cleanup_tx,
        heartbeat_now: heartbeat_now.clone(),
    };
    tasks.spawn("reconciler", reconciler::run(reconciler, core, recovered, inputs));
    tasks.spawn("signals", watch_workers(registry.clone()));

    start_session(&agent, upgrades, heartbeat_now, target, persisted, host.inventory)?;
    tasks.spawn("phase", publish_phase(agent.client.connected.subscribe(), config.phase.clone()));
    tasks.spawn(
        "leave",
        drain::stop_when_drained(
            config.drain_and_exit.clone(),
            config.leave_after.clone(),
            agent.client.connected.subscribe(),
            registry.clone(),
            stop.clone(),
        ),
    );

    let is_restart = stop.run_until_cancelled(wait_to_restart(&agent)).await.is_some();
    tasks.stop.cancel();
    shut_down(&agent, is_restart).await;
    drop(dir);
    Ok(())
}

/// Starts the tasks that serve the node's listeners and look after its container engine.
fn start_services(
    agent: &Components,
    metrics_listener: Option<TcpListener>,
    tls: Option<GatewayTls>,
    mlflow_listener: MlflowListener,
) {
    let Components { config, paths, registry, tasks, .. } = agent;
    if let Some(listener) = metrics_listener {
        tasks.spawn_io("metrics", metrics::serve(agent.metrics_context(), tasks.clone(), listener));
    }
    if let Some((tls, gateway)) = tls.zip(agent.gateway.as_ref()) {
        let (config, listen) = (config.clone(), gateway.address());
        let url_at = move |address: &str| config.public_gateway_url(listen, address);
        tasks.spawn("gateway-tls", tls.keep_current(url_at, agent.client.clone()));
    }
    if let Some(gateway) = &agent.gateway {
        let uploads = capture_upload::run(gateway.capture_spools(), agent.client.clone());
        tasks.spawn_io("capture-upload", uploads);
    }
    if let Some(uploader) = &agent.usage_uploader {
        tasks.spawn_io("usage-upload", Arc::clone(uploader).run());
    }
    tasks.spawn("relays", worker::run_relays(agent.worker_context()));
    tasks.spawn("input-prefetch", crate::input_prefetch::run(agent.worker_context()));
    tasks.spawn_io("mlflow", mlflow::serve(agent.mlflow_context(), mlflow_listener));

    tasks.spawn("containers", worker::remove_stray_containers(registry.clone(), paths.clone()));
    let (manager, images) = (agent.stores.containers.clone(), agent.stores.images.clone());
    tasks.spawn("images", containers::hold_kept_images(manager, images));
    tasks.spawn("engine", containers::poll_for_engine(agent.stores.containers.clone()));
}

/// Starts the gateway if the node has one.
async fn start_gateway(
    config: &AgentConfig,
    paths: &AgentPaths,
    tls: Option<&GatewayTls>,
    node_tls: NodeTls,
) -> Result<Option<Gateway>, AgentError> {
    let Some(address) = config.gateway else {
        // Without a gateway, nothing would upload or expire the records of an earlier one.
        match runyard_gateway::remove_capture_spools(&paths.gateway_dir()) {
            Ok(false) => {}
            Ok(true) => tracing::warn!(
                "started without `--gateway`; deleted any captured requests and labels that the \
                 earlier gateway had not uploaded"
            ),
            Err(error) => {
                tracing::warn!(%error, "failed to delete the captured requests of an earlier gateway");
            }
        }
        return Ok(None);
    };

    let mut options = GatewayOptions::new(address, paths.gateway_dir());
    options.url = config.gateway_url.as_ref().map(ToString::to_string).unwrap_or_default();
    options.listener = config.gateway_listener.clone();
    options.tls = tls.map(GatewayTls::server_config);
    options.node_tls = Some(node_tls);
    options.boot_id = runyard_runtime::clock::boot_id();
    options.leaving = config.drain_and_exit.clone();
    Ok(Some(Gateway::start(options).await?))
}

/// Finds the workers that an earlier agent process left. Blocks.
fn adopt_workers(ctx: &WorkerContext) -> Result<Vec<RecoveredWorker>, AgentError> {
    // Kill exec processes left in containers; their clients were disconnected when the previous
    // agent exited. Use a separate thread, because inspecting a process stuck in the kernel can
    // block, and adoption must not wait for that.
    let (done_tx, done_rx) = std::sync::mpsc::channel::<()>();
    let agent_id = ctx.registry.agent_id.clone();
    std::thread::spawn(move || {
        ExecProcesses::for_agent(&agent_id).signal(Signal::SIGKILL);
        drop(done_tx);
    });
    let _ = done_rx.recv_timeout(EXEC_KILL_TIMEOUT);

    let path = ctx.paths.worker_dirs();
    worker::adopt_all(ctx).map_err(AgentError::io("scan for workers in", &path))
}

/// Waits a limited time for the engine and GPU probes begun at startup, which may be slow or hang.
fn wait_for_probes(
    containers: &ContainerManager,
    devices: &DeviceManager,
    is_adopting: bool,
) -> Result<(), AgentError> {
    let timeout =
        |default: Duration| if is_adopting { PROBE_TIMEOUT_WHEN_ADOPTING } else { default };
    let started_at = Instant::now();
    containers.wait_for_first_probe(timeout(containers::FIRST_PROBE_TIMEOUT));
    let remaining = timeout(FIRST_POLL_TIMEOUT).saturating_sub(started_at.elapsed());
    Ok(devices.wait_for_first_poll(remaining)?)
}

/// Starts the heartbeat thread, the monitors whose results the session reports, and the session.
fn start_session(
    agent: &Components,
    upgrades: Arc<UpgradeContext>,
    heartbeat_now: Arc<Notify>,
    target: ClusterTarget,
    persisted: PersistedAgentState,
    inventory: StaticInventory,
) -> Result<(), AgentError> {
    let Components { devices, outbox, tasks, .. } = agent;
    let session_rejected = Arc::new(Notify::new());
    let (heartbeat_config, heartbeat_config_rx) = watch::channel(None);
    let heartbeat = agent.heartbeat_context(heartbeat_now, session_rejected.clone());
    let heartbeat_runtime = session::start_heartbeat(&heartbeat, heartbeat_config_rx)?;

    let (gpus_tx, gpus_rx) = watch::channel(Vec::new());
    let gpu_monitor =
        health::watch_gpus(devices.clone(), agent.registry.clone(), outbox.clone(), gpus_tx);
    tasks.spawn("telemetry", gpu_monitor);
    tasks.spawn("gpu-shares", worker::watch_gpu_shares(agent.worker_context(), gpus_rx.clone()));
    tasks.spawn("shell-load", worker::watch_shell_load(agent.worker_context()));
    tasks.spawn("uses", agent.device_usage_recorder().run());

    let cache = agent.cache_context();
    // Without this in its first message, the node would be taken to have space for any input.
    let input_space = health::measure_input_space(&cache);
    let (pressure_tx, pressure) =
        watch::channel(NodePressure { input_space, ..Default::default() });
    let (disk_fault_tx, disk_fault_rx) = watch::channel(String::new());
    tasks.spawn(
        "room",
        health::watch_pressure(cache.clone(), devices.clone(), disk_fault_rx, pressure_tx),
    );
    tasks.spawn("disk", health::watch_disk(agent.paths.root.clone(), disk_fault_tx));
    if let Some(interval) = agent.config.gpu_check_interval {
        tasks.spawn("checks", gpus::check_idle_devices(devices.clone(), interval));
    }
    tasks.spawn("expiry", expire(cache, outbox.clone(), agent.inbox.clone()));
    upgrade::resume(&upgrades);

    let session = CoordinatorSession {
        ctx: agent.session_context(),
        upgrade: upgrades.status.subscribe(),
        handlers: agent.request_handlers(upgrades),
        session_rejected,
        target,
        persisted,
        inventory,
        heartbeat_config,
        heartbeat_runtime,
        devices: gpus_rx,
        pressure,
        nonce: rand::random(),
    };
    tasks.spawn("session", session::run(session));
    Ok(())
}

/// Waits until a restart is requested and the gateway is ready for it. The agent works meanwhile.
async fn wait_to_restart(agent: &Components) {
    agent.config.restart.cancelled().await;
    if let Some(gateway) = &agent.gateway {
        tracing::info!("waiting for the gateway's requests before the restart");
        gateway.hand_over().await;
    }
}

/// Drains the gateway, saves device usage, and then stops all tasks. Workers keep running.
async fn shut_down(agent: &Components, is_restart: bool) {
    tracing::info!("agent stopping; workers keep running");
    // Drain while the session is still open: a node that is silent for two seconds becomes
    // unreachable.
    if let Some(gateway) = &agent.gateway {
        // The gateway's directory may be on a hung disk.
        let drain = |time| tokio::time::timeout(time + STOP_TIMEOUT, gateway.shutdown(time));
        if is_restart {
            // Clients are waiting for the next agent, which also uploads the captured requests.
            let _ = drain(Duration::ZERO).await;
        } else {
            let _ = drain(DRAIN_TIMEOUT).await;
            capture_upload::finish(&gateway.capture_spools(), &agent.client).await;
        }
    }
    if let Some(uploader) = &agent.usage_uploader {
        let _ = tokio::time::timeout(USAGE_UPLOAD_TIMEOUT, uploader.send_all()).await;
    }

    // Save the usage so far; the next agent process takes over reading the devices.
    let _ = tokio::time::timeout(STOP_TIMEOUT, agent.device_usage_recorder().save()).await;

    let TaskSpawner { stop, tracker, .. } = &agent.tasks;
    stop.cancel();
    tracker.close();
    if tokio::time::timeout(STOP_TIMEOUT, tracker.wait()).await.is_err() {
        tracing::debug!(left = tracker.len(), "timed out waiting for agent tasks to stop");
    }
}

async fn watch_workers(registry: Arc<WorkerRegistry>) {
    if let Err(error) = registry.watcher.run().await {
        // Workers are still polled every few seconds.
        tracing::error!(%error, "worker watcher failed; falling back to polling");
    }
}

async fn publish_phase(mut connected: watch::Receiver<bool>, phase: watch::Sender<AgentPhase>) {
    loop {
        let current = if *connected.borrow_and_update() {
            AgentPhase::Connected
        } else {
            AgentPhase::Disconnected
        };
        phase.send_replace(current);
        if connected.changed().await.is_err() {
            return;
        }
    }
}

/// Periodically expires workers that ended more than a day ago and whose logs the cluster does not
/// accept, and enforces the cache's age and size limits.
async fn expire(cache: Arc<CacheContext>, outbox: Arc<ReportOutbox>, inbox: ReconcilerInbox) {
    let mut tick = tokio::time::interval(EXPIRY_INTERVAL);
    loop {
        tick.tick().await;
        let ctx = cache.clone();
        if let Err(error) = blocking(move || cache::enforce_limits(&ctx)).await {
            tracing::error!(%error, "failed to enforce cache limits");
        }

        for (key, unique_name) in cache.registry.expirable(&outbox) {
            let paths = cache.paths.clone();
            if blocking(move || worker::is_expired(&paths, &unique_name)).await.unwrap_or(false) {
                inbox.send_input(CoreInput::Expired { key }).await;
            }
        }
    }
}
