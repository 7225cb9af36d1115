//! Timeouts and retries for RPCs. Requests are retried while no coordinator responds, so a failover
//! only delays a command.
//!
//! The generic functions are compiled once per call site, and there are about a hundred. They only
//! start and poll an attempt; the rest is in `RetrySchedule` and `AttemptDeadline`.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use runyard_errors::Result;
use runyard_transport::retry::{Backoff, RetryDecision, classify, is_not_executed};
use tokio::time::{Instant, Sleep, sleep};
use tonic::{Code, Response, Status};

use super::Client;

/// Timeout of a single attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of an attempt for which the coordinator reads millions of files or metric points.
const SLOW_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout of a write for which the coordinator may check every chunk of the largest possible tree.
const SLOW_WRITE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// The backoff delays and the total time budget for retries.
pub(super) const RETRY_POLICY: Backoff = Backoff {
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
        let client = self.with_idempotency_key();
        retry_on_schedule(RetrySchedule::default(), || call(client.clone())).await
    }

    /// Like [`Self::write`], for a request that can take the coordinator minutes.
    pub async fn write_slow<T, F, C>(&self, mut call: C) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = self.with_idempotency_key();
        let schedule = RetrySchedule { attempt_timeout: SLOW_WRITE_TIMEOUT, ..Default::default() };
        retry_on_schedule(schedule, || call(client.clone())).await
    }

    fn with_idempotency_key(&self) -> Self {
        Self { auth: self.auth.clone().with_idempotency_key(), ..self.clone() }
    }
}

/// Sends a read or an idempotent write, retrying on transient errors.
pub async fn retry<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    retry_on_schedule(RetrySchedule::default(), call).await
}

/// Sends a request that is not idempotent. Retries only if the error shows that it was not
/// executed.
pub async fn retry_if_not_executed<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    retry_on_schedule(RetrySchedule::if_not_executed(), call).await
}

/// Sends a request once, with a timeout and no retry. Used to probe the current state.
pub async fn request_once<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    let deadline = AttemptDeadline::after(ATTEMPT_TIMEOUT);
    Ok(Attempt { response: pin!(call), deadline }.await?)
}

/// Retries on transient errors until `budget` has elapsed.
pub async fn retry_for<T, F, C>(budget: Duration, call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    retry_on_schedule(RetrySchedule::with_budget(budget), call).await
}

/// Repeats `call` until it succeeds or `schedule` gives up.
pub(super) async fn retry_on_schedule<T, F, C>(
    mut schedule: RetrySchedule,
    mut call: C,
) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    loop {
        // A failed attempt is dropped, which cancels its request, before the pause begins.
        let status = {
            let response = pin!(call());
            let attempt =
                Attempt { response, deadline: AttemptDeadline::after(schedule.attempt_timeout) };
            match attempt.await {
                Ok(message) => return Ok(message),
                Err(status) => status,
            }
        };
        schedule.pause_or_give_up(status)?.await;
    }
}

/// Returns whether `status` is transient, so that a retry may succeed.
pub fn is_retryable(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded
        || matches!(classify(status), RetryDecision::Retry { .. })
}

/// Returns the pause before the next retry, after `retries` earlier ones. Honours the delay that an
/// overloaded coordinator asks for in `last_error`.
pub(super) fn retry_pause(retries: u32, last_error: Option<&Status>) -> Sleep {
    let retry_after = match last_error.map(classify) {
        Some(RetryDecision::Retry { after }) => after,
        Some(RetryDecision::Final) | None => None,
    };
    sleep(RETRY_POLICY.random_delay(retries, retry_after))
}

/// Decides whether and when one request is retried.
pub(super) struct RetrySchedule {
    give_up_at: Instant,
    attempt_timeout: Duration,
    may_retry: fn(&Status) -> bool,
    retries: u32,
}

impl Default for RetrySchedule {
    fn default() -> Self {
        Self::with_budget(RETRY_POLICY.budget)
    }
}

impl RetrySchedule {
    pub(super) fn slow() -> Self {
        Self { attempt_timeout: SLOW_ATTEMPT_TIMEOUT, ..Self::default() }
    }

    /// Retries transient errors for `budget` from now.
    pub(super) fn with_budget(budget: Duration) -> Self {
        Self {
            give_up_at: Instant::now() + budget,
            attempt_timeout: ATTEMPT_TIMEOUT,
            may_retry: is_retryable,
            retries: 0,
        }
    }

    fn if_not_executed() -> Self {
        Self {
            may_retry: |status| is_retryable(status) && is_not_executed(status),
            ..Self::default()
        }
    }

    /// Returns the pause before the next attempt, or `status` as the request's final error.
    fn pause_or_give_up(&mut self, status: Status) -> Result<Sleep> {
        if !(self.may_retry)(&status) || Instant::now() >= self.give_up_at {
            return Err(status.into());
        }

        tracing::info!(%status, "request failed; retrying");
        let pause = retry_pause(self.retries, Some(&status));
        self.retries += 1;
        Ok(pause)
    }
}

/// Waits for a response until a deadline, with less generic code than `tokio::time::timeout`.
struct Attempt<'a, F> {
    response: Pin<&'a mut F>,
    deadline: AttemptDeadline,
}

impl<T, F: Future<Output = Result<Response<T>, Status>>> Future for Attempt<'_, F> {
    type Output = Result<T, Status>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { response, deadline } = self.get_mut();
        Poll::Ready(match response.as_mut().poll(cx) {
            Poll::Ready(Ok(response)) => Ok(response.into_inner()),
            Poll::Ready(Err(status)) => Err(status),
            Poll::Pending => Err(ready!(deadline.poll_expired(cx))),
        })
    }
}

struct AttemptDeadline {
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
}

impl AttemptDeadline {
    fn after(timeout: Duration) -> Self {
        Self { timeout, timer: Box::pin(sleep(timeout)) }
    }

    fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        ready!(self.timer.as_mut().poll(cx));
        let message = format!("timed out after {:?} waiting for a response", self.timeout);
        Poll::Ready(Status::deadline_exceeded(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn attempt_without_a_response_times_out_and_is_retried() {
        let schedule = RetrySchedule {
            attempt_timeout: Duration::from_millis(10),
            ..RetrySchedule::default()
        };
        let mut attempts = 0;
        let response = retry_on_schedule(schedule, || {
            attempts += 1;
            async move {
                if attempts == 1 {
                    std::future::pending().await
                } else {
                    Ok(Response::new(attempts))
                }
            }
        });
        assert_eq!(response.await.expect("the second attempt succeeds"), 2);
    }
}
