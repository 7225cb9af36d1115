//! Measures for how long a worker's preparation has made no progress.

use std::sync::Arc;
use std::time::Duration;

/// The number of checks within one timeout.
const CHECKS: u32 = 60;

/// The timeout of one worker's preparation.
#[derive(Debug, Default)]
pub(super) struct PreparationTimer(Arc<()>);

/// Keeps a [`PreparationTimer`] at zero until it is dropped.
#[must_use]
pub(super) struct PreparationTimerPause(
    #[expect(dead_code, reason = "held for its count")] Arc<()>,
);

impl PreparationTimer {
    /// Pauses the timer during a wait for work that has a timeout of its own.
    pub(super) fn pause(&self) -> PreparationTimerPause {
        PreparationTimerPause(Arc::clone(&self.0))
    }

    /// Returns once the counter `progress` has not changed for `timeout`. A value of `None` restarts
    /// the timer. Cancel-safe.
    pub(super) async fn expired(
        &self,
        timeout: Duration,
        mut progress: impl FnMut() -> Option<u64>,
    ) {
        let mut last = None;
        // Counting checks leaves out the time for which the agent itself was frozen.
        let mut idle_checks = 0;
        while idle_checks < CHECKS {
            tokio::time::sleep(timeout / CHECKS).await;
            let current = progress().filter(|_| Arc::strong_count(&self.0) == 1);
            idle_checks = if current.is_some() && current == last { idle_checks + 1 } else { 0 };
            last = current;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timer_expires_only_without_progress_outage_or_pause() {
        let timer = PreparationTimer::default();
        let (mut check, mut pauses) = (0, Vec::new());
        let progress = || {
            check += 1;
            match check {
                ..100 => return Some(check),
                100..200 => return None,
                200..300 => pauses.push(timer.pause()),
                300.. => pauses.clear(),
            }
            Some(100)
        };
        timer.expired(Duration::ZERO, progress).await;
        assert_eq!(check, 300 + u64::from(CHECKS));
    }
}
