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
    /// This coordinator's audit log.
    pub(crate) audit: Arc<AuditLog>,
    /// Limits on concurrent work.
    pub(crate) admission: Arc<AdmissionControl>,
    /// Rate limiter for invalid tokens.
    pub(crate) auth_failures: Arc<AuthFailureLimiter>,
    /// Event counts since startup.
    pub(crate) counters: Arc<EventCounters>,
}
