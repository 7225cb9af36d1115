//! Holds a look back while a table of predictions is stored, which can take several versions.

use std::time::Duration;

use tokio::time::Instant;

/// Tables that keep arriving delay a look by at most this.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct TableWait {
    since: Option<Instant>,
}

impl TableWait {
    /// Returns whether a look that is due has to wait.
    pub(super) fn holds_back(&mut self, is_storing: bool, now: Instant) -> bool {
        let since = self.since.unwrap_or(now);
        let waits = is_storing && now.duration_since(since) < WAIT_MAX;
        self.since = waits.then_some(since);
        waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_waits_for_a_table_but_not_for_ever() {
        let (mut wait, start) = (TableWait::default(), Instant::now());
        assert!(wait.holds_back(true, start));
        assert!(wait.holds_back(true, start + WAIT_MAX / 2));
        assert!(!wait.holds_back(true, start + WAIT_MAX));
        assert!(wait.holds_back(true, start + WAIT_MAX));
        assert!(!wait.holds_back(false, start + WAIT_MAX));
    }
}
