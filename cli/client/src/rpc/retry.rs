//! Calls with a deadline, repeated while no coordinator answers: a failover is a pause.

use std::future::Future;
use std::time::Duration;

use runyard_errors::Result;
use runyard_transport::retry::{self, RetryDecision, classify, is_not_executed};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::Client;

/// How long one attempt may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to go on while nobody answers, and between which delays.
pub(super) const RETRY_POLICY: retry::Backoff = retry::Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(2),
    budget: Duration::from_secs(30),
};

impl Client {
    /// Makes a call that changes something, by the client that it is given. All tries have one key: what was done is not
    /// done again where only the answer was lost.
    pub async fn write<T, F, C>(&self, mut call: C) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = Self { auth: self.auth.clone().keyed(), ..self.clone() };
        retry(|| call(client.clone())).await
    }
}

/// Makes a call that may be repeated: a read, or a write whose repetition changes nothing.
pub async fn retry<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    retry_for(RETRY_POLICY.budget, call).await
}

/// Makes a call that must not be made twice: it is repeated for as long as nothing is done for it.
pub async fn retry_if_not_executed<T, F, C>(call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    repeat(RETRY_POLICY.budget, |status| is_retryable(status) && is_not_executed(status), call)
        .await
}

/// Makes a call once, with a deadline: one that looks how things are at this moment.
pub async fn once<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    Ok(with_deadline(call).await?.into_inner())
}

async fn with_deadline<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<T>, Status> {
    match tokio::time::timeout(ATTEMPT_TIMEOUT, call).await {
        Ok(answer) => answer,
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {ATTEMPT_TIMEOUT:?}"))),
    }
}

/// Repeats until `budget` is spent.
pub async fn retry_for<T, F, C>(budget: Duration, call: C) -> Result<T>
where
    C: FnMut() -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    repeat(budget, is_retryable, call).await
}

async fn repeat<T, F, C>(
    budget: Duration,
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
        match with_deadline(call()).await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(status) if !may_repeat(&status) || Instant::now() >= give_up => {
                return Err(status.into());
            }
            Err(status) => {
                tracing::info!(%status, "no answer; trying again");
                backoff.sleep(Some(&status)).await;
            }
        }
    }
}

/// Whether another try may find the group in a better state.
pub fn is_retryable(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded
        || matches!(classify(status), RetryDecision::Retry { .. })
}

/// The delays of calls that are repeated. Whoever is sent away by a busy coordinator stays away for as long as that says.
#[derive(Debug, Default)]
pub(crate) struct RetryBackoff {
    attempt: u32,
}

impl RetryBackoff {
    /// Waits before the next try, of what failed with `status` if there is one.
    pub(crate) async fn sleep(&mut self, status: Option<&Status>) {
        let asked = match status.map(classify) {
            Some(RetryDecision::Retry { after }) => after,
            Some(RetryDecision::Final) | None => None,
        };
        let delay = RETRY_POLICY.draw(self.attempt, asked);
        self.attempt = self.attempt.saturating_add(1);
        tokio::time::sleep(delay).await;
    }
    /// Begins anew, after a success.
    pub(crate) fn reset(&mut self) {
        self.attempt = 0;
    }
}
