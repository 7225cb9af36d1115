//! Waits with deadlines that `RUNYARD_TEST_PATIENCE` multiplies.

use std::time::{Duration, Instant};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Scales a timeout meant for an idle machine by `RUNYARD_TEST_PATIENCE`.
///
/// # Panics
/// Panics if the variable is not a positive integer.
pub fn scaled_timeout(timeout: Duration) -> Duration {
    let Ok(text) = std::env::var("RUNYARD_TEST_PATIENCE") else { return timeout };
    match text.parse::<u32>() {
        Ok(factor @ 1..) => timeout * factor,
        _ => panic!("RUNYARD_TEST_PATIENCE is {text:?}; set it to a whole number from 1"),
    }
}

/// Returns the pause before the next poll. It grows with the time waited and with the duration of a
/// poll, which may run a program, so that waiting tests leave the CPUs to the others.
fn poll_interval(waited: Duration, poll_duration: Duration) -> Duration {
    (waited / 10).max(poll_duration * 3).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Calls `poll` until it returns a value. Its error describes the current status.
///
/// # Panics
/// Panics after the scaled `timeout`, with `what` and the last status in the message.
#[track_caller]
pub fn wait_for<T>(
    what: &str,
    timeout: Duration,
    mut poll: impl FnMut() -> Result<T, String>,
) -> T {
    let timeout = scaled_timeout(timeout);
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        match poll() {
            Ok(value) => return value,
            Err(last) if polled - started >= timeout => {
                panic!("waited {timeout:?} for {what}; last: {last}")
            }
            Err(_) => std::thread::sleep(poll_interval(started.elapsed(), polled.elapsed())),
        }
    }
}

/// Like [`wait_for`], on tokio's clock.
///
/// # Panics
/// Panics after the scaled `timeout`, also if a poll does not return.
pub async fn wait_for_async<T>(
    what: &str,
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let timeout = scaled_timeout(timeout);
    let started = tokio::time::Instant::now();
    let mut last = "the first poll did not return".to_owned();
    while started.elapsed() < timeout {
        let polled = tokio::time::Instant::now();
        match tokio::time::timeout_at(started + timeout, poll()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(status)) => last = status,
            Err(_) => break,
        }
        tokio::time::sleep(poll_interval(started.elapsed(), polled.elapsed())).await;
    }
    panic!("waited {timeout:?} for {what}; last: {last}")
}

/// Awaits `future`.
///
/// # Panics
/// Panics after the scaled `timeout`, with `what` in the message.
pub async fn within<T>(what: &str, timeout: Duration, future: impl Future<Output = T>) -> T {
    let timeout = scaled_timeout(timeout);
    let result = tokio::time::timeout(timeout, Box::pin(future)).await;
    result.unwrap_or_else(|_| panic!("waited {timeout:?} for {what}"))
}
