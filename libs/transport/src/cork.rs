//! Write coalescing: on a busy connection, a small write first yields to other ready tasks so that
//! their output is sent with it.
//!
//! Each response wakes its connection, which the runtime runs next. With many callers, each
//! response would otherwise get its own TLS record and packet. gRPC's Go library yields before a
//! small write for the same reason.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// How long a connection counts as busy after a write. A client that waits for each response before
/// its next request is slower than this.
const BUSY_WINDOW: Duration = Duration::from_micros(250);
/// Writes of at least this many bytes are never delayed.
const LARGE_WRITE_BYTES: usize = 4 << 10;

/// The time of a connection's last write, cleared once the connection has yielded.
#[derive(Debug, Default)]
pub(crate) struct Cork(Option<Instant>);

impl Cork {
    /// Returns `Ready` if a write of `bytes` may proceed at `now`. Otherwise reschedules the task
    /// behind the other ready tasks, and the next poll succeeds.
    pub(crate) fn poll_write_allowed(
        &mut self,
        cx: &Context<'_>,
        bytes: usize,
        now: Instant,
    ) -> Poll<()> {
        let is_busy =
            self.0.take().is_some_and(|last_write| now.duration_since(last_write) < BUSY_WINDOW);
        if is_busy && bytes < LARGE_WRITE_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Records the result of a write. A write to a full socket does not count: hyper tries twice
    /// per poll and would wake itself forever.
    pub(crate) fn record_write<T>(&mut self, written: Poll<T>, now: Instant) -> Poll<T> {
        self.0 = written.is_ready().then_some(now);
        written
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn cork_delays_only_short_back_to_back_writes_and_only_once() {
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let (mut cork, mut now) = (Cork::default(), Instant::now());
        let mut waits = |after, bytes| {
            now += after;
            let open = cork.poll_write_allowed(&Context::from_waker(&waker), bytes, now);
            open.is_pending() || cork.record_write(open, now).is_pending()
        };
        assert!(!waits(Duration::ZERO, 100), "the first");
        assert!(!waits(BUSY_WINDOW, 100), "one of a lone caller");
        assert!(!waits(Duration::ZERO, LARGE_WRITE_BYTES));
        assert!(waits(BUSY_WINDOW / 2, 100));
        assert!(!waits(Duration::ZERO, 100));
        assert!(waits(Duration::ZERO, 100));
        assert_eq!(woken.0.load(Ordering::Relaxed), 2, "nobody else would wake it");
    }

    #[test]
    fn cork_does_not_busy_wake_a_blocked_connection() {
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let (mut cork, now) = (Cork::default(), Instant::now());
        let _ = cork.record_write(Poll::Ready(()), now);
        for _ in 0..10 {
            if cork.poll_write_allowed(&Context::from_waker(&waker), 100, now).is_ready() {
                let _ = cork.record_write(Poll::<()>::Pending, now);
            }
        }
        assert_eq!(woken.0.load(Ordering::Relaxed), 1, "after that it is the socket's to wake it");
    }
}
