//! The handles that this module needs from the coordinator.

use std::sync::Arc;

use runyard_replication::Truth;

use super::failure_limiter::Guesses;
use crate::admission::Load;
use crate::audit::Audit;
use crate::metrics::counters::Tally;

/// The handles that authentication and the request middleware use.
#[derive(Debug, Clone)]
pub(crate) struct AuthContext {
    pub(crate) replicated: Truth,
    /// Who asked this coordinator for what.
    pub(crate) audit: Arc<Audit>,
    /// What it takes on at once.
    pub(crate) admission: Arc<Load>,
    /// Wrong tokens that it was shown.
    pub(crate) auth_failures: Arc<Guesses>,
    /// What has happened since it began.
    pub(crate) counters: Arc<Tally>,
}
