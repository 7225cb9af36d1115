//! Pairs the parts that a gang's workers saved into one checkpoint. Each agent sees only its own
//! worker's directory, and some workers write nothing.
//!
//! With `needs_all`, such a worker is waited for. It may hold restored shards that no other part has.

use runyard_proto::agent::{SavedCheckpoint, WorkerReport};

/// A worker that has written nothing this long after the first worker's first save adds only its
/// outputs to checkpoints, in ms.
const UNWRITTEN_MS: u64 = 10_000;
/// How long the first worker may go on saving without the others before the user is warned, in ms.
const UNPAIRED_WARNING_MS: u64 = 60_000;

/// Returns the parts, by rank, of the newest checkpoint that all workers have saved. All parts have
/// the name and time of the first worker's.
pub(super) fn newest_checkpoint(
    reports: &[WorkerReport],
    needs_all: bool,
) -> Option<Vec<SavedCheckpoint>> {
    let first_worker = reports.first()?;
    first_worker.checkpoints.iter().rev().find_map(|first_part| {
        let renamed = |part: &SavedCheckpoint| SavedCheckpoint {
            root: part.root.clone(),
            bytes: part.bytes,
            ..first_part.clone()
        };
        let other_parts = reports[1..]
            .iter()
            .map(|worker| matching_part(first_worker, first_part, worker, needs_all).map(renamed));
        [Some(first_part.clone())].into_iter().chain(other_parts).collect()
    })
}

/// Returns the first worker's newest part, if it lacks the outputs of a worker that writes no
/// checkpoints. Once it is recorded, that worker's desired set asks for them.
pub(super) fn waiting_for_outputs(
    reports: &[WorkerReport],
    needs_all: bool,
) -> Option<&SavedCheckpoint> {
    let (first_worker, others) = reports.split_first()?;
    let newest = first_worker.checkpoints.last().filter(|_| !needs_all)?;
    let is_awaited = |worker: &WorkerReport| {
        writes_nothing(first_worker, worker)
            && matching_part(first_worker, newest, worker, needs_all).is_none()
    };
    others.iter().any(is_awaited).then_some(newest)
}

fn writes_nothing(first_worker: &WorkerReport, worker: &WorkerReport) -> bool {
    // A time by which the worker had written nothing, or 0 once it has.
    let until_ms = worker.checkpoint_status.as_ref().map_or(0, |it| it.unwritten_until_ms);
    let first_save = first_worker.checkpoints.first();
    first_save.is_some_and(|save| until_ms >= save.saved_ms.saturating_add(UNWRITTEN_MS))
}

/// Returns the part of `worker` that belongs with the first worker's `first_part`. For a worker that
/// writes no checkpoints and has no outputs, that is `first_part` itself.
fn matching_part<'a>(
    first_worker: &WorkerReport,
    first_part: &'a SavedCheckpoint,
    worker: &'a WorkerReport,
    needs_all: bool,
) -> Option<&'a SavedCheckpoint> {
    if let Some(same_step) = worker.checkpoints.iter().rfind(|part| part.step == first_part.step) {
        return Some(same_step);
    }

    let status = worker.checkpoint_status.as_ref()?;
    if !needs_all && writes_nothing(first_worker, worker) {
        let part = status.outputs.as_ref().unwrap_or(first_part);
        return (part.saved_ms >= first_part.saved_ms).then_some(part);
    }

    // Saves that reuse a name are paired by time, if they cannot belong to neighbouring saves.
    let interval_ms = status.interval_ms.min(first_worker.checkpoint_status.as_ref()?.interval_ms);
    worker
        .checkpoints
        .iter()
        .rfind(|part| part.saved_ms.abs_diff(first_part.saved_ms) < interval_ms / 3)
}

/// Returns a warning if the first worker keeps saving checkpoints that another worker does not.
pub(super) fn unpaired_warning(reports: &[WorkerReport], needs_all: bool) -> Option<String> {
    let first_worker = reports.first()?;
    reports.iter().enumerate().skip(1).find_map(|(rank, worker)| {
        let newest_first = first_worker.checkpoints.iter().rev();
        let oldest = newest_first
            .take_while(|first_part| {
                matching_part(first_worker, first_part, worker, needs_all).is_none()
            })
            .last()?;
        let behind_ms = first_worker.checkpoints.last()?.saved_ms.saturating_sub(oldest.saved_ms);
        (behind_ms >= UNPAIRED_WARNING_MS).then(|| {
            format!(
                "checkpoints since `{}` cannot be resumed from: worker {rank} has saved no part of \
                 them. Save under the same name on all workers, or set `from: first` if the first \
                 worker's files are enough",
                oldest.step
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::CheckpointStatus;

    use super::*;

    fn report(saved: &[(&str, u64)], unwritten_until_ms: u64, interval_ms: u64) -> WorkerReport {
        let checkpoint = |(step, saved_ms): &(&str, u64)| SavedCheckpoint {
            step: (*step).into(),
            root: format!("tree {saved_ms}"),
            bytes: 1,
            saved_ms: *saved_ms,
        };
        let status = CheckpointStatus { unwritten_until_ms, interval_ms, ..Default::default() };
        WorkerReport {
            checkpoints: saved.iter().map(checkpoint).collect(),
            checkpoint_status: Some(status),
            ..Default::default()
        }
    }

    fn roots(first: &WorkerReport, second: WorkerReport) -> Vec<String> {
        let parts = newest_checkpoint(&[first.clone(), second], false).unwrap_or_default();
        parts.into_iter().map(|part| part.root).collect()
    }

    #[test]
    fn step_directories_pair_by_name_only() {
        let first = report(&[("checkpoint-1", 100), ("checkpoint-2", 200)], 0, 0);
        let second = report(&[("checkpoint-1", 199), ("checkpoint-3", 201)], 0, 0);
        assert_eq!(roots(&first, second), ["tree 100", "tree 199"]);
    }

    #[test]
    fn worker_that_writes_nothing_is_not_waited_for_long() {
        let first = report(&[("a", 1_000), ("b", 12_000)], 0, 0);
        assert_eq!(roots(&first, report(&[], 5_000, 0)), [""; 0], "it may be about to write");
        assert_eq!(roots(&first, report(&[], 11_000, 0)), ["tree 12000", "tree 12000"]);
        assert_eq!(newest_checkpoint(&[first, report(&[], 11_000, 0)], /* needs_all */ true), None);
    }

    #[test]
    fn checkpoint_waits_for_the_outputs_of_a_worker_that_writes_none() {
        let first = report(&[("a", 1_000), ("b", 12_000)], 0, 0);
        let second = |unwritten_until_ms, saved_ms| {
            let mut second = report(&[], unwritten_until_ms, 0);
            let outputs =
                SavedCheckpoint { root: "outputs".into(), saved_ms, ..Default::default() };
            second.checkpoint_status.as_mut().expect("a status").outputs = Some(outputs);
            second
        };
        let waiting = |second: WorkerReport| {
            waiting_for_outputs(&[first.clone(), second], false).map(|part| part.saved_ms)
        };

        assert_eq!(waiting(second(5_000, 0)), None, "it may be about to write");
        assert_eq!(roots(&first, second(11_000, 0)), [""; 0]);
        assert_eq!(roots(&first, second(11_000, 1_000)), ["tree 1000", "outputs"]);
        assert_eq!(waiting(second(11_000, 1_000)), Some(12_000));
        assert_eq!(roots(&first, second(11_000, u64::MAX)), ["tree 12000", "outputs"]);
        assert_eq!(waiting(second(11_000, u64::MAX)), None);
    }

    #[test]
    fn reused_names_pair_by_time_unless_ambiguous() {
        let first = report(&[("a@10000", 10_000), ("a@20000", 20_000)], 0, 10_000);
        let second = |interval_ms| report(&[("b@9000", 9_000)], 0, interval_ms);
        assert_eq!(roots(&first, second(10_000)), ["tree 10000", "tree 9000"]);
        assert_eq!(roots(&first, second(2_000)), [""; 0]);
    }

    #[test]
    fn worker_that_stopped_saving_is_named_in_a_warning() {
        let second = report(&[("a", 1)], 0, 0);
        let slow = report(&[("a", 1), ("b", 100_000)], 0, 0);
        assert_eq!(unpaired_warning(&[slow, second.clone()], false), None);
        let first = report(&[("a", 1), ("b", 100_000), ("c", 200_000)], 0, 0);
        let warning = unpaired_warning(&[first, second], false).expect("a warning");
        assert!(warning.contains("`b`") && warning.contains("worker 1"), "{warning}");
    }
}
