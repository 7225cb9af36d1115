//! A multi-producer queue whose single consumer takes all items at once.

use std::{
    collections::VecDeque,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// An unbounded queue. Backpressure is applied elsewhere: to proposals by `InflightLimiter`, and to
/// everything else by the core's limits on in-flight work.
pub(super) struct Inbox<T>(Arc<InboxShared<T>>);

struct InboxShared<T> {
    queue: Mutex<InboxQueue<T>>,
    not_empty: Condvar,
}

struct InboxQueue<T> {
    items: VecDeque<T>,
    closed: bool,
}

impl<T> std::fmt::Debug for Inbox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").finish_non_exhaustive()
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Inbox<T> {
    pub(super) fn new() -> Self {
        let queue = Mutex::new(InboxQueue { items: VecDeque::new(), closed: false });
        Self(Arc::new(InboxShared { queue, not_empty: Condvar::new() }))
    }

    /// Enqueues an item. A closed inbox drops it, which completes any request waiting on it.
    pub(super) fn push(&self, item: T) {
        let mut queue = self.queue();
        if queue.closed {
            drop(queue);
            return;
        }

        queue.items.push_back(item);
        drop(queue);
        self.0.not_empty.notify_one();
    }

    /// Waits for items and takes them all. Returns an empty queue at the deadline, and `None` once
    /// closed and drained.
    pub(super) fn wait_and_take_all(&self, deadline: Option<Instant>) -> Option<VecDeque<T>> {
        let mut queue = self.queue();
        loop {
            if !queue.items.is_empty() {
                return Some(std::mem::take(&mut queue.items));
            }
            if queue.closed {
                return None;
            }

            queue = match deadline {
                None => self.0.not_empty.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let timeout = deadline.saturating_duration_since(Instant::now());
                    if timeout.is_zero() {
                        return Some(VecDeque::new());
                    }
                    let result = self.0.not_empty.wait_timeout(queue, timeout);
                    result.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
    }

    pub(super) fn has_items(&self) -> bool {
        !self.queue().items.is_empty()
    }

    /// Stops accepting items. Those already queued can still be taken.
    pub(super) fn close(&self) {
        self.queue().closed = true;
        self.0.not_empty.notify_all();
    }

    /// Locks the queue. Poisoning is ignored, because no external code runs under the lock and the
    /// queue stays consistent.
    fn queue(&self) -> MutexGuard<'_, InboxQueue<T>> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
