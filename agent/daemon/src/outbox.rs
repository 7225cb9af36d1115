//! The outbox of worker reports: holds each worker's latest report and tracks which are unsent.
//!
//! A worker is *released* once it has a result and none of its processes remains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prost::Message as _;
use runyard_proto::agent::{Phase, Report, WorkerReport};
use runyard_types::WorkerKey;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Target size of the reports in one message. The hard limit for a message is 4 MiB.
const MESSAGE_BYTES: usize = 1 << 20;
/// How long `update_soon` delays a report. Changes in the meantime are sent with it, so a worker
/// that starts and ends within the delay costs one Raft log entry instead of two.
const COALESCE_DELAY: Duration = Duration::from_millis(8);
/// Minimum interval between messages. The first message after a quiet period goes at once, and
/// changes in quick succession are batched.
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(4);
/// The interval while the node has a backlog, so that no slot waits for the leader. Each message costs
/// the leader a Raft log entry and a pass of its controllers.
const BACKLOG_SEND_INTERVAL: Duration = Duration::from_millis(50);
/// A node has a backlog if this many workers wait to start for each running one. The leader prefetches
/// further very short tasks only when no more than this many are left.
const BACKLOG_PER_RUNNING_WORKER: usize = 8;

/// The reports of all workers on this node, batched for sending to the leader.
#[derive(Debug, Default)]
pub(crate) struct ReportOutbox {
    state: Mutex<OutboxState>,
    wake_sender: Notify,
}

#[derive(Debug, Default)]
struct OutboxState {
    reports: BTreeMap<WorkerKey, WorkerReport>,
    /// The workers whose reports go out with the next message.
    urgent: BTreeSet<WorkerKey>,
    /// The workers whose reports wait for the next full flush.
    deferred: BTreeSet<WorkerKey>,
    /// Reports of workers that were removed before their release was sent. Without these, the
    /// leader would keep such a worker in its list of orphans.
    final_reports: Vec<WorkerReport>,
    orphans: Vec<String>,
    /// Whether the orphan list has changed since it was last sent.
    orphans_changed: bool,
    /// The deadline for sending the changes made by `update_soon`.
    send_by: Option<Instant>,
    /// Whether something must be sent immediately.
    send_now: bool,
    /// When `take` was last called.
    last_taken: Option<Instant>,
}

impl ReportOutbox {
    fn with_state<T>(&self, f: impl FnOnce(&mut OutboxState) -> T) -> T {
        f(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Updates a worker's report and sends it immediately.
    pub(crate) fn update_now(&self, key: &WorkerKey, change: impl FnOnce(&mut WorkerReport)) {
        self.with_state(|state| {
            change(state.report(key));
            state.urgent.insert(key.clone());
            state.send_now = true;
        });
        self.wake_sender.notify_one();
    }

    /// Updates a worker's report and sends it within a few milliseconds, or with an earlier
    /// message.
    pub(crate) fn update_soon(&self, key: &WorkerKey, change: impl FnOnce(&mut WorkerReport)) {
        self.with_state(|state| {
            change(state.report(key));
            state.urgent.insert(key.clone());
            state.send_by.get_or_insert_with(|| Instant::now() + COALESCE_DELAY);
        });
        self.wake_sender.notify_one();
    }

    /// Updates a worker's report without triggering a send. It goes out with the next full flush.
    pub(crate) fn update_later(&self, key: &WorkerKey, change: impl FnOnce(&mut WorkerReport)) {
        self.with_state(|state| {
            change(state.report(key));
            state.deferred.insert(key.clone());
        });
    }

    /// Replaces the list of orphans.
    pub(crate) fn set_orphans(&self, orphans: Vec<String>) {
        self.with_state(|state| {
            state.orphans = orphans;
            state.orphans_changed = true;
            state.send_now = true;
        });
        self.wake_sender.notify_one();
    }

    /// Returns whether the worker is in the list of orphans.
    pub(crate) fn is_orphan(&self, key: &WorkerKey) -> bool {
        self.with_state(|state| state.orphans.contains(&key.to_string()))
    }

    pub(crate) fn get(&self, key: &WorkerKey) -> Option<WorkerReport> {
        self.with_state(|state| state.reports.get(key).cloned())
    }

    /// Returns the number of workers in each phase.
    pub(crate) fn count_by_phase(&self) -> BTreeMap<Phase, u64> {
        self.with_state(|state| {
            let mut phases = BTreeMap::new();
            for report in state.reports.values() {
                *phases.entry(report.phase()).or_default() += 1;
            }
            phases
        })
    }

    /// Removes a worker's report. If its release is still unsent, that is sent first.
    pub(crate) fn remove(&self, key: &WorkerKey) {
        self.with_state(|state| {
            let report = state.reports.remove(key);
            let is_due = state.urgent.remove(key) | state.deferred.remove(key);
            let released = Phase::Released as i32;
            state.final_reports.extend(report.filter(|report| is_due && report.phase == released));
        });
    }

    /// Marks every report as unsent, for a new session.
    pub(crate) fn begin_session(&self) {
        self.with_state(|state| {
            state.urgent = state.reports.keys().cloned().collect();
            state.send_now = true;
            state.orphans_changed |= !state.orphans.is_empty();
            // The leader treats workers missing from the first hello as gone.
            state.final_reports.clear();
        });
    }

    /// Returns brief reports of all workers. They omit results, since a partial result would be
    /// mistaken for a complete one.
    pub(crate) fn reports_for_hello(&self) -> Vec<WorkerReport> {
        self.with_state(|state| {
            let brief = |report: &WorkerReport| WorkerReport {
                project: report.project.clone(),
                key: report.key.clone(),
                phase: report.phase.min(Phase::Publishing as i32),
                port: report.port,
                started_ms: report.started_ms,
                ready: report.ready,
                ..WorkerReport::default()
            };
            state.reports.values().map(brief).collect()
        })
    }

    /// Takes the next message to send, if any. With `include_deferred`, includes the updates made by
    /// `update_later`.
    pub(crate) fn take(&self, include_deferred: bool) -> Option<Report> {
        self.with_state(|state| {
            if include_deferred {
                let deferred = std::mem::take(&mut state.deferred);
                state.urgent.extend(deferred);
            }
            state.send_by = None;
            state.send_now = false;
            state.last_taken = Some(Instant::now());

            let mut report = Report::default();
            let mut bytes = 0;
            while let Some(final_report) = state.final_reports.pop() {
                bytes += final_report.encoded_len();
                report.workers.push(final_report);
                if bytes > MESSAGE_BYTES {
                    return Some(report);
                }
            }

            while let Some(key) = state.urgent.first().cloned() {
                let Some(next) = state.reports.get(&key) else {
                    state.urgent.remove(&key);
                    continue;
                };
                bytes += next.encoded_len();
                if bytes > MESSAGE_BYTES && !report.workers.is_empty() {
                    break;
                }
                report.workers.push(next.clone());
                state.urgent.remove(&key);
                state.deferred.remove(&key);
            }

            if std::mem::take(&mut state.orphans_changed) {
                report.orphans.clone_from(&state.orphans);
            }
            (report != Report::default()).then_some(report)
        })
    }

    /// Waits until a message should be sent.
    ///
    /// # Cancel safety
    /// Cancel-safe: a report that is due stays due until it is taken.
    pub(crate) async fn wait_until_due(&self) {
        loop {
            let (send_now, send_by) = self.with_state(|state| (state.send_now, state.send_by));
            if send_now {
                break;
            }

            let notified = self.wake_sender.notified();
            match send_by {
                None => notified.await,
                // Cancel-safe: a timer, and a notification that only triggers another check.
                Some(at) => tokio::select! {
                    () = tokio::time::sleep_until(at) => break,
                    () = notified => {}
                },
            }
        }

        while let Some(pause) = self.with_state(|state| state.batching_pause(Instant::now())) {
            tokio::time::sleep(pause).await;
        }
    }
}

impl OutboxState {
    /// Returns how long to collect further changes before asking again, or `None` to send now.
    fn batching_pause(&self, now: Instant) -> Option<Duration> {
        let elapsed = now.saturating_duration_since(self.last_taken?);
        if elapsed < SEND_INTERVAL_MIN {
            return Some(SEND_INTERVAL_MIN.saturating_sub(elapsed));
        }

        let remaining = BACKLOG_SEND_INTERVAL.saturating_sub(elapsed);
        (!remaining.is_zero() && self.has_backlog()).then(|| remaining.min(SEND_INTERVAL_MIN))
    }

    fn has_backlog(&self) -> bool {
        let count = |phase| self.reports.values().filter(|report| report.phase() == phase).count();
        let waiting = count(Phase::Preparing) + count(Phase::Prepared);
        waiting >= BACKLOG_PER_RUNNING_WORKER * count(Phase::Running).max(1)
    }

    fn report(&mut self, key: &WorkerKey) -> &mut WorkerReport {
        self.reports.entry(key.clone()).or_insert_with(|| WorkerReport {
            project: key.attempt.task.project.to_string(),
            key: key.to_string(),
            ..WorkerReport::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;

    fn key(number: u32) -> WorkerKey {
        let text = format!("d-1/train[{number}].1:0");
        WorkerKey::parse(&ProjectName::default_project(), &text).expect("a key")
    }

    #[test]
    fn reports_are_batched_for_longer_only_while_the_node_has_a_backlog() {
        let outbox = ReportOutbox::default();
        for number in 0..=BACKLOG_PER_RUNNING_WORKER as u32 {
            outbox.update_now(&key(number), |report| report.set_phase(Phase::Prepared));
        }

        for (number, interval) in [(0, BACKLOG_SEND_INTERVAL), (1, SEND_INTERVAL_MIN)] {
            outbox.take(false).expect("a message");
            outbox.update_now(&key(number), |report| report.set_phase(Phase::Released));
            outbox.with_state(|state| {
                let due = state.last_taken.expect("a message was taken") + interval;
                let moment = Duration::from_millis(1);
                assert_eq!(state.batching_pause(due - moment), Some(moment));
                assert_eq!(state.batching_pause(due), None);
            });
        }
    }

    #[tokio::test]
    async fn start_of_a_worker_does_not_end_the_batch_of_a_backlog() {
        let outbox = ReportOutbox::default();
        for number in 0..=BACKLOG_PER_RUNNING_WORKER as u32 {
            outbox.update_now(&key(number), |report| report.set_phase(Phase::Prepared));
        }
        let begun = Instant::now();
        outbox.take(false).expect("a message");

        outbox.update_soon(&key(0), |report| report.set_phase(Phase::Running));
        outbox.wait_until_due().await;
        assert!(begun.elapsed() >= BACKLOG_SEND_INTERVAL, "{:?}", begun.elapsed());
    }

    #[test]
    fn outbox_sends_latest_report_once_and_resends_after_hello() {
        let board = ReportOutbox::default();
        board.update_now(&key(1), |report| report.phase = Phase::Running as i32);
        board.update_later(&key(2), |report| report.detail = "building".into());
        board.update_now(&key(1), |report| report.phase = Phase::Released as i32);
        let first = board.take(false).expect("one");
        assert_eq!(first.workers.len(), 1);
        assert_eq!(first.workers[0].phase, Phase::Released as i32);
        assert_eq!(board.take(false), None);
        assert_eq!(board.take(true).expect("the other").workers[0].detail, "building");
        board.begin_session();
        let hello = board.reports_for_hello();
        assert_eq!(hello.len(), 2);
        assert!(hello.iter().all(|report| report.phase <= Phase::Publishing as i32));
        assert_eq!(board.take(false).expect("all").workers.len(), 2);
    }

    #[test]
    fn outbox_reports_release_of_already_removed_worker() {
        let board = ReportOutbox::default();
        board.set_orphans(vec![key(1).to_string()]);
        assert_eq!(board.take(true).expect("the list").orphans.len(), 1);
        for number in [1, 2] {
            board.update_now(&key(number), |report| report.phase = Phase::Released as i32);
            board.remove(&key(number));
            board.set_orphans(Vec::new());
            let reports = board.take(false).expect("its last word").workers;
            assert_eq!((reports.len(), reports[0].key.clone()), (1, key(number).to_string()));
            assert_eq!(board.take(true), None, "it is told once");
        }
        board.update_now(&key(3), |report| report.phase = Phase::Released as i32);
        board.remove(&key(3));
        board.begin_session();
        assert!(board.reports_for_hello().is_empty());
        assert_eq!(board.take(true), None, "the hello has left it out");
    }

    /// Returns whether the future is ready on its first poll.
    fn is_ready_on_first_poll(future: std::pin::Pin<&mut impl Future<Output = ()>>) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        future.poll(&mut context).is_ready()
    }

    #[tokio::test]
    async fn outbox_coalesces_short_worker_reports_and_reports_running_after_delay() {
        let board = ReportOutbox::default();
        let begun = Instant::now();
        board.update_soon(&key(1), |report| report.phase = Phase::Running as i32);
        board.wait_until_due().await;
        assert!(begun.elapsed() >= COALESCE_DELAY, "{:?}", begun.elapsed());
        // Still due, because `take` has not been called.
        board.wait_until_due().await;
        assert_eq!(board.take(false).expect("one").workers[0].phase, Phase::Running as i32);

        board.with_state(|state| state.last_taken = Some(Instant::now() - SEND_INTERVAL_MIN));
        board.update_soon(&key(2), |report| report.phase = Phase::Running as i32);
        board.update_soon(&key(3), |report| report.phase = Phase::Running as i32);
        board.update_now(&key(2), |report| report.phase = Phase::Released as i32);
        // Ready immediately, without yielding to a timer.
        let first = std::pin::pin!(board.wait_until_due());
        assert!(is_ready_on_first_poll(first), "it waits");
        let batch = board.take(false).expect("both");
        assert_eq!(batch.workers.len(), 2);
        assert_eq!(batch.workers[0].phase, Phase::Released as i32);
        // No stale wakeup remains.
        let idle = tokio::time::timeout(COALESCE_DELAY * 5, board.wait_until_due()).await;
        assert!(idle.is_err(), "it was told already");
    }

    #[test]
    fn repeated_hello_keeps_the_unsent_release_of_a_removed_worker() {
        let outbox = ReportOutbox::default();
        outbox.update_now(&key(1), |report| report.set_phase(Phase::Released));
        outbox.remove(&key(1));

        assert_eq!(outbox.reports_for_hello(), []);
        assert_eq!(outbox.take(false).expect("the release").workers[0].phase(), Phase::Released);
    }

    #[test]
    fn outbox_splits_large_reports_without_dropping_workers() {
        let board = ReportOutbox::default();
        for number in 0..40 {
            board.update_now(&key(number), |report| report.summary = "x".repeat(60 << 10));
        }
        let mut seen = 0;
        while let Some(report) = board.take(false) {
            assert!(report.encoded_len() < 2 << 20);
            seen += report.workers.len();
        }
        assert_eq!(seen, 40);
    }
}
