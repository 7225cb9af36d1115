//! The channels that all parts of the agent call by. A renewed certificate needs new connections, and so does a new
//! session: calls that are under way end on the old ones.

use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_transport::ClusterTarget;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::Channel;

/// The channels of the agent's certificate.
#[derive(Debug)]
pub(crate) struct AgentChannels {
    open: Mutex<OpenChannels>,
    /// Moves at each renewal.
    renewed: watch::Sender<u64>,
    /// What serves them.
    runtime: Handle,
}

#[derive(Debug)]
struct OpenChannels {
    unary: Channel,
    bulk: Channel,
    exec: Channel,
    tails: Channel,
}

impl OpenChannels {
    fn new(target: &ClusterTarget) -> Self {
        let (unary, bulk) = (target.lazy(), target.lazy_for_long_messages());
        Self { unary, bulk, exec: target.lazy(), tails: target.lazy() }
    }
}

impl AgentChannels {
    /// Channels that connect at their first call, served by the runtime of the caller.
    pub(crate) fn new(target: &ClusterTarget) -> Self {
        let (open, renewed) = (Mutex::new(OpenChannels::new(target)), watch::Sender::new(0));
        Self { open, renewed, runtime: Handle::current() }
    }

    /// Seals, secrets and the like: what is answered at once.
    pub(crate) fn unary(&self) -> Channel {
        self.lock().unary.clone()
    }

    /// Chunks, on a connection of their own.
    pub(crate) fn bulk(&self) -> Channel {
        self.lock().bulk.clone()
    }

    /// What users do inside of workers: as slow as they like, it holds up nothing else.
    pub(crate) fn exec(&self) -> Channel {
        self.lock().exec.clone()
    }

    /// Live logs. Whoever reads one may pause, and what is on its way to him then fills his connection.
    pub(crate) fn tails(&self) -> Channel {
        self.lock().tails.clone()
    }

    /// Has the next calls connect anew, with what `target` shows now and to whoever has answered it last.
    pub(crate) fn reopen(&self, target: &ClusterTarget) {
        let _runtime = self.runtime.enter();
        *self.lock() = OpenChannels::new(target);
    }

    /// The same for a renewed certificate, of which whoever has a connection of its own is told.
    pub(crate) fn renew(&self, target: &ClusterTarget) {
        self.reopen(target);
        self.renewed.send_modify(|count| *count += 1);
    }

    /// Changes at each renewal.
    pub(crate) fn renewals(&self) -> watch::Receiver<u64> {
        self.renewed.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, OpenChannels> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
