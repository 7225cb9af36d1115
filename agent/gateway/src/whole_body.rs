//! Reads a request's body to its end before it is routed, within a limit for the whole gateway. Once
//! routed, the body counts towards its deployment's limit instead, because it may wait for minutes.
//!
//! OpenAI's clients write `model` after the messages or before the file, so no shorter prefix would do.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::request_body::{REPLAY_MAX, ReplayableBody};
use crate::response::Refusal;

const BODY_BYTES_MAX: usize = 32 << 20;
/// The memory for reading bodies above [`REPLAY_MAX`]. Any route buffers that much of a request, so
/// large bodies cannot keep ordinary ones waiting.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// The memory for those bodies of one deployment that have yet to be sent on.
const ROUTED_BYTES_MAX: usize = 512 << 20;
/// The same for all deployments. Each may hold [`BODY_BYTES_MAX`] besides, whatever the others hold.
const ALL_ROUTED_BYTES_MAX: usize = 1 << 30;
const MEMORY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for a whole body, because a slow one holds its memory.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct BodyMemory {
    reading: Arc<Semaphore>,
    routed: Arc<Semaphore>,
}

#[derive(Debug)]
pub(crate) struct RoutedBodyMemory(Arc<Semaphore>);

/// A body, which frees its part of the memory once it has been sent on.
#[derive(Debug, Default)]
pub(crate) struct WholeBody {
    pub(crate) bytes: Vec<u8>,
    memory: Option<OwnedSemaphorePermit>,
    shared_memory: Option<OwnedSemaphorePermit>,
}

impl Default for BodyMemory {
    fn default() -> Self {
        let memory = |bytes| Arc::new(Semaphore::new(bytes));
        Self { reading: memory(TOTAL_BYTES_MAX), routed: memory(ALL_ROUTED_BYTES_MAX) }
    }
}

impl BodyMemory {
    pub(crate) async fn read(&self, body: &ReplayableBody) -> Result<WholeBody, Refusal> {
        let mut source = body.begin_attempt();
        let length = source.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let mut whole = WholeBody::default();
        self.reserve(&mut whole, length.unwrap_or(0), length).await?;

        let deadline = Instant::now() + READ_TIMEOUT;
        while !source.is_end_stream() {
            let frame = match timeout_at(deadline, source.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => break,
                Ok(Some(Err(error))) => {
                    let error = format!("failed to read the request body: {error}");
                    return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
                }
                Err(_) => {
                    let error =
                        "the request body took over two minutes; send it to /DEPLOYMENT/v1/...";
                    return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, error));
                }
            };
            if let Some(data) = frame.data_ref() {
                let needed = whole.bytes.len() + data.len();
                self.reserve(&mut whole, needed, length).await?;
                whole.bytes.extend_from_slice(data);
            }
        }

        if length.is_none() {
            whole.bytes.shrink_to_fit();
            whole.memory = whole.memory.take().and_then(|mut it| it.split(whole.bytes.len()));
        }
        Ok(whole)
    }

    /// Makes space for `needed` bytes. A large body takes all that it may need at once, because bodies
    /// that each hold a part could block each other.
    async fn reserve(
        &self,
        body: &mut WholeBody,
        needed: usize,
        length: Option<usize>,
    ) -> Result<(), Refusal> {
        if needed > BODY_BYTES_MAX {
            let error = format!(
                "the request body exceeds {} MiB; send it to /DEPLOYMENT/v1/..., which has no limit",
                BODY_BYTES_MAX >> 20
            );
            return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, error));
        }

        if needed > REPLAY_MAX && body.memory.is_none() {
            let bytes = length.unwrap_or(BODY_BYTES_MAX);
            let acquired =
                timeout(MEMORY_TIMEOUT, Arc::clone(&self.reading).acquire_many_owned(bytes as u32));
            let Ok(Ok(memory)) = Box::pin(acquired).await else {
                let error = "the gateway holds too many large requests".to_owned();
                let remedy = "try again later, or send it to /DEPLOYMENT/v1/...".to_owned();
                return Err(Refusal::unavailable(error, remedy));
            };
            body.memory = Some(memory);
            body.bytes.reserve_exact(bytes.saturating_sub(body.bytes.len()));
        }
        Ok(())
    }
}

impl Default for RoutedBodyMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ROUTED_BYTES_MAX)))
    }
}

impl RoutedBodyMemory {
    /// Frees a body's memory for reading. It never waits, which would hold up other deployments.
    pub(crate) fn take_over(&self, body: &mut WholeBody, all: &BodyMemory) -> Result<(), Refusal> {
        let Some(memory) = &mut body.memory else { return Ok(()) };
        let bytes = memory.num_permits() as u32;
        let refusal = |_| {
            let error = "too many large requests wait at this gateway".to_owned();
            Refusal::unavailable(error, "try again later, or send it to /DEPLOYMENT/v1/...".into())
        };
        let acquire = |from| Semaphore::try_acquire_many_owned(from, bytes).map_err(refusal);
        *memory = acquire(Arc::clone(&self.0))?;
        if ROUTED_BYTES_MAX - self.0.available_permits() > BODY_BYTES_MAX {
            body.shared_memory = Some(acquire(Arc::clone(&all.routed))?);
        }
        Ok(())
    }
}

impl AsRef<[u8]> for WholeBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<WholeBody> for ReplayableBody {
    fn from(body: WholeBody) -> Self {
        Self::from_held(Bytes::from_owner(body))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn waiting_bodies_are_limited_and_leave_memory_for_other_deployments() {
        let shared = BodyMemory::default();
        let routed_to = |deployment: &RoutedBodyMemory| {
            let mut body = WholeBody::default();
            let reserving = shared.reserve(&mut body, BODY_BYTES_MAX, None);
            reserving.now_or_never().expect("no wait").expect("memory");
            deployment.take_over(&mut body, &shared).map(|()| body)
        };
        let (asleep, ready) = (RoutedBodyMemory::default(), RoutedBodyMemory::default());

        let mut waiting: Vec<_> = (0..20).filter_map(|_| routed_to(&asleep).ok()).collect();
        assert_eq!(waiting.len(), ROUTED_BYTES_MAX / BODY_BYTES_MAX);
        assert!(routed_to(&ready).is_ok());
        waiting.pop();
        assert!(routed_to(&asleep).is_ok());

        let others: [RoutedBodyMemory; 5] = Default::default();
        for other in &others {
            waiting.extend((0..20).filter_map(|_| routed_to(other).ok()));
        }
        assert_eq!(waiting.len(), ALL_ROUTED_BYTES_MAX / BODY_BYTES_MAX + 1 + others.len());
        assert!(routed_to(&ready).is_ok());
    }
}
