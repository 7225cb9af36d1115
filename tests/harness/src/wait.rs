//! Honest waiting: for a value, with the last status in the failure.

use std::time::{Duration, Instant};

/// Between two looks at a condition, at first.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The same where it takes seconds. A look is a call of the program, as a rule, and other tests want the processors, too.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// How many times as long everything is waited for: `RUNYARD_TEST_PATIENCE`, for runs that get only what others leave of the
/// machine.
fn times() -> u32 {
    let given = std::env::var("RUNYARD_TEST_PATIENCE").ok().and_then(|text| text.parse().ok());
    given.unwrap_or(1)
}

/// How long something may take that takes so long on a machine that has nothing else to do.
pub fn scaled_timeout(with: Duration) -> Duration {
    with * times()
}

/// Waits until `look` gives a value; its error says how it stands.
///
/// # Panics
/// When the patience is over; what was waited for and the last status are in the message.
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
