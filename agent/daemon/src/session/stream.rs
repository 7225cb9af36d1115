//! The session stream: sends a hello, receives desired sets, sends reports, and reconnects when the
//! stream ends.

use std::sync::Arc;
use std::time::Duration;

use runyard_agent_core::{CoreInput, DecodedDesiredSet, parse_desired_set};
use runyard_blobs::client::LARGE_TREE_BYTES_MIN;
use runyard_devices::{DeviceInfo, HealthStatus};
use runyard_proto::agent as wire;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{FromAgent, Hello, ToAgent, from_agent, to_agent};
use runyard_proto::{MESSAGE_BYTES_MAX, SESSION_PROTOCOL, v1};
use runyard_runtime::clock;
use runyard_runtime::container::{ContainerEngine, EngineUnavailable};
use runyard_support::{error_chain, wall_ms};
use runyard_transport::retry::Backoff;
use runyard_transport::{ClusterTarget, membership, task};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::{
    HeartbeatConfig, RequestHandlers, SessionContext, StaticInventory, drain, node_address, routes,
};
use crate::gpus;
use crate::health::NodePressure;
use crate::state_dir::PersistedAgentState;

/// Capacity of the queue of messages to the coordinator.
const OUTGOING_MAX: usize = 16;
/// Interval between flushes of non-urgent reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the response to a hello, which takes one Raft commit.
const HELLO_TIMEOUT: Duration = Duration::from_secs(20);
/// Backoff between connection attempts. It starts short to recover quickly, for example from a
/// coordinator restart.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));
/// A session that lasted this long resets the backoff. Leaders can change within seconds, as during
/// an upgrade, and clients that follow a log wait for each reconnect.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(1);

/// The state needed to open and run sessions with the coordinator.
#[derive(Debug)]
pub(crate) struct CoordinatorSession {
    pub(crate) ctx: SessionContext,
    pub(crate) handlers: RequestHandlers,
    /// Notified by the heartbeat thread when the coordinator no longer knows the session.
    pub(crate) session_rejected: Arc<Notify>,
    pub(crate) target: ClusterTarget,
    pub(crate) persisted: PersistedAgentState,
    pub(crate) inventory: StaticInventory,
    pub(crate) heartbeat_config: watch::Sender<Option<HeartbeatConfig>>,
    /// The runtime of the heartbeat thread.
    pub(crate) heartbeat_runtime: Handle,
    pub(crate) devices: watch::Receiver<Vec<v1::Device>>,
    pub(crate) pressure: watch::Receiver<NodePressure>,
    /// The status of the latest upgrade order.
    pub(crate) upgrade: watch::Receiver<Option<wire::UpgradeReport>>,
    /// A random number that tells this agent process from others with the same identity.
    pub(crate) nonce: u64,
}

/// Keeps a session open until the agent stops.
pub(crate) async fn run(mut session: CoordinatorSession) {
    let mut failures = 0;
    loop {
        let mut opened_at = None;
        let result = session.run_once(&mut opened_at).await;
        session.ctx.client.connected.send_replace(false);
        session.heartbeat_config.send_replace(None);
        session.ctx.client.prefetches.replace(Vec::new());

        failures = consecutive_failures(failures, opened_at.as_ref().map(Instant::elapsed));
        match result {
            Ok(reason) => tracing::info!(why = reason, "session ended"),
            Err(status) => {
                if let Some(gateway) = &session.ctx.gateway
                    && membership::is_denial(&status)
                {
                    gateway.mark_removed();
                }
                tracing::info!(%status, failed = failures, "session failed; reconnecting")
            }
        }
        tokio::time::sleep(RECONNECT_BACKOFF.delay(failures, rand::random())).await;
        failures = failures.saturating_add(1);
    }
}

/// Returns the count of consecutive failures after an attempt. `open_for` is how long its session
/// lasted, if one was opened.
fn consecutive_failures(failures: u32, open_for: Option<Duration>) -> u32 {
    if open_for.is_some_and(|open_for| open_for >= BACKOFF_RESET_AFTER) { 0 } else { failures }
}

impl CoordinatorSession {
    /// Runs one session. Sets `opened_at` when the hello is acknowledged, which may take long on an
    /// overloaded coordinator.
    async fn run_once(&mut self, opened_at: &mut Option<Instant>) -> Result<&'static str, Status> {
        // Subscribe before connecting, so that a concurrent renewal is not missed.
        let mut renewals = self.ctx.client.channels.renewals();
        let channel = self.connect().await?;
        node_address::refresh(&self.ctx, &self.target).await?;

        let (sender, receiver) = mpsc::channel(OUTGOING_MAX);
        self.advance_session_counter();
        // Watch the engine before building the hello, which alone reports it, so that no change is missed.
        let engine = self.ctx.containers.changes();
        self.pressure.mark_unchanged();
        self.upgrade.mark_unchanged();
        self.ctx.outbox.begin_session();
        let hello = FromAgent { message: Some(from_agent::Message::Hello(self.build_hello())) };
        // Does not block: the queue is still empty.
        let _ = sender.send(hello).await;

        let mut client =
            AgentClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let opening = client.session(ReceiverStream::new(receiver));
        let timed_out =
            |_| Status::deadline_exceeded("timed out waiting for the response to the hello");
        let mut incoming =
            tokio::time::timeout(HELLO_TIMEOUT, opening).await.map_err(timed_out)??.into_inner();
        *opened_at = Some(Instant::now());

        // The other connections may still lead to a former leader, which would then receive the
        // responses to this leader's requests.
        self.ctx.client.channels.reopen(&self.target);
        // Must precede this session's heartbeats and desired sets.
        self.ctx.inbox.send_input(CoreInput::Connected).await;

        // Cancel-safe: the first branch to finish ends the session, and the next hello marks every
        // report as unsent again.
        tokio::select! {
            result = self.handle_messages(&mut incoming, &channel) => {
                result.map(|()| "closed by the coordinator")
            }
            result = self.send_reports(sender, engine) => result,
            // Only a new connection can present the new certificate.
            _ = renewals.changed() => Ok("reconnecting with the renewed certificate"),
            () = node_address::outdated(&self.ctx, &self.target) => Ok("the node's address has changed"),
            () = self.session_rejected.notified() => {
                Err(Status::aborted("the coordinator no longer recognizes the session"))
            }
        }
    }

    /// Opens a connection that is driven by the heartbeat thread.
    async fn connect(&self) -> Result<Channel, Status> {
        let target = self.target.clone();
        let connecting = {
            let _runtime = self.heartbeat_runtime.enter();
            task::spawn("connect", async move { target.connect().await })
        };
        let connected = connecting.await.map_err(|_| Status::cancelled("the agent is stopping"))?;
        connected.map_err(|error| Status::unavailable(error_chain(&error)))
    }

    fn advance_session_counter(&mut self) {
        // A power failure may lose the saved counter; the clock then keeps it increasing.
        self.persisted.session_counter = (self.persisted.session_counter + 1).max(wall_ms());
        self.persisted.addresses = self.target.addresses();
        if let Err(error) = self.persisted.save(&self.ctx.paths) {
            tracing::warn!(%error, "failed to save session counter");
        }
    }

    fn build_hello(&self) -> Hello {
        let ctx = &self.ctx;
        let applied = ctx.paths.load_desired_set_version();
        Hello {
            node: ctx.config.node.to_string(),
            boot_id: clock::boot_id(),
            process_nonce: self.nonce,
            session_counter: self.persisted.session_counter,
            generation: applied.generation,
            index: applied.index,
            inventory: Some(self.inventory.to_message(ctx)),
            workers: ctx.outbox.reports_for_hello(),
            version: ctx.config.version.clone(),
            protocol: SESSION_PROTOCOL,
            // Supports workers that wait for a predecessor's resources.
            chains: true,
            health: Some(health(ctx, &mut self.pressure.clone(), &mut self.upgrade.clone())),
            // Supports mount fingerprints and exec sessions.
            surveys: true,
            enters: true,
            upgrades: ctx.config.upgrades.is_some(),
            authorities: self.target.trusted_pins().iter().map(ToString::to_string).collect(),
            // Supports node-to-node probes.
            meets: true,
            // Supports separate caches for the runs of forks.
            cache_scopes: true,
            watches_preparation: true,
            runs_evaluation_servers: true,
            runs_capture_jobs: true,
            pipeline_version: 2,
        }
    }

    async fn handle_messages(
        &self,
        incoming: &mut Streaming<ToAgent>,
        channel: &Channel,
    ) -> Result<(), Status> {
        while let Some(message) = incoming.message().await? {
            match message.message {
                Some(to_agent::Message::Welcome(welcome)) => self.on_welcome(&welcome, channel),
                Some(to_agent::Message::Desired(set)) => self.apply_desired_set(set).await,
                Some(to_agent::Message::InputPrefetch(list)) => {
                    self.ctx.client.prefetches.replace(list.trees);
                }
                Some(to_agent::Message::Tail(request)) => self.handlers.tail(request),
                Some(to_agent::Message::CurvesViewed(viewed)) => {
                    crate::logs::mark_curves_viewed(&self.handlers.tail, &viewed);
                }
                Some(to_agent::Message::Check(request)) => self.handlers.run_diagnostics(request),
                Some(to_agent::Message::Cache(request)) => self.handlers.cache(request),
                Some(to_agent::Message::Stacks(request)) => self.handlers.stacks(request),
                Some(to_agent::Message::CaptureJob(request)) => self.handlers.capture_job(request),
                Some(to_agent::Message::Replay(request)) => {
                    self.handlers.replay(self.ctx.gateway.clone(), request);
                }
                Some(to_agent::Message::Survey(request)) => {
                    self.handlers.resolve_digest_or_commit(request)
                }
                Some(to_agent::Message::Enter(request)) => self.handlers.exec(request),
                Some(to_agent::Message::Upgrade(order)) => self.handlers.upgrade(order),
                Some(to_agent::Message::Renew(_)) => self.handlers.renew_certificate(&self.target),
                // An unknown message from a newer coordinator.
                None => {}
            }
        }
        Ok(())
    }

    fn on_welcome(&self, welcome: &wire::Welcome, channel: &Channel) {
        tracing::info!(session = welcome.session, "session opened");
        self.target.add_addresses(&welcome.addresses);
        self.save_addresses();
        if let Some(seconds) = welcome.leave_after_s {
            self.ctx.config.leave_after.get_or_init(|| Duration::from_secs(seconds));
        }
        self.ctx.client.connected.send_replace(true);

        let interval = Duration::from_millis(welcome.heartbeat_ms.clamp(100, 60_000));
        let (session, channel) = (welcome.session.clone(), channel.clone());
        self.heartbeat_config.send_replace(Some(HeartbeatConfig { session, interval, channel }));
    }

    /// Saves the current coordinator addresses. By the next restart, all earlier addresses may be
    /// gone.
    fn save_addresses(&self) {
        let updated =
            PersistedAgentState { addresses: self.target.addresses(), ..self.persisted.clone() };
        if updated.addresses != self.persisted.addresses
            && let Err(error) = updated.save(&self.ctx.paths)
        {
            tracing::warn!(%error, "failed to save new coordinator addresses");
        }
    }

    async fn apply_desired_set(&self, mut set: wire::DesiredSet) {
        let ctx = &self.ctx;
        let routes = std::mem::take(&mut set.routes);
        let kept_images = std::mem::take(&mut set.kept_images);
        let relay_clients = std::mem::take(&mut set.relay_clients);
        let DecodedDesiredSet { set, specs, save_timeouts_ms } = parse_desired_set(set);
        // The core makes the same check in memory. Repeat it here so that the specs and routes of a
        // stale set are ignored too.
        if set.version < ctx.paths.load_desired_set_version() {
            tracing::warn!(at = ?set.version, "ignoring stale desired set");
            return;
        }

        ctx.images.retention.keep(&kept_images);
        for (key, spec) in specs {
            ctx.registry.upsert_worker(&key, spec);
        }
        for (key, save_ms) in save_timeouts_ms {
            if let Some(worker) = ctx.registry.get(&key) {
                worker.set_checkpoint_grace_ms(save_ms);
            }
        }
        ctx.client.relay_clients.send_replace(Some(relay_clients));
        if let Some(gateway) = &ctx.gateway {
            gateway.set_routes(routes::parse_routes(&routes, set.version.generation));
        }
        ctx.inbox.send_input(CoreInput::Desired(set)).await;
    }

    /// Sends urgent reports immediately, and other reports and telemetry every second. Repeats the
    /// hello when the inventory changes, or returns why that takes a new session.
    async fn send_reports(
        &self,
        sender: mpsc::Sender<FromAgent>,
        mut engine: watch::Receiver<Result<ContainerEngine, EngineUnavailable>>,
    ) -> Result<&'static str, Status> {
        let ctx = &self.ctx;
        let mut tick = tokio::time::interval(REPORT_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut devices = self.devices.clone();
        let (mut pressure, mut upgrade) = (self.pressure.clone(), self.upgrade.clone());
        let mut gateway_changes = ctx.gateway.as_deref().map(runyard_gateway::Gateway::changes);
        let mut reported_revisions = Vec::new();
        let mut reported_trees = None;
        let mut reported_certificate = None;

        loop {
            // Cancel-safe: each branch only observes.
            let (is_tick, is_gateway_due) = tokio::select! {
                () = ctx.outbox.wait_until_due() => (false, false),
                () = gateway_changed(&mut gateway_changes) => (false, true),
                _ = tick.tick() => (true, true),
                Ok(()) = engine.changed() => {
                    send(&sender, from_agent::Message::Hello(self.build_hello())).await?;
                    continue;
                }
            };

            let mut extra = wire::Report::default();
            if is_tick && devices.has_changed().unwrap_or(false) {
                devices.mark_unchanged();
                extra.devices = gpus::inventory(&ctx.devices);
            }
            // Repeat the shutdown notice on every tick: the coordinator may fail to apply it, and
            // time is short.
            let is_leaving = ctx.config.drain_and_exit.is_cancelled();
            let has_health_changed = pressure.has_changed().unwrap_or(false)
                || upgrade.has_changed().unwrap_or(false)
                || ctx.gateway_certificate() != reported_certificate;
            if is_tick && (is_leaving || has_health_changed) {
                let health = health(ctx, &mut pressure, &mut upgrade);
                reported_certificate.clone_from(&health.gateway_certificate);
                extra.health = Some(health);
            }
            if is_gateway_due && let Some(gateway) = &ctx.gateway {
                let replicas_in_use = gateway.replicas_in_use();
                extra.gateway = Some(wire::GatewayStatus { replicas_in_use });
                let current = routes::reports(gateway);
                if current != reported_revisions {
                    extra.revisions.clone_from(&current);
                    reported_revisions = current;
                }
            }

            let mut next = ctx.outbox.take(is_tick);
            if extra != wire::Report::default() {
                let report = next.get_or_insert_with(wire::Report::default);
                report.devices = extra.devices;
                report.revisions = extra.revisions;
                report.health = extra.health;
                report.gateway = extra.gateway;
            }

            // The leader places the readers of an output as soon as it has the result.
            if is_tick || next.as_ref().is_some_and(has_large_output) {
                let trees = Some(cached_trees(ctx));
                if trees != reported_trees {
                    next.get_or_insert_default().cached_trees.clone_from(&trees);
                    reported_trees = trees;
                }
            }

            while let Some(mut report) = next {
                if frees_unhealthy_device(&report, &ctx.devices.inventory()) {
                    report.devices = gpus::inventory(&ctx.devices);
                }
                send(&sender, from_agent::Message::Report(report)).await?;
                next = ctx.outbox.take(is_tick);
            }
        }
    }
}

fn has_large_output(report: &wire::Report) -> bool {
    let mut outputs = report.workers.iter().flat_map(|worker| &worker.outputs);
    outputs.any(|output| output.bytes >= LARGE_TREE_BYTES_MIN)
}

fn cached_trees(ctx: &SessionContext) -> wire::CachedTrees {
    let trees = ctx.cache.cached_trees().into_iter();
    wire::CachedTrees { bytes: trees.map(|(root, bytes)| (root.to_string(), bytes)).collect() }
}

/// Returns whether `report` is about to free a device that may be faulty. The leader must learn of
/// the fault by then, since other tasks are waiting for the device.
fn frees_unhealthy_device(report: &wire::Report, devices: &[DeviceInfo]) -> bool {
    let has_faulty_device =
        devices.iter().any(|device| matches!(device.health, HealthStatus::Faulty(_)));
    report.workers.iter().any(|worker| {
        // `struck` describes a device fault that hit the worker.
        let had_device_fault = !worker.struck.is_empty();
        let frees_devices = worker.has_exited || worker.phase() == wire::Phase::Released;
        had_device_fault || (has_faulty_device && frees_devices)
    })
}

/// Builds the node's health report.
fn health(
    ctx: &SessionContext,
    pressure: &mut watch::Receiver<NodePressure>,
    upgrade: &mut watch::Receiver<Option<wire::UpgradeReport>>,
) -> wire::NodeHealth {
    let pressure = pressure.borrow_and_update().clone();
    let upgrade = upgrade.borrow_and_update().clone();
    let leaving = ctx.config.drain_and_exit.is_cancelled();
    let problem = if leaving { drain::REASON.to_owned() } else { pressure.reason };
    wire::NodeHealth {
        trouble: problem,
        leaving,
        upgrade,
        owners: pressure.largest_disk_users,
        input_space: pressure.input_space,
        gateway_certificate: ctx.gateway_certificate(),
    }
}

async fn send(
    sender: &mpsc::Sender<FromAgent>,
    message: from_agent::Message,
) -> Result<(), Status> {
    let sent = sender.send(FromAgent { message: Some(message) }).await;
    sent.map_err(|_| Status::unavailable("the coordinator closed the report stream"))
}

async fn gateway_changed(changes: &mut Option<watch::Receiver<u64>>) {
    let changed = match changes {
        Some(changes) => changes.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_backoff_resets_after_session_of_a_few_seconds() {
        assert_eq!(consecutive_failures(6, Some(Duration::from_secs(2))), 0);
        assert_eq!(
            consecutive_failures(6, Some(Duration::from_millis(100))),
            6,
            "it was sent away"
        );
        assert_eq!(consecutive_failures(6, None), 6, "however long it has waited for its answer");
    }

    #[test]
    fn report_that_frees_unhealthy_device_is_detected_for_any_outcome() {
        let report = |phase: wire::Phase, struck: &str| wire::Report {
            workers: vec![wire::WorkerReport {
                phase: phase as i32,
                struck: struck.into(),
                ..wire::WorkerReport::default()
            }],
            ..wire::Report::default()
        };
        let well = DeviceInfo::default();
        let ill =
            DeviceInfo { health: HealthStatus::Faulty("XID 94".into()), ..DeviceInfo::default() };
        let devices = [well.clone(), ill];
        assert!(frees_unhealthy_device(&report(wire::Phase::Released, ""), &devices));
        let mut exited = report(wire::Phase::Publishing, "");
        exited.workers[0].has_exited = true;
        assert!(frees_unhealthy_device(&exited, &devices));
        assert!(
            !frees_unhealthy_device(&report(wire::Phase::Running, ""), &devices),
            "it keeps its device"
        );
        assert!(!frees_unhealthy_device(&report(wire::Phase::Released, ""), &[well]));
        assert!(frees_unhealthy_device(&report(wire::Phase::Running, "XID 79"), &[]));
    }
}
