//! Timeouts and retries for RPCs. Requests are retried while no coordinator responds, so a failover
//! only delays a command.

use std::future::Future;
use std::time::Duration;

use runyard_errors::Result;
use runyard_transport::retry::{self, RetryDecision, classify, is_not_executed};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::Client;

/// Timeout of a single attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of an attempt for which the coordinator reads a whole tree, of up to millions of files.
const SLOW_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);
/// The backoff delays and the total time budget for retries.
pub(super) const RETRY_POLICY: retry::Backoff = retry::Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(2),
    budget: Duration::from_secs(30),
};

impl Client {
    /// Sends a mutating request, with retries. `call` must use the client passed to it.
    ///
    /// All attempts share one idempotency key, so the write is not applied twice if only the
    /// response was lost.
    pub async fn write<T, F, C>(&self, mut call: C) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = Self { auth: self.auth.clone().keyed(), ..self.clone() };
        retry(|| call(client.clone())).await
    }

    /// Like [`Self::write`], for a request that can take the coordinator minutes.
    pub async fn write_slow<T, F, C>(&self, mut call: C) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = Self { auth: self.auth.clone().keyed(), ..self.clone() };
        repeat(RETRY_POLICY.budget, SLOW_ATTEMPT_TIMEOUT, is_retryable, || call(client.clone()))
            .await
    }
}

/// Sends a read or an idempotent write, retrying on transient errors.
pub async fn retry<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    retry_for(RETRY_POLICY.budget, call).await
}

/// Sends a request that is not idempotent. Retries only if the error shows that it was not
/// executed.
pub async fn retry_if_not_executed<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let may_repeat = |status: &Status| is_retryable(status) && is_not_executed(status);
    repeat(RETRY_POLICY.budget, ATTEMPT_TIMEOUT, may_repeat, call).await
}

/// Sends a request once, with a timeout and no retry. Used to probe the current state.
pub async fn once<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    Ok(with_deadline(ATTEMPT_TIMEOUT, call).await?.into_inner())
}

async fn with_deadline<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<T>, Status> {
    match tokio::time::timeout(timeout, call).await {
        Ok(answer) => answer,
        Err(_) => Err(Status::deadline_exceeded(format!(
            "timed out after {timeout:?} waiting for a response"
        ))),
    }
}

/// Retries on transient errors until `budget` has elapsed.
pub async fn retry_for<T, F, C>(budget: Duration, call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    repeat(budget, ATTEMPT_TIMEOUT, is_retryable, call).await
}

async fn repeat<T, F, C>(
    budget: Duration,
    attempt_timeout: Duration,
    may_repeat: impl Fn(&Status) -> bool,
    mut call: C,
) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let give_up = Instant::now() + budget;
    let mut backoff = RetryBackoff::default();
    loop {
        match with_deadline(attempt_timeout, call()).await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(status) if !may_repeat(&status) || Instant::now() >= give_up => {
                return Err(status.into());
            }
            Err(status) => {
                tracing::info!(%status, "request failed; retrying");
                backoff.sleep(Some(&status)).await;
            }
        }
    }
}

/// Returns whether `status` is transient, so that a retry may succeed.
pub fn is_retryable(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded
        || matches!(classify(status), RetryDecision::Retry { .. })
}

/// Backoff state between retries. Honours the delay that an overloaded coordinator asks for.
#[derive(Debug, Default)]
pub(crate) struct RetryBackoff {
    attempt: u32,
}

impl RetryBackoff {
    /// Sleeps before the next attempt. `status` is the last error, if there was one.
    pub(crate) async fn sleep(&mut self, status: Option<&Status>) {
        let asked = match status.map(classify) {
            Some(RetryDecision::Retry { after }) => after,
            Some(RetryDecision::Final) | None => None,
        };
        let delay = RETRY_POLICY.draw(self.attempt, asked);
        self.attempt = self.attempt.saturating_add(1);
        tokio::time::sleep(delay).await;
    }
    /// Resets the delay after a success.
    pub(crate) fn reset(&mut self) {
        self.attempt = 0;
    }
}
