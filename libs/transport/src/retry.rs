//! Request deadlines, and retries with backoff for idempotent requests.

use std::future::Future;
use std::time::Duration;

use rustls::AlertDescription;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use crate::DialError;

/// The metadata key with which a server that sheds load tells clients when to retry, in
/// milliseconds.
pub const RETRY_AFTER_MS: &str = "retry-after-ms";

/// The retry delay that an overloaded server asks for.
const BUSY_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Builds the status for an overloaded server (backpressure). `message` is for users, and
/// clients retry later.
pub fn busy_status(message: impl Into<String>) -> Status {
    let mut status = Status::resource_exhausted(message);
    status.metadata_mut().insert(RETRY_AFTER_MS, (BUSY_RETRY_AFTER.as_millis() as u64).into());
    status
}

/// The metadata key that marks a request as rejected before it had any effect.
const NOT_EXECUTED_KEY: &str = "runyard-undone";

/// Builds an `Unavailable` status that guarantees that the request had no effect.
pub fn not_executed_status(reason: impl Into<String>) -> Status {
    let mut status = Status::unavailable(reason);
    status
        .metadata_mut()
        .insert(NOT_EXECUTED_KEY, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// Returns whether a failed request had no effect, because it was rejected up front or never sent.
/// If so, even a non-idempotent request may be retried.
pub fn is_not_executed(status: &Status) -> bool {
    status.metadata().contains_key(NOT_EXECUTED_KEY) || is_connect_failure(status)
}

/// A retry policy with exponential backoff. Each delay is drawn from the upper half of its range
/// (jitter), so that clients that failed together do not retry together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub base: Duration,
    /// The maximum delay, unless the server asks for a longer one.
    pub max: Duration,
    /// Time after the first attempt beyond which no new attempt starts.
    pub budget: Duration,
}

impl Default for Backoff {
    /// Backs off from 50 ms to 5 s for up to 30 s, so that a failover causes a pause rather than an
    /// error.
    fn default() -> Self {
        Self {
            base: Duration::from_millis(50),
            max: Duration::from_secs(5),
            budget: Duration::from_secs(30),
        }
    }
}

impl Backoff {
    /// Returns a policy without a time budget, for callers that decide themselves when to give up.
    pub const fn new(base: Duration, max: Duration) -> Self {
        Self { base, max, budget: Duration::MAX }
    }

    /// Returns the delay after attempt number `attempt`, counted from 0, without jitter.
    pub fn delay_without_jitter(&self, attempt: u32) -> Duration {
        self.base.saturating_mul(2_u32.saturating_pow(attempt)).min(self.max)
    }

    /// Returns the delay after attempt number `attempt`, counted from 0. `jitter` is uniform in
    /// `[0, 1)`.
    pub fn delay(&self, attempt: u32, jitter: f64) -> Duration {
        self.delay_without_jitter(attempt).mul_f64(0.5 + 0.5 * jitter.clamp(0.0, 1.0))
    }

    /// Returns a random delay after attempt number `attempt`, counted from 0. If the server sent a
    /// `retry_after`, the result is at least that plus up to 50% jitter, because all rejected
    /// clients were given the same value.
    pub fn random_delay(&self, attempt: u32, retry_after: Option<Duration>) -> Duration {
        let jitter = rand::random::<f64>();
        let backoff_delay = self.delay(attempt, jitter);
        retry_after.map_or(backoff_delay, |retry_after| {
            backoff_delay.max(retry_after.mul_f64(1.0 + 0.5 * jitter))
        })
    }
}

/// Whether a failed request is worth retrying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// The failure is transient. `after` is the delay that the server asked for, if any.
    Retry { after: Option<Duration> },
    /// The failure is permanent.
    Final,
}

/// Classifies a status as transient or permanent. A connection that broke mid-request yields
/// `Retry` although the request may have been executed, so retry only requests that carry an
/// idempotency key or change nothing.
pub fn classify(status: &Status) -> RetryDecision {
    let after = status
        .metadata()
        .get(RETRY_AFTER_MS)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        // Cap at one day: a longer wait is pointless and could overflow the clock.
        .map(|ms: u64| Duration::from_millis(ms.min(86_400_000)));

    match status.code() {
        Code::Unavailable => RetryDecision::Retry { after },
        // Without a retry delay, the limit is permanent, such as a message that is too large.
        Code::ResourceExhausted if after.is_some() => RetryDecision::Retry { after },
        // tonic uses these codes for a broken connection. When a server sends them, they have no
        // source error.
        Code::Unknown | Code::Internal | Code::Cancelled if is_transport_failure(status) => {
            RetryDecision::Retry { after: None }
        }
        _ => RetryDecision::Final,
    }
}

/// Returns whether the failure came from the connection rather than from the server or the caller's
/// own deadline, which tonic also reports as a transport error.
pub fn is_transport_failure(status: &Status) -> bool {
    let is_connection_error = |error: &(dyn std::error::Error + 'static)| {
        // A stream that breaks midway yields a hyper error, because h2 hides the cause from the
        // error chain.
        error.is::<std::io::Error>()
            || error.is::<tonic::transport::Error>()
            || error.is::<hyper::Error>()
    };
    causes(status).any(is_connection_error)
        && !causes(status).any(|error| error.is::<tonic::TimeoutExpired>())
}

/// Returns whether the request failed because no connection could be established, as opposed to a
/// broken connection.
pub fn is_connect_failure(status: &Status) -> bool {
    causes(status).any(|error| error.is::<tonic::ConnectError>())
}

/// Returns whether the connection failed because a certificate is expired or not yet valid by
/// either end's clock. Between coordinators, both ends present one.
pub fn is_cert_time_error(status: &Status) -> bool {
    // The other end rejects this end's certificate with a TLS alert, of which h2 keeps only the
    // text.
    let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired).to_string();
    causes(status).any(|error| {
        matches!(error.downcast_ref(), Some(DialError::Clock { .. })) || error.to_string() == alert
    })
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
}

/// Retries `call` until it succeeds, fails permanently or exhausts the budget, and returns the last
/// result. Use only for idempotent requests.
///
/// # Cancel safety
/// Dropping the future cancels the current attempt and starts no further one.
pub async fn retry<T, F, Fut>(backoff: Backoff, mut call: F) -> Result<T, Status>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, Status>>,
{
    let started_at = Instant::now();
    let mut attempt = 0;
    loop {
        let status = match call().await {
            Ok(value) => return Ok(value),
            Err(status) => status,
        };

        let RetryDecision::Retry { after } = classify(&status) else {
            return Err(status);
        };
        let delay = backoff.random_delay(attempt, after);
        if started_at.elapsed() + delay > backoff.budget {
            return Err(status);
        }

        tracing::debug!(attempt, code = ?status.code(), ?delay, "request failed; retrying");
        tokio::time::sleep(delay).await;
        attempt += 1;
    }
}

/// Builds a request with a `timeout`, which the client enforces and the server may. For a
/// stream, the timeout covers only its start.
pub fn request_with_timeout<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Runs `work` with a `timeout`. On expiry, returns `DeadlineExceeded` with `operation` in the
/// message.
pub async fn run_with_timeout<T>(
    operation: &str,
    timeout: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, work).await {
        Ok(result) => result,
        Err(_) => Err(Status::deadline_exceeded(format!(
            "{operation} timed out after {} s",
            timeout.as_secs_f64()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use runyard_testkit::{scaled_timeout, within};

    use super::*;

    /// A timeout that no expected event reaches, even on a slow machine.
    const LONG: Duration = Duration::from_secs(60);

    fn quick(budget: Duration) -> Backoff {
        Backoff { base: Duration::from_millis(1), max: Duration::from_millis(4), budget }
    }

    #[test]
    fn backoff_doubles_up_to_cap_and_jitters_down_to_half() {
        let backoff = Backoff::default();
        assert_eq!(backoff.delay(0, 0.0), Duration::from_millis(25));
        assert_eq!(backoff.delay(0, 1.0), Duration::from_millis(50));
        assert_eq!(backoff.delay(3, 1.0), Duration::from_millis(400));
        assert_eq!(backoff.delay(1_000, 1.0), Duration::from_secs(5));
        assert_eq!(backoff.delay(u32::MAX, 0.0), Duration::from_millis(2_500));
    }

    #[test]
    fn only_transient_statuses_are_retried() {
        let retry = RetryDecision::Retry { after: None };
        assert_eq!(classify(&Status::unavailable("no leader")), retry);
        for code in [
            Code::InvalidArgument,
            Code::NotFound,
            Code::AlreadyExists,
            Code::PermissionDenied,
            Code::Unauthenticated,
            Code::FailedPrecondition,
            Code::Aborted,
            Code::OutOfRange,
            Code::Unimplemented,
            Code::Internal,
            Code::Unknown,
            Code::Cancelled,
            Code::DataLoss,
            Code::DeadlineExceeded,
            Code::ResourceExhausted,
        ] {
            assert_eq!(
                classify(&Status::new(code, "said the server")),
                RetryDecision::Final,
                "{code:?}"
            );
        }
        let mut shed = Status::resource_exhausted("too many calls");
        shed.metadata_mut().insert(RETRY_AFTER_MS, "250".parse().expect("digits"));
        assert_eq!(
            classify(&shed),
            RetryDecision::Retry { after: Some(Duration::from_millis(250)) }
        );
    }

    #[test]
    fn not_executed_errors_are_distinguished_from_ambiguous_failures() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let never_sent = Status::from_error(Box::new(tonic::ConnectError(Box::new(refused))));
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        for (status, wanted) in [
            (not_executed_status("nobody leads"), true),
            (never_sent, true),
            (Status::unavailable("another leads now"), false),
            (Status::from_error(Box::new(reset)), false),
        ] {
            assert_eq!(is_not_executed(&status), wanted, "{status:?}");
        }
        assert_eq!(
            classify(&not_executed_status("nobody leads")),
            RetryDecision::Retry { after: None }
        );
    }

    #[tokio::test]
    async fn retry_repeats_request_until_it_succeeds() {
        let calls = Cell::new(0);
        let answer = retry(quick(scaled_timeout(LONG)), || {
            calls.set(calls.get() + 1);
            let fails = calls.get() < 4;
            async move { if fails { Err(Status::unavailable("not yet")) } else { Ok(7) } }
        });
        assert_eq!(answer.await.expect("the fourth works"), 7);
        assert_eq!(calls.get(), 4);
    }

    #[tokio::test]
    async fn retry_stops_when_budget_is_spent_or_status_is_final() {
        let begun = Instant::now();
        let budget = Duration::from_millis(200);
        let never = retry(quick(budget), || async { Err::<(), _>(Status::unavailable("never")) });
        let spent = within("the end of the budget", LONG, never).await;
        assert_eq!(spent.expect_err("spent").message(), "never");
        assert!(begun.elapsed() > budget * 3 / 4, "{:?}", begun.elapsed());

        let calls = Cell::new(0);
        let refused = retry(quick(scaled_timeout(LONG)), || {
            calls.set(calls.get() + 1);
            async { Err::<(), _>(Status::not_found("no such run")) }
        });
        assert_eq!(refused.await.expect_err("final").code(), Code::NotFound);
        assert_eq!(calls.get(), 1);
    }

    #[tokio::test]
    async fn retry_honors_retry_after_from_load_shedding_server() {
        let begun = Instant::now();
        let calls = Cell::new(0);
        let answer = retry(quick(scaled_timeout(LONG)), || {
            calls.set(calls.get() + 1);
            let first = calls.get() == 1;
            async move {
                if !first {
                    return Ok(());
                }
                let mut shed = Status::unavailable("busy");
                shed.metadata_mut().insert(RETRY_AFTER_MS, "150".parse().expect("digits"));
                Err(shed)
            }
        });
        answer.await.expect("the second works");
        assert!(begun.elapsed() >= Duration::from_millis(150));
    }

    #[test]
    fn f23_retries_after_load_shedding_are_jittered() {
        let shed = busy_status("too many calls");
        let RetryDecision::Retry { after } = classify(&shed) else {
            panic!("it may be tried again")
        };
        let pauses: Vec<Duration> = (0..64).map(|_| quick(LONG).random_delay(0, after)).collect();
        assert!(
            pauses.iter().all(|pause| (BUSY_RETRY_AFTER..BUSY_RETRY_AFTER * 3 / 2).contains(pause))
        );
        let (first, last) = (pauses.iter().min(), pauses.iter().max());
        assert!(*last.expect("some") - *first.expect("some") > BUSY_RETRY_AFTER / 10, "{pauses:?}");
    }

    #[tokio::test]
    async fn deadline_error_names_the_operation() {
        let cut = run_with_timeout(
            "listing runs",
            Duration::from_millis(50),
            std::future::pending::<Result<(), _>>(),
        );
        let status = cut.await.expect_err("cut");
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(status.message(), "listing runs timed out after 0.05 s");
        assert!(run_with_timeout("x", Duration::from_secs(1), async { Ok(()) }).await.is_ok());
    }
}
