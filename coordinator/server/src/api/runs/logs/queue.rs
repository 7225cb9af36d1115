//! The worker logs that a request has found and not yet begun to read.
//!
//! A *scan* visits all tasks of the request's target. Taking the next log does not.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use runyard_agents::logs::reader::{LogReadPlan, ShortLog};
use runyard_proto::v1::LogsRequest;
use runyard_requests::names::ResolvedTarget;
use runyard_state::State;
use runyard_types::WorkerKey;

use super::{check_retained, selected_workers};

/// Minimum interval between scans, for each task of the target.
const SCAN_INTERVAL_PER_TASK: Duration = Duration::from_micros(25);
/// Added for each unfinished task. Such a pause is short beside the rest of the run, and ends with it.
const SCAN_INTERVAL_PER_UNFINISHED_TASK: Duration = Duration::from_micros(250);
/// Added for each prefetched worker, up to `PREFETCH_DELAY_MAX`. A scan opens a live tail for each
/// running worker, which is wasted on one that ends within milliseconds.
const PREFETCH_DELAY_PER_WORKER: Duration = Duration::from_millis(4);
const PREFETCH_DELAY_MAX: Duration = Duration::from_millis(150);
/// Number of short logs that are taken from one view of the state. Each change of the state makes the
/// next view of an archived run cost as much as the run is large.
const SHORT_LOGS_MAX: usize = 512;

/// A log that is ready to be read.
#[derive(Debug)]
pub(super) struct QueuedLog {
    pub(super) worker: WorkerKey,
    pub(super) follows: bool,
    /// Such logs are read one at a time: those of ended workers, or all without `together`.
    pub(super) is_serial: bool,
}

/// Yields the log of each selected worker once, in start order.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    seen: BTreeSet<WorkerKey>,
    /// Workers that wait behind another one, so that their agents have no log to stream yet, and the
    /// short ones that they wait for, whose logs cost less to read once they have ended.
    prefetched: Vec<WorkerKey>,
    serial: VecDeque<WorkerKey>,
    concurrent: VecDeque<WorkerKey>,
    task_count: usize,
    unfinished_count: usize,
    is_run_target: bool,
    expects_more: bool,
    skips_expired: bool,
}

impl LogQueue {
    /// Adds the workers that have started since the last scan.
    pub(super) fn scan(
        &mut self,
        state: &State,
        target: &ResolvedTarget<'_>,
        request: &LogsRequest,
    ) {
        let tasks = target.tasks(state);
        self.task_count = tasks.len();
        self.is_run_target = tasks.iter().any(|task| task.key.run().is_some());
        self.unfinished_count = tasks.iter().filter(|task| !task.state.is_final()).count();
        self.expects_more = request.follow && self.unfinished_count > 0;

        let mut selected = selected_workers(state, target, request);
        // After a retry, expired logs must not hide those that are kept.
        self.skips_expired = self.expects_more
            || selected.iter().any(|worker| check_retained(state, worker).is_ok());
        selected.retain(|worker| !self.seen.contains(worker) && !self.is_skipped(state, worker));
        self.seen.extend(selected.iter().cloned());

        for worker in std::mem::take(&mut self.prefetched).into_iter().chain(selected) {
            let Some((attempt, placed)) = state.worker(&worker) else { continue };
            let is_concurrent = request.together && attempt.outcome.is_none();
            // A worker that turns out to be slow soon loses its successors, which are requeued.
            let node = state.nodes.get(&placed.node);
            let is_short =
                node.is_some_and(|node| node.prefetch_successors.contains_key(&worker.attempt));
            if self.expects_more && (attempt.is_prefetched() || is_concurrent && is_short) {
                self.prefetched.push(worker);
            } else if is_concurrent {
                self.concurrent.push_back(worker);
            } else {
                self.serial.push_back(worker);
            }
        }
    }

    /// Takes the next log to read. It is a serial one only if `may_be_serial`.
    pub(super) fn take(
        &mut self,
        state: &State,
        request: &LogsRequest,
        may_be_serial: bool,
    ) -> Option<QueuedLog> {
        loop {
            let is_serial = may_be_serial && !self.serial.is_empty();
            let workers = if is_serial { &mut self.serial } else { &mut self.concurrent };
            let worker = workers.pop_front()?;
            // The attempt or its log may have been removed since the scan.
            let Some((attempt, _)) = state.worker(&worker) else { continue };
            if self.is_skipped(state, &worker) {
                continue;
            }

            // A replica that a stage started logs for as long as it serves, so send only what it
            // has logged so far.
            let is_serving = attempt.outcome.is_none() && attempt.stop.is_none();
            let follows = request.follow
                && !(self.is_run_target && is_serving && worker.attempt.task.run().is_none());
            return Some(QueuedLog { worker, follows, is_serial });
        }
    }

    /// Takes the next serial logs, for as long as they are short and retained.
    pub(super) fn take_short(&mut self, state: &State, request: &LogsRequest) -> Vec<ShortLog> {
        // The client of a tail takes a pause in the stream for the end of the backlog.
        if request.tail_lines > 0 {
            return Vec::new();
        }

        let short_log = |key: &WorkerKey| {
            check_retained(state, key).ok()?;
            let (_, worker) = state.worker(key)?;
            let plan = LogReadPlan {
                worker: key.clone(),
                from_offset: request.from_offset,
                since_ms: request.since_ms,
                follow: false,
            };
            ShortLog::new(plan, &worker.log)
        };
        let logs: Vec<_> = self.serial.iter().take(SHORT_LOGS_MAX).map_while(short_log).collect();
        self.serial.drain(..logs.len());
        logs
    }

    /// Returns whether the request follows tasks that were unfinished at the last scan.
    pub(super) fn expects_more(&self) -> bool {
        self.expects_more
    }

    /// Returns the interval at which scans take only a small share of a core.
    pub(super) fn scan_interval(&self) -> Duration {
        let [tasks, unfinished, prefetched] =
            [self.task_count, self.unfinished_count, self.prefetched.len()]
                .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let prefetch_delay = (PREFETCH_DELAY_PER_WORKER * prefetched).min(PREFETCH_DELAY_MAX);
        SCAN_INTERVAL_PER_TASK * tasks
            + SCAN_INTERVAL_PER_UNFINISHED_TASK * unfinished
            + prefetch_delay
    }

    fn is_skipped(&self, state: &State, worker: &WorkerKey) -> bool {
        self.skips_expired && check_retained(state, worker).is_err()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_requests::names;
    use runyard_test_state::StateFixture;
    use runyard_types::{NodeName, Outcome, ProjectName};

    use super::*;

    #[test]
    fn each_log_is_taken_once_and_a_prefetched_one_only_after_its_start() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: p\nstages: { a: { run: x }, b: { run: x }, c: { run: x } }\n",
        );
        let [a, b, c] = ["p-1/a", "p-1/b", "p-1/c"].map(|task| {
            env.queue(task, Vec::new());
            env.place(task, &["n1"])
        });
        env.finish(a, Outcome::Succeeded, 0, Default::default());
        let mut earlier = env.state.clone();
        let waiting = Arc::make_mut(earlier.tasks.get_mut(&c.task).expect("a task"));
        waiting.attempts[0].predecessor = Some(b.clone());
        let mut chained = earlier.clone();
        let name: NodeName = "n1".parse().expect("a name");
        let node = Arc::make_mut(chained.nodes.get_mut(&name).expect("a node"));
        node.prefetch_successors.insert(b, c);

        let request = LogsRequest { follow: true, together: true, ..LogsRequest::default() };
        let mut queue = LogQueue::default();
        let mut intervals = Vec::new();
        let mut take_all = |state: &State, may_be_serial| {
            let target = names::resolve_target(state, &ProjectName::default_project(), "p-1");
            queue.scan(state, &target.expect("a run"), &request);
            intervals.push(queue.scan_interval());
            let logs = std::iter::from_fn(|| queue.take(state, &request, may_be_serial));
            logs.map(|log| log.worker.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(take_all(&chained, false), [""; 0]);
        assert_eq!(take_all(&earlier, false), ["p-1/b.1:0"]);
        assert_eq!(take_all(&earlier, true), ["p-1/a.1:0"]);
        assert_eq!(take_all(&env.state, true), ["p-1/c.1:0"]);
        assert_eq!(intervals[2], intervals[3] + PREFETCH_DELAY_PER_WORKER);
    }
}
