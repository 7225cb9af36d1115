//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_replication::ReplicatedState;

use super::failure_limiter::AuthFailureLimiter;
use crate::admission::AdmissionControl;
use crate::audit::AuditLog;
use crate::latency::LatencyMetrics;

/// The handles that authentication and the request middleware use.
#[derive(Debug, Clone)]
pub struct AuthContext {
    pub replicated: ReplicatedState,
    /// This coordinator's audit log.
    pub audit: Arc<AuditLog>,
    /// Limits on concurrent work.
    pub admission: Arc<AdmissionControl>,
    /// Rate limiter for invalid tokens.
    pub auth_failures: Arc<AuthFailureLimiter>,
    pub latency: Arc<LatencyMetrics>,
}
