//! Retry policy for blob requests, with exponential backoff and jitter.

use std::time::Duration;

use runyard_transport::retry::{Backoff, RetryDecision, classify};
use tonic::{Code, Status};

/// Multiplies the number of tries when the server is shedding load, which means that it is healthy
/// but slow.
const BUSY_RETRY_FACTOR: u32 = 12;

/// Counts consecutive failures without progress.
#[derive(Debug, Default)]
pub(crate) struct FailureCounts {
    busy: u32,
    others: u32,
}

/// How many times and how quickly a failed request is retried. Progress resets the count.
#[derive(Debug, Clone, Copy)]
pub struct TransferRetryPolicy {
    /// Maximum consecutive tries without progress.
    pub tries: u32,
    /// The delays between tries. Its time budget is not used.
    pub backoff: Backoff,
}

impl Default for TransferRetryPolicy {
    fn default() -> Self {
        // About 30 seconds in total, enough to outlast a coordinator restart.
        Self {
            tries: 10,
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(5)),
        }
    }
}

impl TransferRetryPolicy {
    /// Records a failure and sleeps until the next try. Returns the error if the tries are
    /// exhausted or the error is not transient.
    pub(crate) async fn back_off_or_fail(
        &self,
        failures: &mut FailureCounts,
        status: Status,
    ) -> Result<(), Status> {
        let (count, tries) = match status.code() {
            Code::ResourceExhausted => {
                (&mut failures.busy, self.tries.saturating_mul(BUSY_RETRY_FACTOR))
            }
            _ => (&mut failures.others, self.tries),
        };
        *count += 1;
        let failure_count = *count;
        if failure_count >= tries || !is_transient_status(&status) {
            return Err(status);
        }

        tracing::debug!(%status, failed = failure_count, "retrying blob request");
        let retry_after = None;
        tokio::time::sleep(self.backoff.random_delay(failure_count - 1, retry_after)).await;
        Ok(())
    }
}

/// Returns whether the error is transient, so that a retry may succeed.
fn is_transient_status(status: &Status) -> bool {
    match status.code() {
        // Without a retry-after hint, the limit is permanent, such as a project's storage quota.
        Code::ResourceExhausted => {
            matches!(classify(status), RetryDecision::Retry { after: Some(_) })
        }
        Code::Unavailable
        | Code::Unknown
        | Code::Internal
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::OutOfRange => true,
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Unimplemented
        | Code::DataLoss
        | Code::Unauthenticated => false,
    }
}
