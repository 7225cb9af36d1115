//! The handles that the parts of this module need from the coordinator.

use std::sync::Arc;

use runyard_blobs::{LocalStore, StoreError};
use runyard_leader::context::Leader;
use runyard_leader::soft_state::Live;
use runyard_pki::identity::Group;
use runyard_proto::agent::{CacheReport, CheckReport};
use runyard_proto::v1::LogPart;
use runyard_replication::Truth;
use runyard_types::{Digest, ProjectName};

use super::callbacks::Tickets;
use super::connectivity::Neighbours;
use super::exec_tunnel::Arrival;
use super::input_lookup::Surveys;
use crate::audit::Audit;
use crate::auth::failure_limiter::Guesses;
use crate::metrics::counters::Tally;

/// The handles that are needed to apply what agents report.
#[derive(Debug, Clone)]
pub(crate) struct ReportContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    pub(crate) store: Arc<LocalStore>,
    /// What has happened since it began.
    pub(crate) counters: Arc<Tally>,
}

impl Leader for ReportContext {
    fn live(&self) -> &Live {
        &self.live
    }

    fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError> {
        self.store.has_tree(project, root)
    }

    fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>> {
        self.store.merge_trees(project, roots)
    }
}

/// The handles that mount and image lookups use.
#[derive(Debug, Clone)]
pub(crate) struct InputLookupContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    /// What mounts hold.
    pub(crate) surveys: Arc<Surveys>,
}

/// The handles that connectivity probes use.
#[derive(Debug, Clone)]
pub(crate) struct ConnectivityContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    /// Who waits for what an agent finds on its host.
    pub(crate) checkups: Arc<Tickets<CheckReport>>,
    /// Whether nodes reach each other.
    pub(crate) connectivity: Arc<Neighbours>,
}

/// The handles that log readers use.
#[derive(Debug, Clone)]
pub(crate) struct LogReaderContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    pub(crate) store: Arc<LocalStore>,
    /// Readers of logs whose end an agent has.
    pub(crate) tails: Arc<Tickets<LogPart>>,
}

/// The handles that agent enrolment and sessions use.
#[derive(Debug, Clone)]
pub(crate) struct SessionContext {
    pub(crate) replicated: Truth,
    pub(crate) live: Arc<Live>,
    pub(crate) store: Arc<LocalStore>,
    /// Readers of logs whose end an agent has.
    pub(crate) tails: Arc<Tickets<LogPart>>,
    /// Who waits for what an agent finds on its host.
    pub(crate) checkups: Arc<Tickets<CheckReport>>,
    /// Who waits for what an agent keeps.
    pub(crate) caches: Arc<Tickets<CacheReport>>,
    /// Users who wait for an agent to let them into a worker.
    pub(crate) exec_tunnels: Arc<Tickets<Arrival>>,
    /// What mounts hold.
    pub(crate) surveys: Arc<Surveys>,
    pub(crate) group: Arc<Group>,
    /// Who asked this coordinator for what.
    pub(crate) audit: Arc<Audit>,
    /// Wrong tokens that it was shown.
    pub(crate) auth_failures: Arc<Guesses>,
    /// What has happened since it began.
    pub(crate) counters: Arc<Tally>,
}

impl SessionContext {
    /// Returns the subset of handles that makes up a [`ReportContext`].
    pub(crate) fn report_context(&self) -> ReportContext {
        ReportContext {
            replicated: self.replicated.clone(),
            live: Arc::clone(&self.live),
            store: Arc::clone(&self.store),
            counters: Arc::clone(&self.counters),
        }
    }
}
