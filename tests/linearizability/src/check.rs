//! Objects are checked each by itself, several at a time.
//!
//! A history is linearizable exactly if its operations on each object are (Herlihy and Wing, 1990): what
//! takes forever as a whole takes a moment in parts.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::explain::{Counterexample, explain};
use crate::model::{Operation, SequentialModel};
use crate::search::{Search, SearchBudget, SearchOutcome};
use crate::table::OperationTable;

/// What a check may take.
#[derive(Debug, Clone, Copy)]
pub struct CheckLimits {
    /// After this long, what has not been decided is [`Verdict::TimedOut`].
    pub time: Duration,
    /// How much longer it may take to explain an object that has no order.
    pub explain: Duration,
    /// For remembering what was looked at, all threads together. Beside it a check needs memory in
    /// proportion to the history.
    pub memory_bytes: usize,
}

impl Default for CheckLimits {
    fn default() -> Self {
        Self {
            time: Duration::from_secs(60),
            explain: Duration::from_secs(10),
            memory_bytes: 512 << 20,
        }
    }
}

/// Whether the operations on one object can have taken effect one after another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict<S> {
    Valid,
    Invalid(Counterexample<S>),
    /// Neither was found within the limits.
    TimedOut,
}

impl<S> Verdict<S> {
    /// The same with the state as `show` has it.
    pub fn map<T>(self, show: impl FnOnce(S) -> T) -> Verdict<T> {
        match self {
            Self::Valid => Verdict::Valid,
            Self::TimedOut => Verdict::TimedOut,
            Self::Invalid(Counterexample { fitting, culprit, with, around, order, state }) => {
                let state = state.map(show);
                Verdict::Invalid(Counterexample { fitting, culprit, with, around, order, state })
            }
        }
    }
}

/// Checks the operations on one object on this thread.
pub fn check<M: SequentialModel>(
    model: &M,
    operations: &[Operation<M::Call, M::Answer>],
    limits: CheckLimits,
) -> Verdict<M::State> {
    check_until(model, operations, limits, Instant::now() + limits.time)
}

pub(crate) fn check_until<M: SequentialModel>(
    model: &M,
    operations: &[Operation<M::Call, M::Answer>],
    limits: CheckLimits,
    deadline: Instant,
) -> Verdict<M::State> {
    let budget = SearchBudget { deadline, memory_bytes: limits.memory_bytes };
    let table = OperationTable::new(model, operations);
    let mut search = Search::new(model, &table, budget);
    let farthest = match search.run() {
        SearchOutcome::Order => return Verdict::Valid,
        SearchOutcome::TimedOut => return Verdict::TimedOut,
        SearchOutcome::Nothing => search.farthest,
    };
    // Its memory is needed for the next.
    drop(search);
    let deadline = Instant::now() + limits.explain;
    Verdict::Invalid(explain(model, operations, farthest, SearchBudget { deadline, ..budget }))
}

/// Does `work` for each item on as many threads as there are processors; the answers are in the items' order.
/// Each is told what it may take, and until when.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    limits: CheckLimits,
    work: impl Fn(&T, CheckLimits, Instant) -> R + Sync,
) -> Vec<R> {
    let deadline = Instant::now() + limits.time;
    let threads = thread::available_parallelism().map_or(1, usize::from).min(items.len()).max(1);
    let limits = CheckLimits { memory_bytes: limits.memory_bytes / threads, ..limits };
    let (next, done) = (AtomicUsize::new(0), Mutex::new(Vec::with_capacity(items.len())));
    thread::scope(|scope| {
        let worker = || {
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(item) = items.get(at) else { return };
                let answer = work(item, limits, deadline);
                done.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push((at, answer));
            }
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        for worker in workers {
            worker.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
    });
    let mut done = done.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, answer)| answer).collect()
}
