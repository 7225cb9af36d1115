//! When a failed call is made again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use runyard_transport::retry::{RetryDecision, classify};
use tonic::{Code, Status};

/// Whoever is told that others are served first comes back so many times as often: it works, and takes its time.
const BUSY_RETRY_FACTOR: u32 = 12;

/// Failures in a row without progress.
#[derive(Debug, Default)]
pub(crate) struct FailureCounts {
    busy: u32,
    others: u32,
}

/// How often and how fast a failed call is repeated. Progress starts the count anew.
#[derive(Debug, Clone, Copy)]
pub struct TransferRetryPolicy {
    /// Tries in a row without progress.
    pub tries: u32,
    /// The first pause; each further one is twice as long.
    pub pause: Duration,
    pub pause_max: Duration,
}

impl Default for TransferRetryPolicy {
    fn default() -> Self {
        // About half a minute: a coordinator's restart is bridged.
        let pause = Duration::from_millis(100);
        Self { tries: 10, pause, pause_max: Duration::from_secs(5) }
    }
}

impl TransferRetryPolicy {
    /// Counts a failure and waits before the next try, or gives the error back when there were enough tries or trying
    /// again cannot help.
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
        if failed >= tries || !may_pass(&status) {
            return Err(status);
        }
        let pause = self.pause.saturating_mul(1 << failed.saturating_sub(1).min(16));
        tracing::debug!(%status, failed, "a blob call is made again");
        tokio::time::sleep(spread(pause.min(self.pause_max))).await;
        Ok(())
    }
}

/// Whether the same call may succeed a little later.
fn may_pass(status: &Status) -> bool {
    match status.code() {
        // Without a time to come back it is a limit that stays: a project's room, say.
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

/// Between half of `pause` and all of it, so that many clients do not come back at once.
fn spread(pause: Duration) -> Duration {
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.subsec_nanos());
    pause / 2 + pause.mul_f64(f64::from(nanos % 1_000) / 2_000.0)
}
