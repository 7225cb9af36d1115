//! Polls for a condition with a timeout, and reports the last status on failure.

use std::time::{Duration, Instant};

/// The initial interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The poll interval for long waits. A poll usually runs the CLI, and other tests need the CPUs
/// too.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// Returns the timeout multiplier `RUNYARD_TEST_PATIENCE`, for test runs that get only a machine's
/// leftover capacity.
fn times() -> u32 {
    let given = std::env::var("RUNYARD_TEST_PATIENCE").ok().and_then(|text| text.parse().ok());
    given.unwrap_or(1)
}

/// Scales a timeout meant for an idle machine by `RUNYARD_TEST_PATIENCE`.
pub fn scaled_timeout(with: Duration) -> Duration {
    with * times()
}

/// Polls `look` until it returns a value. Its error describes the current status.
///
/// # Panics
/// Panics on timeout, with `what` and the last status in the message.
#[track_caller]
pub fn wait_for<T>(
    what: &str,
    patience: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> T {
    let patience = scaled_timeout(patience);
    let begun = Instant::now();
    loop {
        match look() {
            Ok(value) => return value,
            Err(last) if begun.elapsed() >= patience => {
                panic!("waited {patience:?} for {what}; last: {last}")
            }
            Err(_) => {
                std::thread::sleep((begun.elapsed() / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX))
            }
        }
    }
}
