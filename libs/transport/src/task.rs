//! Helpers through which all tasks are spawned. Each task gets a name, a tracing span and defined
//! behaviour on failure.

mod blocking;

use std::fmt::Display;
use std::future::Future;
use std::panic::{AssertUnwindSafe, resume_unwind};

use futures::FutureExt;
use tokio::task::JoinHandle;
use tracing::Instrument;

pub use self::blocking::{BlockingError, BlockingTask, blocking};

/// Exit status of a process whose essential task has failed (`EX_SOFTWARE` in `sysexits.h`).
pub const EXIT_TASK_FAILED: i32 = 70;

/// Spawns `future` on the current runtime, in a span `task{name}`.
///
/// A panic is logged with the task's name and then propagated to the handle, so it is not lost if
/// the handle is never awaited. Dropping the handle detaches the task.
#[expect(clippy::disallowed_methods, reason = "the one helper through which all tasks are spawned")]
pub fn spawn<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let span = tracing::info_span!("task", name);
    // Avoid an async block, which would store `future` twice. That matters with one task for each
    // of many agents.
    let task = AssertUnwindSafe(future).catch_unwind().map(move |result| {
        result.unwrap_or_else(|panic| {
            tracing::error!(task = name, panic = panic_text(&*panic), "task panicked");
            resume_unwind(panic)
        })
    });

    // Boxed, so that tokio's task code is compiled once for each output type and not for each call site.
    tokio::spawn(task.boxed().instrument(span))
}

/// Spawns a task that is essential to the process. If it fails or panics, logs the cause and exits
/// with [`EXIT_TASK_FAILED`]. Returning `Ok` ends the task normally.
pub fn spawn_or_exit<F, E>(name: &'static str, future: F) -> JoinHandle<()>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
    let task = AssertUnwindSafe(future).catch_unwind().map(move |result| {
        match result {
            Ok(Ok(())) => return,
            Ok(Err(error)) => {
                tracing::error!(task = name, %error, "essential task failed; exiting")
            }
            Err(panic) => {
                tracing::error!(
                    task = name,
                    panic = panic_text(&*panic),
                    "essential task panicked; exiting"
                );
            }
        }
        std::process::exit(EXIT_TASK_FAILED)
    });

    spawn(name, task)
}

/// Returns the message of a panic payload.
pub fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&'static str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("(no message)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn spawned_task_returns_its_output() {
        assert_eq!(spawn("answer", async { 42 }).await.expect("the task does not panic"), 42);
    }

    #[tokio::test]
    async fn task_panic_propagates_to_its_join_handle() {
        let failed = spawn("boom", async { panic!("broken on purpose") }).await;
        let error = failed.expect_err("the task panics");
        assert!(error.is_panic());
        assert_eq!(panic_text(&*error.into_panic()), "broken on purpose");
    }

    #[tokio::test]
    async fn spawn_or_exit_task_may_finish_normally() {
        spawn_or_exit("vital", async { Ok::<(), std::io::Error>(()) }).await.expect("no panic");
    }
}
