//! Waits for the metric series of tasks that have just ended. An agent reports a task's result before it
//! has uploaded the rest of its series.

use std::time::Duration;

use runyard_state::entity::{SealProgress, Task};
use runyard_support::wall_ms;
use runyard_types::{ProjectName, TimestampMs};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::api::experiments::target::CurveTarget;
use crate::context::ServerContext;

/// How long a request waits for uploads.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// For how long after an attempt's end an upload is expected. Its node may have been lost.
const UPLOAD_WINDOW_MS: u64 = 120_000;

/// Loads the target once its ended tasks have uploaded their series, or after `WAIT_MAX`.
pub(super) async fn load_when_uploaded(
    ctx: &ServerContext,
    project: &ProjectName,
    text: &str,
) -> Result<CurveTarget, Status> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut changes = ctx.replicated.watch();
    loop {
        changes.mark_unchanged();
        let target = CurveTarget::load(ctx, project, text).await?;
        let now = TimestampMs(wall_ms());
        let is_waiting = target
            .resolve()?
            .tasks(target.state())
            .iter()
            .any(|task| has_just_ended(task, now) && lacks_last_points(task, now));

        let may_wait = is_waiting && Instant::now() < deadline;
        if !may_wait || !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return Ok(target);
        }
    }
}

/// Returns whether the task's last attempt has ended, but not all of its series are in the store.
pub(super) fn lacks_last_points(task: &Task, now: TimestampMs) -> bool {
    let Some(attempt) = task.attempts.last().filter(|attempt| attempt.outcome.is_some()) else {
        return false;
    };
    let series = || attempt.workers.iter().map(|worker| &worker.metrics);
    let is_partial = |series: &SealProgress| series.sealed_to > 0 && !series.complete;

    // A worker that writes no metrics never completes its series.
    let awaits_first_upload = has_just_ended(task, now)
        && !task.result.metrics.is_empty()
        && series().all(|series| series.sealed_to == 0 && !series.complete);
    awaits_first_upload || series().any(is_partial)
}

fn has_just_ended(task: &Task, now: TimestampMs) -> bool {
    let ended_at = task.attempts.last().and_then(|attempt| attempt.ended_at);
    ended_at.is_some_and(|ended_at| now.since(ended_at).0 < UPLOAD_WINDOW_MS)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_state::{Command, SealChannel, SealSegment};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{Digest, Outcome, WorkerKey};

    use super::*;

    #[test]
    fn ended_task_lacks_points_until_its_last_upload() {
        let mut env = StateFixture::finalized();
        env.node("n1", &[]);
        env.submit("version: 1\nname: t\nstages: { a: { run: x } }\n");
        env.queue("t-1/a", Vec::new());
        let attempt = env.place("t-1/a", &["n1"]);
        let lacks_points = |env: &StateFixture, later_ms: u64| {
            let now = TimestampMs(env.state.clock.wall.0 + later_ms);
            lacks_last_points(&env.state.tasks[&task("t-1/a")], now)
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
        assert!(!lacks_points(&env, 0), "it is running");

        let result =
            TaskResult { metrics: [("loss".to_owned(), 0.5)].into(), ..Default::default() };
        env.finish(attempt.clone(), Outcome::Succeeded, 0, result);
        assert!(lacks_points(&env, 0));
        env.ok(upload(0, false));
        assert!(lacks_points(&env, UPLOAD_WINDOW_MS));
        env.ok(upload(10, true));
        assert!(!lacks_points(&env, 0));
    }
}
