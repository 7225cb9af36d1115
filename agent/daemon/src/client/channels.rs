//! The gRPC channels that all parts of the agent share. They are reopened for a renewed certificate
//! and for each new session; requests in flight finish on the old connections.

use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_transport::ClusterTarget;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::Channel;

/// Channels to the coordinators, authenticated with the agent's certificate.
#[derive(Debug)]
pub(crate) struct AgentChannels {
    open: Mutex<OpenChannels>,
    /// Incremented on each certificate renewal.
    renewed: watch::Sender<u64>,
    /// The runtime that drives the channels.
    runtime: Handle,
}

#[derive(Debug)]
struct OpenChannels {
    unary: Channel,
    bulk: Channel,
    uploads: Channel,
    exec: Channel,
    tails: Channel,
    tracking: Channel,
    artifacts: Channel,
}

impl OpenChannels {
    fn new(target: &ClusterTarget) -> Self {
        Self {
            unary: target.lazy_channel(),
            bulk: target.lazy_for_long_messages(),
            uploads: target.lazy_for_long_messages(),
            tracking: target.lazy_channel(),
            artifacts: target.lazy_for_long_messages(),
            exec: target.lazy_channel(),
            tails: target.lazy_channel(),
        }
    }
}

impl AgentChannels {
    /// Creates channels that connect on first use and run on the caller's runtime.
    pub(crate) fn new(target: &ClusterTarget) -> Self {
        Self {
            open: Mutex::new(OpenChannels::new(target)),
            renewed: watch::Sender::new(0),
            runtime: Handle::current(),
        }
    }

    /// Returns the channel for short requests, such as sealing log segments and fetching secrets.
    pub(crate) fn unary(&self) -> Channel {
        self.lock().unary.clone()
    }

    /// Returns the channel for blob chunks, which has its own connection.
    pub(crate) fn bulk(&self) -> Channel {
        self.lock().bulk.clone()
    }

    /// Returns the channel for workers' uploads, kept separate because each request of the next
    /// worker's download would queue behind megabytes of them.
    pub(crate) fn uploads(&self) -> Channel {
        self.lock().uploads.clone()
    }

    /// Returns the channel for exec sessions, kept separate so that a slow user blocks nothing
    /// else.
    pub(crate) fn exec(&self) -> Channel {
        self.lock().exec.clone()
    }

    /// Returns the channel for live logs, kept separate because backpressure from a paused reader
    /// fills the connection.
    pub(crate) fn log_tails(&self) -> Channel {
        self.lock().tails.clone()
    }

    /// Returns the channel for stages' MLflow requests, kept separate so that they cannot delay the
    /// agent's own.
    pub(crate) fn mlflow_tracking(&self) -> Channel {
        self.lock().tracking.clone()
    }

    /// Returns the channel for stages' MLflow artifacts, which can be large and be read slowly.
    pub(crate) fn mlflow_artifacts(&self) -> Channel {
        self.lock().artifacts.clone()
    }

    /// Makes later requests open new connections, with the current certificate of `target` and to
    /// the coordinator that last responded.
    pub(crate) fn reopen(&self, target: &ClusterTarget) {
        let _runtime = self.runtime.enter();
        *self.lock() = OpenChannels::new(target);
    }

    /// Reopens the channels after a certificate renewal, and notifies the tasks that have their own
    /// connections.
    pub(crate) fn reopen_after_renewal(&self, target: &ClusterTarget) {
        self.reopen(target);
        self.renewed.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that is notified on each certificate renewal.
    pub(crate) fn renewals(&self) -> watch::Receiver<u64> {
        self.renewed.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, OpenChannels> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
