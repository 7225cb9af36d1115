//! How requests end, and the counts of their outcomes.

/// How a request to a replica ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestEnding {
    Success,
    /// The replica blamed the request, for example with a 4xx status.
    ClientError,
    /// The replica reported a fault of its own, for example with a 5xx status or an error event.
    ServerError,
    /// The connection to the replica could not be made, or broke.
    Disconnected,
    TimedOut,
    /// The client left while the replica kept it waiting.
    Abandoned,
    /// The client left while the response was arriving.
    Cancelled,
}

/// A revision's ended requests, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcomes {
    pub success: u64,
    pub client_error: u64,
    pub server_error: u64,
    /// The client left before the end.
    pub abandoned: u64,
    /// The gateway answered 503, because no replica could take the request.
    pub unavailable: u64,
}

impl RequestEnding {
    /// Returns whether the server is at fault.
    pub(crate) fn is_error(self) -> bool {
        matches!(self, Self::ServerError | Self::Disconnected | Self::TimedOut)
    }

    pub(crate) fn has_client_left(self) -> bool {
        matches!(self, Self::Abandoned | Self::Cancelled)
    }
}

impl Outcomes {
    pub(crate) fn add(&mut self, ending: RequestEnding) {
        use RequestEnding::*;
        *match ending {
            Success => &mut self.success,
            ClientError => &mut self.client_error,
            ServerError | Disconnected | TimedOut => &mut self.server_error,
            Abandoned | Cancelled => &mut self.abandoned,
        } += 1;
    }

    pub fn total(&self) -> u64 {
        self.success + self.client_error + self.server_error + self.abandoned + self.unavailable
    }
}
