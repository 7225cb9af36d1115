//! The handles that the controllers need from the coordinator.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_agents::callbacks::PendingCallbacks;
use runyard_agents::connectivity::{ConnectivityContext, ConnectivityMonitor};
use runyard_agents::context::ReportContext;
use runyard_agents::input_lookup::{FingerprintLookups, InputLookupContext};
use runyard_blobs::BlobStore;
use runyard_history::context::HistoryContext;
use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::CheckReport;
use runyard_replication::ReplicatedState;
use runyard_requests::audit::AuditLog;
use runyard_requests::metrics::counters::EventCounters;
use runyard_state::StageRef;
use runyard_tracking::TrackingStore;
use runyard_types::TaskKey;

use crate::capture_writer::CaptureWriter;

/// The handles that the leader's controllers use.
#[derive(Debug, Clone)]
pub struct ControllerContext {
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    pub store: Arc<BlobStore>,
    /// What MLflow clients have logged.
    pub tracking: TrackingStore,
    /// Requests waiting for an agent's check report.
    pub check_reports: Arc<PendingCallbacks<CheckReport>>,
    /// Lookups of mount fingerprints and image digests.
    pub fingerprint_lookups: Arc<FingerprintLookups>,
    /// Results of connectivity probes between nodes.
    pub connectivity: Arc<ConnectivityMonitor>,
    pub capture_writer: Arc<CaptureWriter>,
    /// The stages that wait tentatively, each with a twin of its shards. Only the resolver uses it.
    pub tentative_twins: Arc<Mutex<BTreeMap<StageRef, TaskKey>>>,
    pub read_model: Arc<ReadModel>,
    pub identity: Arc<ClusterIdentity>,
    /// This coordinator's audit log.
    pub audit: Arc<AuditLog>,
    /// Event counts since startup.
    pub counters: Arc<EventCounters>,
}

impl ControllerContext {
    pub(crate) fn lock_tentative_twins(&self) -> MutexGuard<'_, BTreeMap<StageRef, TaskKey>> {
        self.tentative_twins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the subset of handles that makes up a [`HistoryContext`].
    pub fn history_context(&self) -> HistoryContext {
        HistoryContext {
            replicated: self.replicated.clone(),
            store: Arc::clone(&self.store),
            read_model: Arc::clone(&self.read_model),
        }
    }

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

    /// Returns the subset of handles that makes up an [`InputLookupContext`].
    pub(crate) fn input_lookup_context(&self) -> InputLookupContext {
        InputLookupContext {
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            fingerprint_lookups: Arc::clone(&self.fingerprint_lookups),
            identity: Arc::clone(&self.identity),
            audit: Arc::clone(&self.audit),
        }
    }

    /// Returns the subset of handles that makes up a [`ConnectivityContext`].
    pub(crate) fn connectivity_context(&self) -> ConnectivityContext {
        ConnectivityContext {
            replicated: self.replicated.clone(),
            soft_state: Arc::clone(&self.soft_state),
            check_reports: Arc::clone(&self.check_reports),
            connectivity: Arc::clone(&self.connectivity),
        }
    }
}
