//! Flat combining (Hendler, Incze, Shavit and Tzafrir, SPAA 2010): the threads that submit work
//! also run it, one at a time.
//!
//! A step of the core takes less time than waking a thread, and a single proposal needs five
//! consecutive steps. A caller that finds the worker idle therefore runs it directly. Otherwise the
//! caller queues its item for the thread that holds the worker and returns without blocking. A
//! dedicated serving thread handles timers and leftover items.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::{self, ThreadId},
    time::Instant,
};

/// Maximum number of rounds that a caller runs before returning to its own work.
const ROUNDS_MAX: usize = 2;

/// Processes the items of a `Combiner`. Must never block, because it runs on the callers' threads.
pub(super) trait CombinerWorker {
    type Item;

    /// Processes all queued items in order, possibly none. Returns the time at which the worker
    /// next needs a round even if no items arrive.
    fn round(&mut self, items: VecDeque<Self::Item>) -> Option<Instant>;
}

/// A round panicked and the worker was dropped.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WorkerPanicked;

/// A handle for submitting items to a [`CombinerWorker`]. Like an [`Inbox`](super::inbox::Inbox),
/// its queue is unbounded.
pub(super) struct Combiner<W: CombinerWorker>(Arc<CombinerShared<W>>);

struct CombinerShared<W: CombinerWorker> {
    state: Mutex<CombinerState<W>>,
    /// Wakes the thread in [`Combiner::serve`].
    wakeup: Condvar,
}

struct CombinerState<W: CombinerWorker> {
    items: VecDeque<W::Item>,
    /// The worker, while no round is running.
    idle_worker: Option<Box<W>>,
    /// The thread running the current round.
    running_thread: Option<ThreadId>,
    /// When the worker next needs a round.
    due_at: Option<Instant>,
    /// When the serving thread's sleep times out.
    wake_at: Option<Instant>,
    closed: bool,
    has_panicked: bool,
}

type CombinerGuard<'a, W> = MutexGuard<'a, CombinerState<W>>;

impl<W: CombinerWorker> std::fmt::Debug for Combiner<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Combiner").finish_non_exhaustive()
    }
}

impl<W: CombinerWorker> Clone for Combiner<W> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<W: CombinerWorker> Combiner<W> {
    /// Creates a combiner that queues items until `serve` supplies a worker.
    pub(super) fn new() -> Self {
        let state = Mutex::new(CombinerState {
            items: VecDeque::new(),
            idle_worker: None,
            running_thread: None,
            due_at: None,
            wake_at: None,
            closed: false,
            has_panicked: false,
        });
        Self(Arc::new(CombinerShared { state, wakeup: Condvar::new() }))
    }

    /// Submits `items` and processes them on the calling thread if the worker is idle. The caller
    /// must not hold any lock that a round may need.
    ///
    /// After the combiner is closed, items are dropped, which completes any requests waiting on
    /// them.
    pub(super) fn enqueue_and_run<const N: usize>(&self, items: [W::Item; N]) {
        let Some(mut state) = self.push_items(items) else { return };
        for _ in 0..ROUNDS_MAX {
            if state.items.is_empty() {
                break;
            }
            // If another thread holds the worker, it checks the queue when it releases the worker.
            let Some(worker) = state.idle_worker.take() else { return };
            state = self.round(state, worker);
        }

        let is_due_before_wakeup =
            state.due_at.is_some_and(|due_at| state.wake_at.is_none_or(|wake_at| due_at < wake_at));
        if is_due_before_wakeup || state.closed || !state.items.is_empty() {
            state.wake_at = state.due_at;
            drop(state);
            self.0.wakeup.notify_one();
        }
    }

    /// Queues `item` without running the worker on the calling thread. Items queued at about the
    /// same time are batched.
    pub(super) fn enqueue(&self, item: W::Item) {
        if self.push_items([item]).is_some() {
            self.0.wakeup.notify_one();
        }
    }

    /// Runs the first round and every round that no caller runs, until the combiner is closed and
    /// drained. Then drops the worker.
    pub(super) fn serve(&self, worker: W) -> Result<(), WorkerPanicked> {
        let mut state = self.state();
        state.idle_worker = Some(Box::new(worker));
        state.due_at = Some(Instant::now());

        while !state.has_panicked {
            let is_due =
                !state.closed && state.due_at.is_some_and(|due_at| Instant::now() >= due_at);
            state = match state.idle_worker.take() {
                // A caller is running a round, so sleep without a deadline until notified.
                None => self.sleep(state, None),
                Some(worker) if is_due || !state.items.is_empty() => self.round(state, worker),
                Some(worker) if state.closed => {
                    // Unlock first: dropping the worker runs callbacks, which may submit more
                    // items.
                    drop(state);
                    drop(worker);
                    return Ok(());
                }
                Some(worker) => {
                    let due_at = state.due_at;
                    state.idle_worker = Some(worker);
                    self.sleep(state, due_at)
                }
            };
        }
        Err(WorkerPanicked)
    }

    /// Stops accepting items. Those already queued are still processed.
    pub(super) fn close(&self) {
        self.state().closed = true;
        self.0.wakeup.notify_one();
    }

    /// Returns whether the calling thread is inside a round. [`serve`](Self::serve) does not return
    /// until that round ends.
    pub(super) fn is_current_thread_in_round(&self) -> bool {
        self.state().running_thread == Some(thread::current().id())
    }

    /// Queues `items` and returns the lock guard, or `None` if the combiner is closed.
    fn push_items<const N: usize>(&self, items: [W::Item; N]) -> Option<CombinerGuard<'_, W>> {
        let mut state = self.state();
        if state.closed {
            drop(state);
            return None;
        }
        state.items.extend(items);
        Some(state)
    }

    /// Runs one round with the lock released.
    fn round<'a>(
        &'a self,
        mut state: CombinerGuard<'a, W>,
        mut worker: Box<W>,
    ) -> CombinerGuard<'a, W> {
        state.running_thread = Some(thread::current().id());
        let items = std::mem::take(&mut state.items);
        drop(state);

        // A panic must end the worker, not the thread that happened to submit an item.
        let result = catch_unwind(AssertUnwindSafe(move || (worker.round(items), worker)));

        let mut state = self.state();
        state.running_thread = None;
        if let Ok((due_at, worker)) = result {
            state.due_at = due_at;
            state.idle_worker = Some(worker);
            return state;
        }

        state.has_panicked = true;
        state.closed = true;
        let unprocessed = std::mem::take(&mut state.items);
        drop(state);
        drop(unprocessed);
        self.state()
    }

    fn sleep<'a>(
        &'a self,
        mut state: CombinerGuard<'a, W>,
        deadline: Option<Instant>,
    ) -> CombinerGuard<'a, W> {
        state.wake_at = deadline;
        let wakeup = &self.0.wakeup;
        match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
            None => wakeup.wait(state).unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                wakeup.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0
            }
        }
    }

    /// Locks the state. Poisoning is ignored, because no external code runs under the lock and the
    /// state stays consistent.
    fn state(&self) -> CombinerGuard<'_, W> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc::{Receiver, Sender, channel},
        thread::JoinHandle,
        time::Duration,
    };

    use runyard_testkit::scaled_timeout;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// A test item, which may return a deadline for another round.
    type Job = Box<dyn FnOnce() -> Option<Instant> + Send>;

    /// A worker that runs jobs and reports each empty round.
    struct TestWorker(Sender<()>);

    impl CombinerWorker for TestWorker {
        type Item = Job;

        fn round(&mut self, items: VecDeque<Job>) -> Option<Instant> {
            if items.is_empty() {
                self.0.send(()).ok();
            }
            items.into_iter().filter_map(|job| job()).min()
        }
    }

    struct CombinerFixture {
        combiner: Combiner<TestWorker>,
        thread: JoinHandle<Result<(), WorkerPanicked>>,
        empty_rounds: Receiver<()>,
    }

    impl CombinerFixture {
        /// Starts a combiner and waits until its worker is idle.
        fn new() -> Self {
            let (combiner, (tell, empty_rounds)) = (Combiner::new(), channel());
            let served = combiner.clone();
            let thread = thread::spawn(move || served.serve(TestWorker(tell)));
            empty_rounds.recv_timeout(scaled_timeout(PATIENCE)).expect("the first round");
            until(&combiner, |state| state.idle_worker.is_some());
            Self { combiner, thread, empty_rounds }
        }

        fn end(self) -> Result<(), WorkerPanicked> {
            self.combiner.close();
            self.thread.join().expect("no panic leaves a round")
        }
    }

    fn until(combiner: &Combiner<TestWorker>, holds: impl Fn(&CombinerState<TestWorker>) -> bool) {
        let stop_waiting_for = Instant::now() + scaled_timeout(PATIENCE);
        while !holds(&combiner.state()) {
            assert!(Instant::now() < stop_waiting_for, "it never comes to that");
            thread::yield_now();
        }
    }

    fn job(work: impl FnOnce() + Send + 'static) -> Job {
        Box::new(|| {
            work();
            None
        })
    }

    /// Returns a job that reports which thread runs it.
    fn telling(tell: &Sender<ThreadId>) -> Job {
        let tell = tell.clone();
        job(move || tell.send(thread::current().id()).expect("it is waited for"))
    }

    #[test]
    fn combiner_runs_work_inline_on_caller_or_defers_to_serving_thread() {
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        served.combiner.enqueue_and_run([telling(&tell)]);
        assert_eq!(told.try_recv(), Ok(thread::current().id()));
        served.combiner.enqueue(telling(&tell));
        assert_eq!(told.recv_timeout(scaled_timeout(PATIENCE)), Ok(served.thread.thread().id()));
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_does_not_hold_caller_with_endless_work() {
        fn again(combiner: Combiner<TestWorker>, tell: Sender<ThreadId>, times: usize) -> Job {
            job(move || {
                assert!(combiner.is_current_thread_in_round());
                tell.send(thread::current().id()).expect("it is waited for");
                if times > 1 {
                    combiner.clone().enqueue_and_run([again(combiner, tell, times - 1)]);
                }
            })
        }
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        served.combiner.enqueue_and_run([again(served.combiner.clone(), tell, 10)]);
        assert!(!served.combiner.is_current_thread_in_round());
        let by = || told.recv_timeout(scaled_timeout(PATIENCE)).expect("it goes on");
        let rounds_on_this_thread = (0..10).filter(|_| by() == thread::current().id()).count();
        assert_eq!(rounds_on_this_thread, ROUNDS_MAX);
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_honors_timer_set_during_caller_round() {
        let served = CombinerFixture::new();
        let at = |after| -> Job { Box::new(move || Some(Instant::now() + after)) };
        served.combiner.enqueue(at(10 * scaled_timeout(PATIENCE)));
        until(&served.combiner, |state| state.wake_at.is_some());
        served.combiner.enqueue_and_run([at(Duration::from_millis(20))]);
        served.empty_rounds.recv_timeout(scaled_timeout(PATIENCE)).expect("a round by the clock");
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_closed_during_caller_round_stops_after_it() {
        let served = CombinerFixture::new();
        served.combiner.enqueue(Box::new(|| Some(Instant::now() + 10 * scaled_timeout(PATIENCE))));
        until(&served.combiner, |state| state.wake_at.is_some());
        let combiner = served.combiner.clone();
        served.combiner.enqueue_and_run([job(move || {
            combiner.close();
            // Wait until the serving thread has woken up and gone back to sleep.
            until(&combiner, |state| state.wake_at.is_none());
        })]);
        until(&served.combiner, |_| served.thread.is_finished());
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_runs_concurrent_jobs_once_in_per_caller_order() {
        const EACH: usize = 5_000;
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        thread::scope(|scope| {
            for caller in 0..4 {
                let (combiner, tell) = (&served.combiner, &tell);
                scope.spawn(move || {
                    for number in 0..EACH {
                        let tell = tell.clone();
                        let job = job(move || tell.send((caller, number)).expect("waited for"));
                        if number % 7 == caller {
                            combiner.enqueue(job)
                        } else {
                            combiner.enqueue_and_run([job])
                        }
                    }
                });
            }
        });
        // Check before closing, because closing wakes the serving thread and would hide a lost
        // wakeup.
        let mut next = [0; 4];
        for _ in 0..4 * EACH {
            let (caller, number) =
                told.recv_timeout(scaled_timeout(PATIENCE)).expect("nothing lies about");
            assert_eq!(number, next[caller]);
            next[caller] += 1;
        }
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_panic_stops_serving_thread_not_caller_and_drops_waiters() {
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        let (combiner, waits) = (served.combiner.clone(), telling(&tell));
        served.combiner.enqueue_and_run([job(move || {
            combiner.enqueue_and_run([waits]);
            panic!("for the test");
        })]);
        served.combiner.enqueue_and_run([telling(&tell)]);
        drop(tell);
        assert!(told.recv().is_err(), "both are dropped");
        assert_eq!(served.thread.join().expect("no panic leaves a round"), Err(WorkerPanicked));
    }
}
