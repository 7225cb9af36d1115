//! The handles that outlive a leader's term, and the takeover with which a term begins.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use runyard_blobs::{BlobStore, StoreError};
use runyard_ci::repositories::access::RepositoryAccess;
use runyard_cluster::blob_migration_state::BlobMigration;
use runyard_cluster::local_health::disks::DiskMonitor;
use runyard_cluster::raft_transport::PeerTransport;
use runyard_datadir::directory::ServerIdentity;
use runyard_datadir::restored::spend_take_over;
use runyard_history::curves::SummaryCache;
use runyard_history::read_model::store::ReadModel;
use runyard_leader::node_timeouts::NodeTimeouts;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::failure_limiter::AuthFailureLimiter;
use runyard_requests::metrics::counters::EventCounters;
use runyard_tracking::TrackingStore;
use runyard_transport::task::blocking;

use super::ServerError;
use crate::context::ServerContext;

/// The handles that a coordinator has whether or not it is the leader.
#[derive(Debug, Clone)]
pub(crate) struct BaseContext {
    pub(super) data_dir: PathBuf,
    pub(super) replicated: ReplicatedState,
    pub(super) read_model: Arc<ReadModel>,
    pub(super) metric_summaries: Arc<SummaryCache>,
    /// This coordinator's keys and certificates.
    pub(super) identity: Arc<ClusterIdentity>,
    /// The git commit that this binary was built from.
    pub(super) commit: &'static str,
    /// Open on every peer, so that a new leader's index is nearly up to date. Only the leader
    /// writes.
    pub(super) store: Arc<BlobStore>,
    /// The MLflow tracking store of the term in which this coordinator leads.
    pub(super) leader_tracking: Arc<ArcSwapOption<TrackingStore>>,
    /// The identity that the data directory stores in `group.json`.
    pub(super) server_identity: Arc<ServerIdentity>,
    pub(super) audit: Arc<AuditLog>,
    pub(super) admission: Arc<AdmissionControl>,
    pub(super) disks: Arc<DiskMonitor>,
    pub(super) auth_failures: Arc<AuthFailureLimiter>,
    pub(super) counters: Arc<EventCounters>,
    pub(super) blob_migration: Arc<BlobMigration>,
    pub(super) repository_access: Arc<RepositoryAccess>,
    pub(super) node_timeouts: NodeTimeouts,
    pub(super) peer_transport: Option<PeerTransport>,
    /// The address at which other peers reach this one; `None` for a standalone coordinator.
    pub(super) peer_address: Option<String>,
}

impl BaseContext {
    /// Prepares to lead in `term`, or to run standalone, and returns the context. By then the state
    /// and the blob store include every write that any leader acknowledged.
    pub(crate) async fn take_over(&self, term: u64) -> Result<ServerContext, ServerError> {
        let started_at = Instant::now();
        let state = async {
            let view = self.replicated.linearizable_view().await;
            (view.map_err(|error| ServerError::NotLeading(error.to_string())), started_at.elapsed())
        };
        let blobs = async {
            let takeover = self.take_over_store(term).await;
            (takeover, started_at.elapsed())
        };
        // The two steps are independent, so run them concurrently.
        let ((view, state_after), (takeover, blobs_after)) = tokio::join!(state, blobs);

        let view = view?;
        if self.blob_migration.is_open_store_outdated(&view.state) {
            return Err(ServerError::NotLeading("the blobs have been moved".to_owned()));
        }
        // The packs that garbage collection has marked for deletion must not be used again.
        let condemned = runyard_controllers::collect::condemned::by_project(&view.state);
        drop(view);
        takeover?;
        let unindexed = self.run_on_store(move |store| {
            store.unindex_condemned_packs(&condemned);
            Ok(())
        });
        unindexed.await?;

        tracing::info!(term, ?state_after, ?blobs_after, "took over as leader");
        Ok(self.ctx())
    }

    /// Becomes the writer of the blob store.
    async fn take_over_store(&self, term: u64) -> Result<(), ServerError> {
        let data_dir = self.data_dir.clone();
        let takeover = self.run_on_store(move |store| {
            store.take_over_writing(term)?;
            Ok(spend_take_over(&data_dir))
        });
        Ok(takeover.await??)
    }

    /// Stops writing blobs for a term that has ended.
    pub(crate) fn resign(&self, term: u64) {
        self.store.resign(term);
    }

    /// Returns a context with empty leader state. This is enough for a follower, which has no agent
    /// sessions and writes no blobs.
    pub(super) fn ctx(&self) -> ServerContext {
        ServerContext {
            replicated: self.replicated.clone(),
            soft_state: Arc::new(LeaderSoftState::new().with_timeouts(self.node_timeouts)),
            store: Arc::clone(&self.store),
            tracking: runyard_mlflow::tracking::open(&self.replicated, &self.store),
            updates: Default::default(),
            log_tails: Arc::default(),
            check_reports: Arc::default(),
            cache_reports: Arc::default(),
            exec_tunnels: Arc::default(),
            fingerprint_lookups: Arc::default(),
            login_codes: Arc::default(),
            connectivity: Arc::default(),
            capture_writer: Arc::default(),
            read_model: Arc::clone(&self.read_model),
            metric_summaries: Arc::clone(&self.metric_summaries),
            identity: Arc::clone(&self.identity),
            commit: self.commit,
            audit: Arc::clone(&self.audit),
            admission: Arc::clone(&self.admission),
            disks: Arc::clone(&self.disks),
            auth_failures: Arc::clone(&self.auth_failures),
            counters: Arc::clone(&self.counters),
            blob_migration: Arc::clone(&self.blob_migration),
            gated_metrics: Arc::default(),
            repositories: Arc::default(),
            repository_access: Arc::clone(&self.repository_access),
            peer_transport: self.peer_transport.clone(),
        }
    }

    /// Runs a slow operation on the blob store on a blocking thread.
    pub(super) async fn run_on_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlobStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ServerError> {
        let store = Arc::clone(&self.store);
        blocking(move || work(&store))
            .await
            .map_err(ServerError::task_failed("opening the blob store"))?
            .map_err(|source| ServerError::Store {
                dir: self.store.dir().to_owned(),
                source: Box::new(source),
            })
    }
}
