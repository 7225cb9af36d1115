//! Turns agents' checkpoint reports into commands. A gang's checkpoint has one *part* per worker.
//! To *pair* parts is to decide which of them form one checkpoint. `step` is a checkpoint's name.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::StoreError;
use runyard_blobs::tree::check_name;
use runyard_proto::agent::{Phase, SavedCheckpoint, WorkerReport};
use runyard_state::entity::{Attempt, Checkpoint};
use runyard_state::{Command, LoseCheckpoint, SaveCheckpoint, State, StopAttempt};
use runyard_types::{AttemptKey, Cause, Digest, TimestampMs, WorkerKey};

use super::{gang_parts, size_limits};
use crate::context::LeaderContext;
use crate::metric_summary::checkpoint_summary;
use crate::stored_pipelines;

/// Appends the checkpoint commands that follow from a report on a worker of an active attempt.
/// Returns `false` if a transient store error may have left some out; the liveness monitor then
/// retries.
pub(super) fn ingest_checkpoints(
    ctx: &impl LeaderContext,
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    report: &WorkerReport,
    commands: &mut Vec<Command>,
) -> bool {
    if attempt.outcome.is_some() {
        return true;
    }

    if is_resume_checkpoint_lost(attempt, report) {
        let attempt = key.attempt.clone();
        let problem = &report.lost_checkpoint;
        commands.push(match has_resume_checkpoint(ctx, state, &attempt) {
            Ok(false) => {
                let reason = size_limits::truncate_reason(problem);
                Command::LoseCheckpoint(LoseCheckpoint { attempt, reason })
            }
            // The checkpoint is intact in the store, so the node misread it. That is an ordinary
            // error, and the next attempt resumes from the same checkpoint.
            Ok(true) => Command::StopAttempt(StopAttempt {
                attempt,
                cause: Cause::Error,
                reason: size_limits::truncate_reason(&format!("{problem}; the checkpoint is intact in the blob store")),
                requeue: false,
            }),
            Err(error) if error.is_pending() => return false,
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(worker = %key, error, "failed to look up the checkpoint to resume from");
                return false;
            }
        });
    }

    if !leader_pairs_parts(state, &key.attempt, attempt) {
        return record_new_checkpoints(ctx, state, key, attempt, &report.checkpoints, commands);
    }

    let worker = |rank| WorkerKey { attempt: key.attempt.clone(), rank };
    let reports = (0..attempt.workers.len() as u32).map(|rank| {
        if rank == key.rank {
            report.clone()
        } else {
            ctx.soft_state().worker_report(&worker(rank)).unwrap_or_default()
        }
    });
    let needs_all = state.restores_own_shards(&key.attempt.task);
    let reports = Vec::from_iter(reports);
    let parts = gang_parts::newest_checkpoint(&reports, needs_all).unwrap_or_default();
    let waiting = gang_parts::waiting_for_outputs(&reports, needs_all).map(|part| (part, 0));
    parts.iter().zip(0..).chain(waiting).all(|(part, rank)| {
        record_new_checkpoints(
            ctx,
            state,
            &worker(rank),
            attempt,
            std::slice::from_ref(part),
            commands,
        )
    })
}

/// Returns whether the leader must pair the parts of the attempt's checkpoints.
fn leader_pairs_parts(state: &State, key: &AttemptKey, attempt: &Attempt) -> bool {
    let run = key.task.run().and_then(|run| state.run(&key.task.project, run));
    state.checkpoint_part_count(&key.task, attempt) > 1
        && run.zip(state.tasks.get(&key.task)).is_some_and(|(run, task)| {
            !stored_pipelines::saves_checkpoint_entries(stored_pipelines::command_version(
                run, task,
            ))
        })
}

/// Appends a command for each of a worker's `checkpoints` that is new and complete in the store.
/// Returns `false` after a transient store error.
fn record_new_checkpoints(
    ctx: &impl LeaderContext,
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    checkpoints: &[SavedCheckpoint],
    commands: &mut Vec<Command>,
) -> bool {
    for saved in checkpoints.iter().filter(|saved| is_unrecorded(state, key, attempt, saved)) {
        let Ok(root) = Digest::parse(&saved.root) else { continue };
        // One summary per report keeps the log entry small.
        let has_summary = key.rank == 0 && checkpoints.last() == Some(saved);
        let summary = || checkpoint_summary(ctx.soft_state(), state, &key.attempt, attempt);
        let command = Command::SaveCheckpoint(SaveCheckpoint {
            worker: key.clone(),
            step: saved.step.clone(),
            saved_at: TimestampMs(saved.saved_ms),
            root,
            bytes: saved.bytes,
            metrics: has_summary.then(summary).flatten(),
        });
        // The reports of several workers of a gang can complete the same checkpoint.
        if commands.contains(&command) {
            continue;
        }

        match ctx.has_tree(&key.attempt.task.project, root) {
            Ok(true) => commands.push(command),
            // The agent reported a checkpoint that it did not fully upload.
            Ok(false) => {
                tracing::debug!(worker = %key, step = saved.step, "checkpoint is incomplete in the blob store")
            }
            Err(error) if error.is_pending() => return false,
            Err(error) => {
                let is_transient = error.is_transient();
                let error = &error as &dyn std::error::Error;
                tracing::warn!(worker = %key, step = saved.step, error, "failed to look up checkpoint");
                if is_transient {
                    return false;
                }
            }
        }
    }
    true
}

/// Ingests the checkpoints of the other workers of a gang whose attempt ends with worker `key`,
/// because their last ones may not be committed yet.
pub(super) fn ingest_gang_checkpoints(
    ctx: &impl LeaderContext,
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    commands: &mut Vec<Command>,
) -> bool {
    (0..attempt.workers.len() as u32).filter(|rank| *rank != key.rank).all(|rank| {
        let peer_key = WorkerKey { attempt: key.attempt.clone(), rank };
        let report = ctx.soft_state().worker_report(&peer_key);
        report.is_none_or(|report| {
            ingest_checkpoints(ctx, state, &peer_key, attempt, &report, commands)
        })
    })
}

/// Returns whether a report has checkpoint information that is not in the state yet.
pub(crate) fn has_new_checkpoint_info(
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    report: &WorkerReport,
) -> bool {
    if attempt.outcome.is_some() {
        return false;
    }
    if is_resume_checkpoint_lost(attempt, report) {
        return true;
    }
    if !leader_pairs_parts(state, &key.attempt, attempt) {
        return report.checkpoints.iter().any(|saved| is_unrecorded(state, key, attempt, saved));
    }

    // Paired checkpoints are named and timed by the first worker.
    let last = attempt.checkpoints.as_ref().and_then(|progress| progress.newest_complete.as_ref());
    let newest_ms = report.checkpoints.last().map(|saved| saved.saved_ms);
    key.rank == 0 && newest_ms > last.map(|last| last.saved_at.0)
}

/// Returns whether the store has the whole checkpoint that an attempt resumes from. A blob that the
/// store found corrupt when an agent requested it counts as missing. Fails only on transient store
/// errors.
fn has_resume_checkpoint(
    ctx: &impl LeaderContext,
    state: &State,
    key: &AttemptKey,
) -> Result<bool, StoreError> {
    let checkpoint = state.attempt(key).and_then(|(task, attempt)| {
        let run = state.run(&key.task.project, key.task.run()?)?;
        run.referenced_checkpoint(task, attempt.checkpoints.as_ref()?.resumed_from.as_ref()?)
    });
    let Some(checkpoint) = checkpoint else { return Ok(false) };

    for part in checkpoint.parts.values() {
        match ctx.has_tree(&key.task.project, part.root) {
            Ok(true) => {}
            Err(error) if error.is_transient() => return Err(error),
            Ok(false) | Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

fn is_resume_checkpoint_lost(attempt: &Attempt, report: &WorkerReport) -> bool {
    let resumes =
        attempt.checkpoints.as_ref().is_some_and(|progress| progress.resumed_from.is_some());
    !report.lost_checkpoint.is_empty() && resumes && attempt.stop.is_none()
}

/// Returns whether `saved` is a new checkpoint, or a new part of one.
///
/// A checkpoint older than the retained ones is not new: it was pruned. The parts of a gang's
/// checkpoint arrive in any order and count once each. A name that would escape the checkpoint
/// directory is rejected, because an agent made it up, and the next attempt's agent would clear
/// that path.
fn is_unrecorded(
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    saved: &SavedCheckpoint,
) -> bool {
    if check_name(&saved.step).is_err() {
        return false;
    }
    let Some(progress) = &attempt.checkpoints else { return true };

    let mut same_step = progress.saved.iter().filter(|checkpoint| checkpoint.step == saved.step);
    if state.checkpoint_part_count(&key.attempt.task, attempt) > 1 {
        if let Some(recorded) = same_step.next() {
            return !recorded.parts.contains_key(&key.rank);
        }
        if progress.is_too_old_for_partial_limit(TimestampMs(saved.saved_ms)) {
            return false;
        }
    } else if same_step.any(|checkpoint| has_part(checkpoint, key.rank, saved)) {
        return false;
    }

    let oldest_ms = progress
        .saved
        .iter()
        .find(|checkpoint| checkpoint.is_complete)
        .map_or(0, |checkpoint| checkpoint.saved_at.0);
    saved.saved_ms >= oldest_ms
}

fn has_part(checkpoint: &Checkpoint, rank: u32, saved: &SavedCheckpoint) -> bool {
    checkpoint.parts.get(&rank).is_some_and(|part| part.root.to_string() == saved.root)
}

/// Returns a warning if an attempt's checkpoints do not work as its user expects. `reports` has the
/// reports of all its workers. The warning of a finished worker is in its result instead.
pub fn checkpoint_warning(
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
    reports: &[WorkerReport],
) -> Option<String> {
    let running = reports.iter().filter(|report| report.phase < Phase::Finished as i32);
    let mut statuses = running.filter_map(|report| report.checkpoint_status.as_ref());
    if let Some(status) = statuses.find(|status| !status.warning.is_empty()) {
        return Some(size_limits::truncate_reason(&status.warning));
    }

    if state.checkpoint_part_count(&key.task, attempt) < 2 {
        return None;
    }
    if leader_pairs_parts(state, key, attempt) {
        return gang_parts::unpaired_warning(reports, state.restores_own_shards(&key.task))
            .map(|warning| size_limits::truncate_reason(&warning));
    }

    let progress = attempt.checkpoints.as_ref()?;
    let differs_from_recorded = |rank: u32, saved: &SavedCheckpoint| {
        let recorded = progress.saved.iter().find(|checkpoint| checkpoint.step == saved.step);
        recorded.is_some_and(|checkpoint| {
            checkpoint.parts.contains_key(&rank) && !has_part(checkpoint, rank, saved)
        })
    };
    let resaved = reports.iter().zip(0..).find_map(|(report, rank)| {
        report.checkpoints.iter().find(|saved| differs_from_recorded(rank, saved))
    });
    if let Some(resaved) = resaved {
        return Some(format!(
            "checkpoint `{}` was saved more than once, and only the first is kept: each checkpoint of a \
             gang needs a unique name, unless only the first worker saves (`from: first`)",
            resaved.step
        ));
    }

    if progress.newest_complete.is_some() {
        return None;
    }
    incomplete_checkpoints_warning(attempt, reports)
}

/// Returns a warning if there are several checkpoints but none that all workers saved. With only
/// one checkpoint, the other workers may be about to save their parts.
fn incomplete_checkpoints_warning(attempt: &Attempt, reports: &[WorkerReport]) -> Option<String> {
    let mut reported_parts = BTreeSet::new();
    for (rank, report) in reports.iter().enumerate() {
        reported_parts.extend(report.checkpoints.iter().map(|saved| (saved.step.as_str(), rank)));
    }
    let mut part_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (step, _) in reported_parts {
        *part_counts.entry(step).or_default() += 1;
    }

    let (step, part_count) = part_counts.iter().max_by_key(|(_, count)| **count)?;
    let ranks = attempt.workers.len();
    (part_counts.len() > 1 && *part_count < ranks).then(|| {
        size_limits::truncate_reason(&format!(
            "no checkpoint can be resumed from: `{step}` was saved by only {part_count} of {ranks} workers. All \
             workers must save their parts under the same name, unless only the first worker saves (`from: \
             first`)"
        ))
    })
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    /// A stored run whose parts the state pairs by name. `gang_parts` tests the leader's pairing.
    const GANG: &str =
        "version: 1\nname: g\nstages: { a: { run: x, nodes: 2, checkpoint: { keep: 1 } } }\n";

    fn saved(rank: u32, step: &str, saved_ms: u64) -> SavedCheckpoint {
        let root = Digest::of(format!("{rank} {step}").as_bytes()).to_string();
        SavedCheckpoint { step: step.into(), root, bytes: 1, saved_ms }
    }

    fn save(env: &mut StateFixture, worker: WorkerKey, one: &SavedCheckpoint) {
        env.ok(Command::SaveCheckpoint(SaveCheckpoint {
            worker,
            step: one.step.clone(),
            saved_at: TimestampMs(one.saved_ms),
            root: Digest::parse(&one.root).expect("a digest"),
            bytes: 1,
            metrics: None,
        }));
    }

    /// Creates a gang of two that has been placed.
    fn gang() -> (StateFixture, AttemptKey) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.node("n2", &[]);
        env.submit(GANG);
        env.queue("g-1/a", Vec::new());
        let attempt = env.place("g-1/a", &["n1", "n2"]);
        (env, attempt)
    }

    #[test]
    fn f43_checkpoint_part_is_new_regardless_of_rank_order_unless_already_pruned() {
        let (mut env, attempt) = gang();
        let worker = |rank| WorkerKey { attempt: attempt.clone(), rank };
        let is_unrecorded = |env: &StateFixture, rank, saved: &SavedCheckpoint| {
            let (_, attempt) = env.state.attempt(&attempt).expect("it was placed");
            is_unrecorded(&env.state, &worker(rank), attempt, saved)
        };
        for (rank, one) in [
            (0, saved(0, "a", 100)),
            (1, saved(1, "a", 90)),
            (0, saved(0, "b", 200)),
            (1, saved(1, "b", 190)),
        ] {
            assert!(is_unrecorded(&env, rank, &one), "{one:?} of worker {rank}");
            save(&mut env, worker(rank), &one);
            assert!(!is_unrecorded(&env, rank, &one), "{one:?} of worker {rank} is known");
        }
        assert!(!is_unrecorded(&env, 0, &saved(0, "a", 100)), "one is kept");
    }

    #[test]
    fn f43_gang_reusing_a_checkpoint_name_gets_a_warning() {
        let (mut env, attempt) = gang();
        let mut reports = [WorkerReport::default(), WorkerReport::default()];
        for (report, rank) in reports.iter_mut().zip(0..) {
            let checkpoint = saved(rank, "last.pt", 100);
            save(&mut env, WorkerKey { attempt: attempt.clone(), rank }, &checkpoint);
            report.checkpoints.push(checkpoint);
        }
        let (_, known) = env.state.attempt(&attempt).expect("it was placed");
        assert_eq!(checkpoint_warning(&env.state, &attempt, known, &reports), None);
        let root = Digest::of(b"another").to_string();
        let again = SavedCheckpoint { root, ..saved(1, "last.pt", 200) };
        let worker = WorkerKey { attempt: attempt.clone(), rank: 1 };
        assert!(!is_unrecorded(&env.state, &worker, known, &again), "it would be refused for ever");
        reports[1].checkpoints.push(again);
        let warning =
            checkpoint_warning(&env.state, &attempt, known, &reports).expect("a word to its user");
        assert!(warning.contains("`last.pt`") && warning.contains("from: first"), "{warning}");
    }

    #[test]
    fn gang_with_only_one_saving_worker_is_warned_it_cannot_resume() {
        let (mut env, attempt) = gang();
        let mut reports = [WorkerReport::default(), WorkerReport::default()];
        let warning_for = |env: &StateFixture, reports: &[WorkerReport]| {
            let (_, known) = env.state.attempt(&attempt).expect("it was placed");
            checkpoint_warning(&env.state, &attempt, known, reports)
        };
        for (step, saved_ms) in [("a", 100), ("b", 200)] {
            assert_eq!(warning_for(&env, &reports), None, "the other one may be slower");
            let checkpoint = saved(0, step, saved_ms);
            save(&mut env, WorkerKey { attempt: attempt.clone(), rank: 0 }, &checkpoint);
            reports[0].checkpoints.push(checkpoint);
        }
        let why = warning_for(&env, &reports).expect("a word to its user");
        assert!(why.contains("1 of 2 workers") && why.contains("from: first"), "{why}");
        reports[1].checkpoints.push(saved(1, "a", 300));
        assert_eq!(warning_for(&env, &reports), None);
    }
}
