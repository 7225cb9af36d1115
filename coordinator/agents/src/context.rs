//! The handles that the parts of this crate need from the coordinator.
//!
//! A *check report* holds an agent's host diagnostics or connectivity probes, and a *cache report*
//! describes its local caches.

use std::sync::Arc;

use runyard_blobs::tree::Overlay;
use runyard_blobs::{BlobStore, StoreError};
use runyard_leader::context::LeaderContext;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::{CacheReport, CheckReport};
use runyard_proto::v1::LogPart;
use runyard_replication::ReplicatedState;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::failure_limiter::AuthFailureLimiter;
use runyard_requests::metrics::counters::EventCounters;
use runyard_tracking::TrackingStore;
use runyard_types::{Digest, ProjectName};

use crate::callbacks::PendingCallbacks;
use crate::exec_tunnel::AgentStream;
use crate::input_lookup::FingerprintLookups;

/// The handles that are needed to apply what agents report.
#[derive(Debug, Clone)]
pub struct ReportContext {
    /// What MLflow clients have logged.
    pub tracking: TrackingStore,
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    pub store: Arc<BlobStore>,
    /// Event counts since startup.
    pub counters: Arc<EventCounters>,
}

impl LeaderContext for ReportContext {
    fn soft_state(&self) -> &LeaderSoftState {
        &self.soft_state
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

    fn overlay_trees(
        &self,
        project: &ProjectName,
        roots: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>> {
        self.store.overlay_trees(project, roots)
    }
}

/// The handles that log readers use.
#[derive(Debug, Clone)]
pub struct LogReaderContext {
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    pub store: Arc<BlobStore>,
    /// Readers waiting for a log tail from an agent.
    pub log_tails: Arc<PendingCallbacks<LogPart>>,
}

/// The handles that agent enrolment and sessions use.
#[derive(Debug, Clone)]
pub struct SessionContext {
    /// What MLflow clients have logged.
    pub tracking: TrackingStore,
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    pub store: Arc<BlobStore>,
    /// Readers waiting for a log tail from an agent.
    pub log_tails: Arc<PendingCallbacks<LogPart>>,
    /// Requests waiting for an agent's check report.
    pub check_reports: Arc<PendingCallbacks<CheckReport>>,
    /// Requests waiting for an agent's cache report.
    pub cache_reports: Arc<PendingCallbacks<CacheReport>>,
    /// Clients waiting for an agent to open an exec tunnel into a worker.
    pub exec_tunnels: Arc<PendingCallbacks<AgentStream>>,
    /// Lookups of mount fingerprints and image digests.
    pub fingerprint_lookups: Arc<FingerprintLookups>,
    pub identity: Arc<ClusterIdentity>,
    /// This coordinator's audit log.
    pub audit: Arc<AuditLog>,
    /// Rate limiter for invalid tokens.
    pub auth_failures: Arc<AuthFailureLimiter>,
    /// Event counts since startup.
    pub counters: Arc<EventCounters>,
}

impl SessionContext {
    /// Returns the subset of handles that makes up a [`ReportContext`].
    pub fn report_context(&self) -> ReportContext {
        ReportContext {
            tracking: self.tracking.clone(),
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            store: Arc::clone(&self.store),
            counters: Arc::clone(&self.counters),
        }
    }
}
