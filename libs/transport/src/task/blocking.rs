//! Runs file I/O and long computations off the async threads.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

/// Closures and results are boxed, so that tokio's task code is compiled once, not per call site.
type BoxedResult = Box<dyn Any + Send>;

/// Starts `work` on the blocking pool at once. It keeps running if the returned task is dropped.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { handle: spawn_boxed(Box::new(|| Box::new(work()))), output: PhantomData }
}

fn spawn_boxed(work: Box<dyn FnOnce() -> BoxedResult + Send>) -> JoinHandle<BoxedResult> {
    tokio::task::spawn_blocking(work)
}

/// The future result of [`blocking`]. Awaiting it by reference is cancel-safe.
#[derive(Debug)]
pub struct BlockingTask<T> {
    handle: JoinHandle<BoxedResult>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> BlockingTask<T> {
    /// Returns whether the work has ended.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    /// Returns the work's result, or continues its panic in the caller. Not for use under
    /// `Handle::block_on`, because it never returns once the runtime shuts down.
    pub async fn propagate_panic(self) -> T {
        match self.await.map_err(|error| error.0.try_into_panic()) {
            Ok(value) => value,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and will drop this future.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, BlockingError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match std::task::ready!(Pin::new(&mut self.handle).poll(context)) {
            Ok(boxed) => Ok(*boxed.downcast().expect("`blocking` boxed a value of this type")),
            Err(error) => Err(BlockingError(error)),
        })
    }
}

/// The work panicked, or the runtime shut down before it started.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BlockingError(pub JoinError);

impl From<BlockingError> for std::io::Error {
    fn from(error: BlockingError) -> Self {
        Self::other(error)
    }
}

impl From<BlockingError> for tonic::Status {
    fn from(error: BlockingError) -> Self {
        Self::internal(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_starts_without_being_awaited_and_returns_its_value() {
        let (started, has_started) = tokio::sync::oneshot::channel();
        let task = blocking(move || started.send(()).map(|()| 7));

        has_started.await.unwrap();
        assert_eq!(task.await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn panic_becomes_an_error_with_its_message() {
        let error = blocking::<()>(|| panic!("broken on purpose")).await.unwrap_err();
        assert!(tonic::Status::from(error).message().contains("broken on purpose"));
    }
}
