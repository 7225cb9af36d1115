//! Tracks the log entries that have been proposed and not answered yet.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The entries in flight, numbered in the order in which they began.
#[derive(Debug, Default)]
pub(crate) struct InFlightEntries(Mutex<EntryNumbers>);

#[derive(Debug, Default)]
struct EntryNumbers {
    last: u64,
    pending: BTreeSet<u64>,
}

/// Counts an entry as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightEntry(Arc<InFlightEntries>, u64);

impl InFlightEntries {
    fn numbers(&self) -> MutexGuard<'_, EntryNumbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(self: &Arc<Self>) -> InFlightEntry {
        let mut numbers = self.numbers();
        let number = numbers.last + 1;
        numbers.last = number;
        numbers.pending.insert(number);
        InFlightEntry(Arc::clone(self), number)
    }

    /// Waits for the entries that are in flight now, but not for later ones.
    pub(crate) async fn wait(&self) {
        let last = self.numbers().last;
        while self.numbers().pending.first().is_some_and(|first| *first <= last) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        let Self(entries, number) = self;
        entries.numbers().pending.remove(number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn wait_covers_earlier_entries_only() {
        let entries = Arc::new(InFlightEntries::default());
        let earlier = entries.begin();
        let mut waiting = std::pin::pin!(entries.wait());
        assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let _later = entries.begin();
        drop(earlier);
        waiting.await;
    }
}
