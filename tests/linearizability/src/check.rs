//! Checks each object's history independently, in parallel.
//!
//! A history is linearizable if and only if its operations on each object are (Herlihy and Wing,
//! 1990). Partitioning by object makes an otherwise intractable search fast.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::explain::{Counterexample, explain};
use crate::model::{Operation, SequentialModel};
use crate::search::{Search, SearchBudget, SearchOutcome};
use crate::table::OperationTable;

/// Time and memory limits for a check.
#[derive(Debug, Clone, Copy)]
pub struct CheckLimits {
    /// Objects that are undecided after this timeout are reported as [`Verdict::TimedOut`].
    pub time: Duration,
    /// Additional time allowed for explaining an object that is not linearizable.
    pub explain: Duration,
    /// Memory for visited configurations, across all threads. A check also needs memory
    /// proportional to the history.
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

/// Whether the operations on one object are linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict<S> {
    Valid,
    Invalid(Counterexample<S>),
    /// The check reached no verdict within the limits.
    TimedOut,
}

impl<S> Verdict<S> {
    /// Converts the counterexample's state, if any, with `show`.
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

/// Checks the operations on one object, on the calling thread.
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
    // Free the search's memory for the explanation.
    drop(search);
    let deadline = Instant::now() + limits.explain;
    Verdict::Invalid(explain(model, operations, farthest, SearchBudget { deadline, ..budget }))
}

/// Runs `work` on each item, with one thread per CPU, and returns the results in item order. Each
/// call receives its share of the limits and the deadline.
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
