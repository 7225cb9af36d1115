//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_replication::ReplicatedState;

use super::failure_limiter::AuthFailureLimiter;
use crate::admission::AdmissionControl;
use crate::audit::AuditLog;
use crate::metrics::counters::EventCounters;

/// The handles that authentication and the request middleware use.
#[derive(Debug, Clone)]
pub(crate) struct AuthContext {
    pub(crate) replicated: ReplicatedState,
    /// Who asked this coordinator for what.
    pub(crate) audit: Arc<AuditLog>,
    /// What it takes on at once.
    pub(crate) admission: Arc<AdmissionControl>,
    /// Wrong tokens that it was shown.
    pub(crate) auth_failures: Arc<AuthFailureLimiter>,
    /// What has happened since it began.
    pub(crate) counters: Arc<EventCounters>,
}
