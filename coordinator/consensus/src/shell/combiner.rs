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

    /// Processes all queued items in order, possibly none. Returns when the worker next needs a
    /// round even if no items arrive.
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
    needed: Condvar,
}

struct CombinerState<W: CombinerWorker> {
    items: VecDeque<W::Item>,
    /// The worker, while no round is running.
    free: Option<Box<W>>,
    /// The thread running the current round.
    taken_by: Option<ThreadId>,
    /// When the worker next needs a round.
    due: Option<Instant>,
    /// When the serving thread's sleep times out.
    alarm: Option<Instant>,
    closed: bool,
    is_broken: bool,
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
            free: None,
            taken_by: None,
            due: None,
            alarm: None,
            closed: false,
            is_broken: false,
        });
        Self(Arc::new(CombinerShared { state, needed: Condvar::new() }))
    }

    /// Submits `items` and processes them on the calling thread if the worker is idle. The caller
    /// must not hold any lock that a round may need.
    ///
    /// After the combiner is closed, items are dropped, which completes any requests waiting on
    /// them.
    pub(super) fn bring<const N: usize>(&self, items: [W::Item; N]) {
        let Some(mut state) = self.put(items) else { return };
        for _ in 0..ROUNDS_MAX {
            if state.items.is_empty() {
                break;
            }
            // If another thread holds the worker, it checks the queue when it releases the worker.
            let Some(worker) = state.free.take() else { return };
            state = self.round(state, worker);
        }
        let is_sooner = state.due.is_some_and(|due| state.alarm.is_none_or(|alarm| due < alarm));
        if is_sooner || state.closed || !state.items.is_empty() {
            state.alarm = state.due;
            drop(state);
            self.0.needed.notify_one();
        }
    }

    /// Queues `item` without running the worker on the calling thread. Items queued at about the
    /// same time are batched.
    pub(super) fn leave(&self, item: W::Item) {
        if self.put([item]).is_some() {
            self.0.needed.notify_one();
        }
    }

    /// Runs the first round and every round that no caller runs, until the combiner is closed and
    /// drained. Then drops the worker.
    pub(super) fn serve(&self, worker: W) -> Result<(), WorkerPanicked> {
        let mut state = self.state();
        (state.free, state.due) = (Some(Box::new(worker)), Some(Instant::now()));
        while !state.is_broken {
            let is_due = !state.closed && state.due.is_some_and(|due| Instant::now() >= due);
            state = match state.free.take() {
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
                    let due = state.due;
                    state.free = Some(worker);
                    self.sleep(state, due)
                }
            };
        }
        Err(WorkerPanicked)
    }

    /// Stops accepting items. Those already queued are still processed.
    pub(super) fn close(&self) {
        self.state().closed = true;
        self.0.needed.notify_one();
    }

    /// Returns whether the calling thread is inside a round. [`serve`](Self::serve) does not return
    /// until that round ends.
    pub(super) fn is_here(&self) -> bool {
        self.state().taken_by == Some(thread::current().id())
    }

    /// Queues `items` and returns the lock guard, or `None` if the combiner is closed.
    fn put<const N: usize>(&self, items: [W::Item; N]) -> Option<CombinerGuard<'_, W>> {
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
        state.taken_by = Some(thread::current().id());
        let items = std::mem::take(&mut state.items);
        drop(state);
        // A panic must end the worker, not the thread that happened to submit an item.
        let done = catch_unwind(AssertUnwindSafe(move || (worker.round(items), worker)));
        let mut state = self.state();
        state.taken_by = None;
        if let Ok((due, worker)) = done {
            (state.due, state.free) = (due, Some(worker));
            return state;
        }
        (state.is_broken, state.closed) = (true, true);
        let left = std::mem::take(&mut state.items);
        drop(state);
        drop(left);
        self.state()
    }

    fn sleep<'a>(
        &'a self,
        mut state: CombinerGuard<'a, W>,
        until: Option<Instant>,
    ) -> CombinerGuard<'a, W> {
        state.alarm = until;
        let needed = &self.0.needed;
        match until.map(|until| until.saturating_duration_since(Instant::now())) {
            None => needed.wait(state).unwrap_or_else(PoisonError::into_inner),
            Some(left) => {
                needed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0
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
            empty_rounds.recv_timeout(PATIENCE).expect("the first round");
            until(&combiner, |state| state.free.is_some());
            Self { combiner, thread, empty_rounds }
        }

        fn end(self) -> Result<(), WorkerPanicked> {
            self.combiner.close();
            self.thread.join().expect("no panic leaves a round")
        }
    }

    fn until(combiner: &Combiner<TestWorker>, holds: impl Fn(&CombinerState<TestWorker>) -> bool) {
        let give_up = Instant::now() + PATIENCE;
        while !holds(&combiner.state()) {
            assert!(Instant::now() < give_up, "it never comes to that");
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
        served.combiner.bring([telling(&tell)]);
        assert_eq!(told.try_recv(), Ok(thread::current().id()));
        served.combiner.leave(telling(&tell));
        assert_eq!(told.recv_timeout(PATIENCE), Ok(served.thread.thread().id()));
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_does_not_hold_caller_with_endless_work() {
        fn again(combiner: Combiner<TestWorker>, tell: Sender<ThreadId>, times: usize) -> Job {
            job(move || {
                assert!(combiner.is_here());
                tell.send(thread::current().id()).expect("it is waited for");
                if times > 1 {
                    combiner.clone().bring([again(combiner, tell, times - 1)]);
                }
            })
        }
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        served.combiner.bring([again(served.combiner.clone(), tell, 10)]);
        assert!(!served.combiner.is_here());
        let by = || told.recv_timeout(PATIENCE).expect("it goes on");
        let own = (0..10).filter(|_| by() == thread::current().id()).count();
        assert_eq!(own, ROUNDS_MAX);
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_honors_timer_set_during_caller_round() {
        let served = CombinerFixture::new();
        let at = |after| -> Job { Box::new(move || Some(Instant::now() + after)) };
        served.combiner.leave(at(10 * PATIENCE));
        until(&served.combiner, |state| state.alarm.is_some());
        served.combiner.bring([at(Duration::from_millis(20))]);
        served.empty_rounds.recv_timeout(PATIENCE).expect("a round by the clock");
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_closed_during_caller_round_stops_after_it() {
        let served = CombinerFixture::new();
        served.combiner.leave(Box::new(|| Some(Instant::now() + 10 * PATIENCE)));
        until(&served.combiner, |state| state.alarm.is_some());
        let combiner = served.combiner.clone();
        served.combiner.bring([job(move || {
            combiner.close();
            // Wait until the serving thread has woken up and gone back to sleep.
            until(&combiner, |state| state.alarm.is_none());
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
                            combiner.leave(job)
                        } else {
                            combiner.bring([job])
                        }
                    }
                });
            }
        });
        // Check before closing, because closing wakes the serving thread and would hide a lost
        // wakeup.
        let mut next = [0; 4];
        for _ in 0..4 * EACH {
            let (caller, number) = told.recv_timeout(PATIENCE).expect("nothing lies about");
            assert_eq!(number, next[caller]);
            next[caller] += 1;
        }
        assert_eq!(served.end(), Ok(()));
    }

    #[test]
    fn combiner_panic_stops_serving_thread_not_caller_and_drops_waiters() {
        let (served, (tell, told)) = (CombinerFixture::new(), channel());
        let (combiner, waits) = (served.combiner.clone(), telling(&tell));
        served.combiner.bring([job(move || {
            combiner.bring([waits]);
            panic!("for the test");
        })]);
        served.combiner.bring([telling(&tell)]);
        drop(tell);
        assert!(told.recv().is_err(), "both are dropped");
        assert_eq!(served.thread.join().expect("no panic leaves a round"), Err(WorkerPanicked));
    }
}
