//! The full set of a coordinator's handles.
//!
//! Only `api`, `startup` and the wiring in `ci`, `mlflow` and `web` use [`ServerContext`]. Every other part takes the handles it needs,
//! or a small context of its own, which the methods here derive.

use std::sync::Arc;

use runyard_agents::callbacks::PendingCallbacks;
use runyard_agents::connectivity::ConnectivityMonitor;
use runyard_agents::context::{LogReaderContext, SessionContext};
use runyard_agents::exec_tunnel::AgentStream;
use runyard_agents::input_lookup::FingerprintLookups;
use runyard_blobs::BlobStore;
use runyard_ci::repositories::access::RepositoryAccess;
use runyard_ci::repositories::monitor::RepositoryMonitor;
use runyard_cluster::blob_migration_state::BlobMigration;
use runyard_cluster::context::ClusterContext;
use runyard_cluster::local_health::disks::DiskMonitor;
use runyard_cluster::raft_transport::PeerTransport;
use runyard_controllers::capture_writer::CaptureWriter;
use runyard_controllers::context::ControllerContext;
use runyard_history::context::HistoryContext;
use runyard_history::curves::SummaryCache;
use runyard_history::gate_results::GatedMetricCache;
use runyard_history::lookup;
use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::{CacheReport, CheckReport};
use runyard_proto::v1::LogPart;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::context::AuthContext;
use runyard_requests::auth::failure_limiter::AuthFailureLimiter;
use runyard_requests::auth::login_codes::LoginCodes;
use runyard_requests::metrics::counters::EventCounters;
use runyard_requests::proposals::SerialUpdates;
use runyard_tracking::TrackingStore;
use tonic::Status;

/// Handles to every part of the coordinator. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ServerContext {
    pub(crate) replicated: ReplicatedState,
    pub(crate) updates: SerialUpdates,
    pub(crate) soft_state: Arc<LeaderSoftState>,
    pub(crate) store: Arc<BlobStore>,
    /// What MLflow clients have logged.
    pub(crate) tracking: TrackingStore,
    /// Readers waiting for a log tail from an agent.
    pub(crate) log_tails: Arc<PendingCallbacks<LogPart>>,
    /// Requests waiting for an agent's check report.
    pub(crate) check_reports: Arc<PendingCallbacks<CheckReport>>,
    /// Requests waiting for an agent's cache report.
    pub(crate) cache_reports: Arc<PendingCallbacks<CacheReport>>,
    /// Clients waiting for an agent to open an exec tunnel into a worker.
    pub(crate) exec_tunnels: Arc<PendingCallbacks<AgentStream>>,
    /// Lookups of mount fingerprints and image digests.
    pub(crate) fingerprint_lookups: Arc<FingerprintLookups>,
    /// Results of connectivity probes between nodes.
    pub(crate) connectivity: Arc<ConnectivityMonitor>,
    pub(crate) capture_writer: Arc<CaptureWriter>,
    pub(crate) read_model: Arc<ReadModel>,
    pub(crate) metric_summaries: Arc<SummaryCache>,
    pub(crate) identity: Arc<ClusterIdentity>,
    /// The git commit that the binary was built from; empty if it is unknown.
    pub(crate) commit: &'static str,
    /// This coordinator's audit log.
    pub(crate) audit: Arc<AuditLog>,
    /// The transport to the other coordinators; `None` if there can be none.
    pub(crate) peer_transport: Option<PeerTransport>,
    /// Limits on concurrent work.
    pub(crate) admission: Arc<AdmissionControl>,
    /// Free space on this coordinator's disks.
    pub(crate) disks: Arc<DiskMonitor>,
    /// Rate limiter for invalid tokens.
    pub(crate) auth_failures: Arc<AuthFailureLimiter>,
    /// The unused one-time codes for logging in to the web UI.
    pub(crate) login_codes: Arc<LoginCodes>,
    /// Event counts since startup.
    pub(crate) counters: Arc<EventCounters>,
    /// The migration of blobs to a shared directory.
    pub(crate) blob_migration: Arc<BlobMigration>,
    /// The metrics of the gates that lists of runs have shown.
    pub(crate) gated_metrics: Arc<GatedMetricCache>,
    /// How the last poll and delivery of each repository went.
    pub(crate) repositories: Arc<RepositoryMonitor>,
    pub(crate) repository_access: Arc<RepositoryAccess>,
}

impl ServerContext {
    /// Returns the subset of handles that makes up a [`HistoryContext`].
    pub(crate) fn history_context(&self) -> HistoryContext {
        HistoryContext {
            replicated: self.replicated.clone(),
            store: Arc::clone(&self.store),
            read_model: Arc::clone(&self.read_model),
        }
    }

    /// Returns the subset of handles that makes up an [`AuthContext`].
    pub(crate) fn auth_context(&self) -> AuthContext {
        AuthContext {
            replicated: self.replicated.clone(),
            audit: Arc::clone(&self.audit),
            admission: Arc::clone(&self.admission),
            auth_failures: Arc::clone(&self.auth_failures),
            latency: Arc::clone(&self.counters.latency),
        }
    }

    /// Returns the subset of handles that makes up a [`LogReaderContext`].
    pub(crate) fn log_reader_context(&self) -> LogReaderContext {
        LogReaderContext {
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            log_tails: Arc::clone(&self.log_tails),
        }
    }

    /// Returns the subset of handles that makes up a [`SessionContext`].
    pub(crate) fn session_context(&self) -> SessionContext {
        SessionContext {
            tracking: self.tracking.clone(),
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            log_tails: Arc::clone(&self.log_tails),
            check_reports: Arc::clone(&self.check_reports),
            cache_reports: Arc::clone(&self.cache_reports),
            exec_tunnels: Arc::clone(&self.exec_tunnels),
            fingerprint_lookups: Arc::clone(&self.fingerprint_lookups),
            identity: Arc::clone(&self.identity),
            audit: Arc::clone(&self.audit),
            auth_failures: Arc::clone(&self.auth_failures),
            counters: Arc::clone(&self.counters),
        }
    }

    /// Returns the subset of handles that makes up a [`ClusterContext`].
    pub(crate) fn cluster_context(&self) -> ClusterContext {
        ClusterContext {
            tracking: self.tracking.clone(),
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            identity: Arc::clone(&self.identity),
            audit: Arc::clone(&self.audit),
            peer_transport: self.peer_transport.clone(),
            admission: Arc::clone(&self.admission),
            disks: Arc::clone(&self.disks),
            auth_failures: Arc::clone(&self.auth_failures),
            blob_migration: Arc::clone(&self.blob_migration),
        }
    }

    /// Returns the subset of handles that makes up a [`ControllerContext`].
    pub(crate) fn controller_context(&self) -> ControllerContext {
        ControllerContext {
            tracking: self.tracking.clone(),
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            check_reports: Arc::clone(&self.check_reports),
            fingerprint_lookups: Arc::clone(&self.fingerprint_lookups),
            connectivity: Arc::clone(&self.connectivity),
            capture_writer: Arc::clone(&self.capture_writer),
            tentative_twins: Arc::default(),
            read_model: Arc::clone(&self.read_model),
            identity: Arc::clone(&self.identity),
            audit: Arc::clone(&self.audit),
            counters: Arc::clone(&self.counters),
        }
    }
}

impl ServerContext {
    /// Returns a copy whose views of the state also hold the archived run or replicas that `target` names.
    pub(crate) async fn with_archived(&self, project: &str, target: &str) -> Result<Self, Status> {
        let replicated = lookup::load_archived(&self.history_context(), project, target).await?;
        Ok(Self { replicated, ..self.clone() })
    }

    /// Returns a copy whose views of the state also hold the archived run that produced a model version.
    pub(crate) async fn with_model_origin(
        &self,
        project: &str,
        model: &str,
        selector: &str,
    ) -> Result<Self, Status> {
        let replicated =
            lookup::load_model_origin(&self.history_context(), project, model, selector).await?;
        Ok(Self { replicated, ..self.clone() })
    }
}
