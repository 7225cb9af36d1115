//! Short writes of a busy connection wait for the tasks that are ready, and go together with what these have to say.
//!
//! Each answer wakes its connection, which the runtime runs next: with many callers there would be a record of TLS and a packet
//! for each. gRPC's Go library yields before a short write for the same reason.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// A connection is busy for so long after a write. Who waits for each answer before he asks again is slower.
const BUSY: Duration = Duration::from_micros(250);
/// So many bytes are worth a write of their own.
const ENOUGH_BYTES: usize = 4 << 10;

/// When a connection last wrote, unless it has waited since.
#[derive(Debug, Default)]
pub(crate) struct Cork(Option<Instant>);

impl Cork {
    /// Whether so many bytes are written `now`. If not, the task is woken at once, behind those that are ready, and may then.
    pub(crate) fn poll_open(&mut self, cx: &Context<'_>, bytes: usize, now: Instant) -> Poll<()> {
        let is_busy = self.0.take().is_some_and(|last| now.duration_since(last) < BUSY);
        if is_busy && bytes < ENOUGH_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Notes what became of the write. One at a full socket does not count: hyper tries twice in each poll, and would wake itself
    /// without end.
    pub(crate) fn note<T>(&mut self, written: Poll<T>, now: Instant) -> Poll<T> {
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
    fn only_a_short_write_right_behind_another_waits_and_only_once() {
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let (mut cork, mut now) = (Cork::default(), Instant::now());
        let mut waits = |after, bytes| {
            now += after;
            let open = cork.poll_open(&Context::from_waker(&waker), bytes, now);
            open.is_pending() || cork.note(open, now).is_pending()
        };
        assert!(!waits(Duration::ZERO, 100), "the first");
        assert!(!waits(BUSY, 100), "one of a lone caller");
        assert!(!waits(Duration::ZERO, ENOUGH_BYTES));
        assert!(waits(BUSY / 2, 100));
        assert!(!waits(Duration::ZERO, 100));
        assert!(waits(Duration::ZERO, 100));
        assert_eq!(woken.0.load(Ordering::Relaxed), 2, "nobody else would wake it");
    }

    #[test]
    fn a_connection_whose_reader_takes_nothing_is_not_woken_again_and_again() {
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let (mut cork, now) = (Cork::default(), Instant::now());
        let _ = cork.note(Poll::Ready(()), now);
        for _ in 0..10 {
            if cork.poll_open(&Context::from_waker(&waker), 100, now).is_ready() {
                let _ = cork.note(Poll::<()>::Pending, now);
            }
        }
        assert_eq!(woken.0.load(Ordering::Relaxed), 1, "after that it is the socket's to wake it");
    }
}
