//! The agent's membership in the cluster: joining, the session stream, heartbeats, certificate
//! renewal and draining.

pub(crate) mod capture_job;
pub(crate) mod drain;
mod gate_job;
mod git_lookup;
mod heartbeat;
mod hello;
mod join;
mod node_address;
pub(crate) mod renewal;
mod replay;
mod requests;
mod routes;
mod stream;

use std::sync::Arc;

use runyard_blobs::BlobCache;
use runyard_devices::DeviceManager;
use runyard_gateway::Gateway;
use runyard_proto::agent::GatewayCertificate;
use tokio::sync::watch;

use heartbeat::HeartbeatConfig;
pub(crate) use heartbeat::{HeartbeatContext, start as start_heartbeat};
pub(crate) use hello::StaticInventory;
pub(crate) use join::{JoinedIdentity, load_or_join};
pub(crate) use requests::RequestHandlers;
pub(crate) use stream::{CoordinatorSession, run};

use crate::client::CoordinatorClient;
use crate::config::AgentConfig;
use crate::containers::{ContainerManager, ImageTracker};
use crate::inbox::ReconcilerInbox;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::worker::{ProcessHost, WorkerRegistry};

/// The node state that a session reports, and that desired sets update.
#[derive(Debug)]
pub(crate) struct SessionContext {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) paths: AgentPaths,
    pub(crate) host: Arc<ProcessHost>,
    pub(crate) containers: Arc<ContainerManager>,
    pub(crate) images: Arc<ImageTracker>,
    pub(crate) cache: Arc<BlobCache>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) gateway: Option<Arc<Gateway>>,
    pub(crate) gateway_certificate: Option<watch::Receiver<Option<GatewayCertificate>>>,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) outbox: Arc<ReportOutbox>,
    pub(crate) inbox: ReconcilerInbox,
    pub(crate) client: Arc<CoordinatorClient>,
}

impl SessionContext {
    fn gateway_certificate(&self) -> Option<GatewayCertificate> {
        self.gateway_certificate.as_ref()?.borrow().clone()
    }
}
