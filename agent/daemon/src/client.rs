//! The connections through which every part of the agent calls the coordinators.

mod channels;
mod prefetch_queue;
mod transfers;

use runyard_blobs::RemoteStore;
use runyard_transport::ClusterTarget;
use runyard_types::ProjectName;
use tokio::runtime::Handle;
use tokio::sync::watch;

pub(crate) use channels::AgentChannels;
use prefetch_queue::PrefetchQueue;
use transfers::TransferPool;

/// The gRPC channels to the coordinators, and the limits on concurrent blob transfers.
#[derive(Debug)]
pub(crate) struct CoordinatorClient {
    pub(crate) channels: AgentChannels,
    pub(crate) transfers: TransferPool,
    pub(crate) prefetches: PrefetchQueue,
    /// Whether a session is open. Only the session sets it.
    pub(crate) connected: watch::Sender<bool>,
    /// The address at which other nodes reach this one. Each session sets it before its hello, so it is
    /// empty only while no worker can start.
    pub(crate) node_address: watch::Sender<String>,
    /// The keys that the replicas' relays accept. Each desired set replaces them.
    pub(crate) relay_clients: watch::Sender<Option<Vec<String>>>,
}

impl CoordinatorClient {
    /// Creates a client that connects on first use and is served by the caller's runtime.
    pub(crate) fn new(target: &ClusterTarget) -> Self {
        Self {
            channels: AgentChannels::new(target),
            transfers: TransferPool::new(Handle::current()),
            prefetches: PrefetchQueue::new(),
            connected: watch::Sender::new(false),
            node_address: watch::Sender::default(),
            relay_clients: watch::Sender::default(),
        }
    }

    /// Returns a client for the blobs of `project`.
    pub(crate) fn remote_store(&self, project: &ProjectName) -> RemoteStore {
        RemoteStore::new(self.channels.bulk(), project.clone())
    }
}
