//! Merges the reads of a task's workers and attempts.

use runyard_proto::agent::WorkerReport;
use runyard_state::State;
use runyard_state::entity::Attempt;
use runyard_types::{AttemptKey, TaskReads};

/// Returns what the task has read up to the end of the attempt with these final `reports`.
pub(super) fn task_reads(
    state: &State,
    key: &AttemptKey,
    reports: &[WorkerReport],
) -> Option<Box<TaskReads>> {
    let (task, attempt) = state.attempt(key).filter(|_| state.version_records_reads())?;
    let earlier = task.result.reads.as_deref().cloned();
    let started = reports.iter().filter(|report| report.started_ms > 0 || report.exit.is_some());
    // A part is `None` if it comes from an older release, or was lost.
    let mut parts: Vec<_> = started.map(|it| it.reads.as_ref().map(TaskReads::from)).collect();
    if parts.is_empty() {
        return earlier.map(Box::new);
    }

    // Another run's checkpoint is an input, whose content is in the cache key.
    let resumed_from = attempt.checkpoints.as_ref().and_then(|it| it.resumed_from.as_ref());
    let is_resumed = resumed_from.is_some_and(|checkpoint| !checkpoint.is_inherited());
    if is_resumed {
        parts.push(earlier.clone());
        parts.extend(task.attempts.iter().filter(|it| was_lost_after_saving(it)).map(|_| None));
    }

    let is_complete = parts.iter().all(Option::is_some);
    let mut reads = parts.into_iter().flatten().reduce(TaskReads::merged)?;
    if !is_complete {
        (reads.files, reads.server_files) = (None, None);
        reads.host.values_mut().for_each(|fingerprint| *fingerprint = None);
    }
    // An attempt that starts over builds on nothing, so doubts about earlier ones do not spoil it.
    if let Some((files, earlier)) = reads.files.as_mut().zip(earlier.and_then(|it| it.files)) {
        files.0.extend(earlier.0);
    }
    Some(Box::new(reads.bounded()))
}

fn was_lost_after_saving(attempt: &Attempt) -> bool {
    let has_saved = attempt.checkpoints.as_ref().is_some_and(|it| it.newest_complete.is_some());
    has_saved && attempt.outcome.is_some() && attempt.exit.is_none()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{CheckpointRef, TaskResult};
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, Digest, ExitReport, OpenedFiles, Outcome, TimestampMs};

    use super::*;

    fn reads(files: &str) -> TaskReads {
        TaskReads {
            files: Some(OpenedFiles(files.split(' ').map(String::from).collect())),
            host: [("/data".to_owned(), Some(Digest::of(b"rows")))].into(),
            ..TaskReads::default()
        }
    }

    fn report(reads: Option<TaskReads>) -> WorkerReport {
        WorkerReport { started_ms: 1, reads: reads.as_ref().map(Into::into), ..Default::default() }
    }

    #[test]
    fn reads_of_workers_and_attempts_count_together_unless_some_are_unknown() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages:\n  a: { run: x, checkpoint: ckpt }\n");
        env.queue("p-1/a", Vec::new());
        let key = env.place("p-1/a", &["n1"]);
        let error = Outcome::Ended { cause: Cause::Error, reason: "preempted".into() };
        let result = TaskResult { reads: Some(Box::new(reads("a"))), ..TaskResult::default() };
        env.finish(key.clone(), error, 0, result);

        let second = AttemptKey { number: 2, ..key.clone() };
        let saved = CheckpointRef { attempt: 1, step: "1".into(), saved_at: TimestampMs(1) };
        let merge = |was_lost: bool, is_resumed: bool, reports: &[WorkerReport]| {
            let mut state = env.state.clone();
            let task = Arc::make_mut(state.tasks.get_mut(&key.task).expect("a task"));
            let first = &mut task.attempts[0];
            let mut next = Attempt { number: 2, outcome: None, ..first.clone() };
            next.checkpoints.get_or_insert_default().resumed_from =
                is_resumed.then(|| saved.clone());
            first.checkpoints.get_or_insert_default().newest_complete = Some(saved.clone());
            first.exit = (!was_lost).then(ExitReport::default);
            task.attempts.push(next);
            *task_reads(&state, &second, reports).expect("reads")
        };

        let gang = [report(Some(reads("b"))), report(Some(reads("c")))];
        let unknown = TaskReads { host: [("/data".to_owned(), None)].into(), ..Default::default() };
        assert_eq!(merge(false, true, &gang), reads("a b c"));
        assert_eq!(merge(true, true, &gang), unknown);
        assert_eq!(merge(true, false, &gang), reads("a b c"));
        assert_eq!(merge(false, true, &[report(None)]), unknown);
        assert_eq!(merge(false, true, &[WorkerReport::default()]), reads("a"));

        env.state.version = 8;
        assert_eq!(task_reads(&env.state, &key, &gang), None);
    }
}
