//! What CI needs from the coordinator.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::DecisionRecord;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::v1::{Git, LogRecord, LogsRequest, SubmitRequest};
use runyard_replication::ReplicatedState;
use runyard_state::entity::PinnedVersion;
use runyard_state::{IdempotencyKey, SubmitRun};
use runyard_types::TaskKey;
use tokio::sync::mpsc;
use tonic::Status;

use crate::repositories::access::RepositoryAccess;
use crate::repositories::monitor::RepositoryMonitor;

/// The handles of the CI loops and the webhook route. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CiContext {
    pub replicated: ReplicatedState,
    pub store: Arc<BlobStore>,
    pub identity: Arc<ClusterIdentity>,
    /// How the last poll and delivery of each repository went.
    pub repositories: Arc<RepositoryMonitor>,
    pub repository_access: Arc<RepositoryAccess>,
    pub host: Arc<dyn CiHost>,
}

/// The parts of the server's API that CI calls, so that its runs are checked and shown like a user's.
#[tonic::async_trait]
pub trait CiHost: Debug + Send + Sync {
    /// Returns a context whose views of the state also hold the archived run or replicas that `target` names.
    async fn with_archived(&self, project: &str, target: &str) -> Result<CiContext, Status>;

    /// Validates a commit's submission, except for its secrets, and returns its command. Blocks.
    /// `pins` fixes the versions of some inputs.
    fn validate_commit_run(
        &self,
        request: &SubmitRequest,
        pins: &BTreeMap<String, PinnedVersion>,
        idempotency: IdempotencyKey,
        git: Git,
    ) -> Result<SubmitRun, Status>;

    /// Validates a user's earlier submission for a data trigger's run, including its secrets, and returns its command. Blocks.
    fn validate_repeated_run(
        &self,
        request: &SubmitRequest,
        pins: &BTreeMap<String, PinnedVersion>,
        idempotency: IdempotencyKey,
    ) -> Result<SubmitRun, Status>;

    /// Checks that the sweeps in the run's `start-with` entries exist and have the right metric.
    async fn check_earlier_sweeps(&self, run: &SubmitRun) -> Result<(), Status>;

    /// Returns a gate's decision record, or `None` if it has none that can be read. Blocks.
    fn decision_record(&self, gate: &TaskKey) -> Option<DecisionRecord>;

    /// Sends the requested log records to `sink`.
    async fn read_logs(&self, request: LogsRequest, sink: mpsc::Sender<Result<LogRecord, Status>>);
}
