//! Builds the context of each subsystem from the agent's shared components.

use std::sync::Arc;

use runyard_devices::DeviceManager;
use runyard_gateway::Gateway;
use runyard_proto::agent::GatewayCertificate;
use tokio::sync::{Notify, Semaphore, watch};

use crate::cache::CacheContext;
use crate::client::CoordinatorClient;
use crate::config::AgentConfig;
use crate::diagnostics::DiagnosticsContext;
use crate::exec::ExecContext;
use crate::health::metrics::MetricsContext;
use crate::inbox::ReconcilerInbox;
use crate::logs::{EarlySealLimit, LogContext, TailContext};
use crate::mlflow::{self, MlflowContext};
use crate::mounts::MountScanner;
use crate::outbox::ReportOutbox;
use crate::session::renewal::RenewalContext;
use crate::session::{HeartbeatContext, RequestHandlers, SessionContext};
use crate::state_dir::AgentPaths;
use crate::stores::LocalStores;
use crate::tasks::{LoopWatchdog, TaskSpawner};
use crate::upgrade::{self, UpgradeContext};
use crate::usage_upload::UsageUploader;
use crate::worker::{
    DeviceUsageRecorder, MlflowAccess, ProcessHost, WorkerContext, WorkerRegistry,
};

/// The long-lived components of a running agent. Only startup and shutdown see all of them; each
/// subsystem gets a context with the ones that it uses.
pub(super) struct Components {
    pub(super) config: Arc<AgentConfig>,
    pub(super) paths: AgentPaths,
    pub(super) host: Arc<ProcessHost>,
    pub(super) stores: Arc<LocalStores>,
    pub(super) devices: Arc<DeviceManager>,
    pub(super) gateway: Option<Arc<Gateway>>,
    /// Set if there is a gateway.
    pub(super) usage_uploader: Option<Arc<UsageUploader>>,
    pub(super) gateway_certificate: Option<watch::Receiver<Option<GatewayCertificate>>>,
    pub(super) mlflow: Arc<MlflowAccess>,
    pub(super) mount_scanner: Arc<MountScanner>,
    pub(super) registry: Arc<WorkerRegistry>,
    pub(super) outbox: Arc<ReportOutbox>,
    pub(super) inbox: ReconcilerInbox,
    pub(super) client: Arc<CoordinatorClient>,
    pub(super) tasks: TaskSpawner,
    pub(super) watchdog: LoopWatchdog,
}

impl Components {
    pub(super) fn worker_context(&self) -> Arc<WorkerContext> {
        Arc::new(WorkerContext {
            config: self.config.clone(),
            paths: self.paths.clone(),
            host: self.host.clone(),
            stores: self.stores.clone(),
            devices: self.devices.clone(),
            mlflow: self.mlflow.clone(),
            mount_scanner: self.mount_scanner.clone(),
            registry: self.registry.clone(),
            outbox: self.outbox.clone(),
            inbox: self.inbox.clone(),
            client: self.client.clone(),
            tasks: self.tasks.clone(),
        })
    }

    pub(super) fn log_context(&self) -> Arc<LogContext> {
        Arc::new(LogContext {
            paths: self.paths.clone(),
            outbox: self.outbox.clone(),
            client: self.client.clone(),
            devices: self.devices.clone(),
            early_seals: EarlySealLimit::default(),
            stop: self.tasks.stop.clone(),
        })
    }

    pub(super) fn mlflow_context(&self) -> Arc<MlflowContext> {
        Arc::new(MlflowContext {
            paths: self.paths.clone(),
            access: self.mlflow.clone(),
            registry: self.registry.clone(),
            client: self.client.clone(),
            tasks: self.tasks.clone(),
            request_permits: Arc::new(Semaphore::new(mlflow::REQUESTS_MAX)),
        })
    }

    pub(super) fn cache_context(&self) -> Arc<CacheContext> {
        Arc::new(CacheContext {
            paths: self.paths.clone(),
            stores: self.stores.clone(),
            registry: self.registry.clone(),
            bytes_max: self.config.cache_bytes,
            age_max: self.config.cache_age,
        })
    }

    pub(super) fn metrics_context(&self) -> Arc<MetricsContext> {
        Arc::new(MetricsContext {
            node: self.config.node.clone(),
            state_dir: self.paths.root.clone(),
            devices: self.devices.clone(),
            outbox: self.outbox.clone(),
            connected: self.client.connected.subscribe(),
        })
    }

    pub(super) fn renewal_context(&self) -> Arc<RenewalContext> {
        Arc::new(RenewalContext { paths: self.paths.clone(), client: self.client.clone() })
    }

    /// Builds the upgrade context. This also creates the upgrade status, so call it only once.
    pub(super) fn upgrade_context(&self) -> Arc<UpgradeContext> {
        Arc::new(UpgradeContext {
            paths: self.paths.clone(),
            installer: self.config.upgrades.clone(),
            status: watch::Sender::new(upgrade::load_status(&self.paths)),
            client: self.client.clone(),
            tasks: self.tasks.clone(),
        })
    }

    pub(super) fn heartbeat_context(
        &self,
        heartbeat_now: Arc<Notify>,
        session_rejected: Arc<Notify>,
    ) -> Arc<HeartbeatContext> {
        Arc::new(HeartbeatContext {
            node: self.config.node.clone(),
            state_dir: self.paths.root.clone(),
            watchdog: self.watchdog.clone(),
            inbox: self.inbox.clone(),
            heartbeat_now,
            session_rejected,
            stop: self.tasks.stop.clone(),
        })
    }

    pub(super) fn device_usage_recorder(&self) -> DeviceUsageRecorder {
        DeviceUsageRecorder {
            paths: self.paths.clone(),
            devices: self.devices.clone(),
            registry: self.registry.clone(),
        }
    }

    pub(super) fn session_context(&self) -> SessionContext {
        SessionContext {
            images: self.stores.images.clone(),
            cache: self.stores.files.clone(),
            config: self.config.clone(),
            paths: self.paths.clone(),
            host: self.host.clone(),
            containers: self.stores.containers.clone(),
            devices: self.devices.clone(),
            gateway: self.gateway.clone(),
            gateway_certificate: self.gateway_certificate.clone(),
            registry: self.registry.clone(),
            outbox: self.outbox.clone(),
            inbox: self.inbox.clone(),
            client: self.client.clone(),
        }
    }

    pub(super) fn request_handlers(&self, upgrade: Arc<UpgradeContext>) -> RequestHandlers {
        RequestHandlers {
            tasks: self.tasks.clone(),
            client: self.client.clone(),
            tail: self.tail_context(),
            diagnostics: self.diagnostics_context(),
            cache: self.cache_context(),
            exec: self.exec_context(),
            upgrade,
            renewal: self.renewal_context(),
            mount_scanner: self.mount_scanner.clone(),
            stage_users: self.config.stage_users.clone(),
            paths: self.paths.clone(),
        }
    }

    fn tail_context(&self) -> Arc<TailContext> {
        Arc::new(TailContext {
            paths: self.paths.clone(),
            registry: self.registry.clone(),
            agent_log: self.config.log.clone(),
            client: self.client.clone(),
        })
    }

    fn diagnostics_context(&self) -> Arc<DiagnosticsContext> {
        Arc::new(DiagnosticsContext {
            config: self.config.clone(),
            paths: self.paths.clone(),
            host: self.host.clone(),
            containers: self.stores.containers.clone(),
            input_sharing: self.stores.input_sharing.clone(),
            devices: self.devices.clone(),
            client: self.client.clone(),
        })
    }

    pub(super) fn exec_context(&self) -> Arc<ExecContext> {
        Arc::new(ExecContext {
            node: self.config.node.clone(),
            paths: self.paths.clone(),
            host: self.host.clone(),
            containers: self.stores.containers.clone(),
            registry: self.registry.clone(),
            client: self.client.clone(),
        })
    }
}
