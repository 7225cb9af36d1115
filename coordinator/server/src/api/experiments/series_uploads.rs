//! Finds the metric series that lack their end. An agent reports an attempt's result before it has
//! uploaded the rest of its series, and uploads those of a running attempt at intervals.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_history::curves::AttemptSelection;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::agent::{CurvesViewed, ToAgent, to_agent};
use runyard_state::State;
use runyard_state::entity::{Attempt, Task};
use runyard_types::{AttemptKey, Cause, NodeName, Outcome, TimestampMs, WorkerKey};
use tokio::time::Instant;

/// How long a request waits for uploads, for all of its targets together.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// For how long after an attempt's end an upload is expected.
const UPLOAD_WINDOW_MS: u64 = 120_000;

/// The last points of an ended attempt, which are not in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingUpload {
    /// The attempt has just ended, so a request waits.
    Expected,
    /// They may never arrive.
    Overdue,
}

/// Returns until when a request that starts now waits for uploads.
pub(in crate::api) fn upload_deadline() -> Instant {
    Instant::now() + WAIT_MAX
}

/// Asks the agents that run `tasks`, which are of one project, to upload their new points early. It
/// does not wait: a client that shows curves reads them again.
pub(super) fn request_uploads<'a>(
    soft_state: &LeaderSoftState,
    tasks: impl Iterator<Item = &'a Task>,
) {
    let mut by_node: BTreeMap<&NodeName, CurvesViewed> = BTreeMap::new();
    for task in tasks {
        let Some(attempt) = task.attempts.last().filter(|it| it.outcome.is_none()) else {
            continue;
        };
        for (rank, worker) in (0..).zip(&attempt.workers) {
            let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
            let viewed = by_node.entry(&worker.node).or_default();
            viewed.project = task.key.project.to_string();
            viewed.workers.push(WorkerKey { attempt, rank }.to_string());
        }
    }

    for (node, viewed) in by_node {
        let Some(session) = soft_state.session(node) else { continue };
        let message = Some(to_agent::Message::CurvesViewed(viewed));
        // If the session is busy, the next read asks again.
        drop(session.sender.try_send(Box::new(ToAgent { message })));
    }
}

/// Returns what the newest attempt of `selection` has not uploaded. `None` if it is still running, or if
/// its series are complete or have expired.
pub(super) fn missing_upload(
    state: &State,
    task: &Task,
    selection: AttemptSelection,
    now: TimestampMs,
) -> Option<MissingUpload> {
    let attempt = selection.newest_attempt(task)?;
    let outcome = attempt.outcome.as_ref()?;
    if state.log_expiry_reason(&task.key, attempt).is_some() {
        return None;
    }

    // A worker that writes no metrics never completes its series, so only the result shows that one is due.
    let series = || attempt.workers.iter().map(|worker| &worker.metrics);
    let is_partial = series().any(|series| series.sealed_to > 0 && !series.complete);
    let is_absent = has_reported_metrics(task, attempt) && series().all(|series| !series.complete);
    if !is_partial && !is_absent {
        return None;
    }

    // After an error of the infrastructure, the node may be gone.
    let is_expected = !matches!(outcome, Outcome::Ended { cause: Cause::Error, .. })
        && attempt.ended_at.is_some_and(|ended_at| now.since(ended_at).0 < UPLOAD_WINDOW_MS);
    if is_expected {
        return Some(MissingUpload::Expected);
    }

    // A resumed attempt that logged nothing reports the values of its checkpoint.
    let has_resumed = attempt.checkpoints.as_ref().is_some_and(|it| it.resumed_from.is_some());
    (is_partial || !has_resumed).then_some(MissingUpload::Overdue)
}

/// Returns whether the task's last values come from `attempt`. If it was cancelled or lost, they may be
/// those of the attempt before it.
fn has_reported_metrics(task: &Task, attempt: &Attempt) -> bool {
    let has_exited = matches!(
        attempt.outcome,
        Some(Outcome::Succeeded | Outcome::Ended { cause: Cause::Failure, .. })
    );
    let is_last = task.attempts.last().is_some_and(|last| last.number == attempt.number);

    is_last && (has_exited || task.attempts.len() == 1) && !task.result.metrics.is_empty()
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_state::{Command, SealChannel, SealSegment};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::Digest;

    use super::*;

    #[test]
    fn ended_task_lacks_points_until_its_last_upload() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x } }\n");
        env.queue("t-1/a", Vec::new());
        let attempt = env.place("t-1/a", &["n1"]);
        let missing = |env: &StateFixture, later_ms: u64| {
            let now = TimestampMs(env.state.clock.wall.0 + later_ms);
            missing_upload(
                &env.state,
                &env.state.tasks[&task("t-1/a")],
                AttemptSelection::Latest,
                now,
            )
        };
        let upload = |from, complete| {
            Command::Seal(SealSegment {
                node: "n1".parse().expect("a name"),
                worker: WorkerKey { attempt: attempt.clone(), rank: 0 },
                channel: SealChannel::Metrics,
                from,
                to: from + 10,
                manifest: Some(Digest::of(b"manifest")),
                complete,
            })
        };
        assert_eq!(missing(&env, 0), None, "it is running");

        let result =
            TaskResult { metrics: [("loss".to_owned(), 0.5)].into(), ..Default::default() };
        env.finish(attempt.clone(), Outcome::Succeeded, 0, result);
        assert_eq!(missing(&env, 0), Some(MissingUpload::Expected));
        assert_eq!(missing(&env, UPLOAD_WINDOW_MS), Some(MissingUpload::Overdue));
        env.ok(upload(0, false));
        assert_eq!(missing(&env, UPLOAD_WINDOW_MS), Some(MissingUpload::Overdue));
        env.ok(upload(10, true));
        assert_eq!(missing(&env, 0), None);
    }
}
