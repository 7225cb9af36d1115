//! Retry policy for blob requests, with exponential backoff and jitter.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use runyard_transport::retry::{RetryDecision, classify};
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
    /// The initial backoff, which doubles with each retry.
    pub pause: Duration,
    pub pause_max: Duration,
}

impl Default for TransferRetryPolicy {
    fn default() -> Self {
        // About 30 seconds in total, enough to outlast a coordinator restart.
        let pause = Duration::from_millis(100);
        Self { tries: 10, pause, pause_max: Duration::from_secs(5) }
    }
}

impl TransferRetryPolicy {
    /// Records a failure and sleeps until the next try. Returns the error if the tries are
    /// exhausted or the error is not transient.
    pub(crate) async fn wait(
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
        let failed = *count;
        if failed >= tries || !is_transient_status(&status) {
            return Err(status);
        }
        let pause = self.pause.saturating_mul(1 << failed.saturating_sub(1).min(16));
        tracing::debug!(%status, failed, "retrying blob request");
        tokio::time::sleep(spread(pause.min(self.pause_max))).await;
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

/// Adds jitter: returns between half of `pause` and all of it, so that clients do not retry in
/// lockstep.
fn spread(pause: Duration) -> Duration {
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.subsec_nanos());
    pause / 2 + pause.mul_f64(f64::from(nanos % 1_000) / 2_000.0)
}
