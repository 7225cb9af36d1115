//! What the HTTP handlers need from the coordinator.

use std::fmt::Debug;
use std::sync::Arc;

use futures::stream::BoxStream;
use runyard_blobs::BlobStore;
use runyard_history::context::HistoryContext;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::v1::datasets_server::Datasets;
use runyard_proto::v1::fleet_server::Fleet;
use runyard_proto::v1::models_server::Models;
use runyard_proto::v1::runs_server::Runs;
use runyard_proto::v1::{AuditEntry, BackupChunk, Event, LogRecord, MoveBlobsResponse};
use runyard_replication::ReplicatedState;
use runyard_requests::auth::context::AuthContext;
use runyard_requests::auth::login_codes::LoginCodes;
use runyard_tracking::TrackingStore;
use runyard_types::{NodeName, WorkerKey};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The handles of the HTTP routes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WebContext {
    pub replicated: ReplicatedState,
    pub store: Arc<BlobStore>,
    pub tracking: TrackingStore,
    pub identity: Arc<ClusterIdentity>,
    pub login_codes: Arc<LoginCodes>,
    pub history: HistoryContext,
    pub auth: AuthContext,
    pub host: Arc<dyn WebHost>,
}

/// The parts of the server that the HTTP handlers call.
#[tonic::async_trait]
pub trait WebHost: Debug + Send + Sync {
    /// Returns a context whose views of the state also hold the archived run or replicas that `target` names.
    async fn with_archived(&self, project: &str, target: &str) -> Result<WebContext, Status>;

    fn runs(&self) -> Box<DynRuns>;

    fn fleet(&self) -> Box<DynFleet>;

    fn models(&self) -> Box<dyn Models>;

    fn datasets(&self) -> Box<dyn Datasets>;

    /// Sends a worker's log to `sink`, from the offset `from` to its current end.
    async fn read_log(
        &self,
        worker: WorkerKey,
        from: u64,
        sink: &mpsc::Sender<Result<LogRecord, Status>>,
    ) -> Result<(), Status>;

    /// Returns whether the node's agent has a session.
    fn is_connected(&self, node: &NodeName) -> bool;
}

/// The `Runs` service as a trait object.
pub type DynRuns = dyn Runs<
        EventsStream = BoxStream<'static, Result<Event, Status>>,
        LogsStream = BoxStream<'static, Result<LogRecord, Status>>,
    >;

/// The `Fleet` service as a trait object.
pub type DynFleet = dyn Fleet<
        AuditStream = ReceiverStream<Result<AuditEntry, Status>>,
        BackupStream = ReceiverStream<Result<BackupChunk, Status>>,
        MoveBlobsStream = ReceiverStream<Result<MoveBlobsResponse, Status>>,
    >;
