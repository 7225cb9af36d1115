//! Decides which files an ended worker keeps for its user, and checks what its node has stored.

use std::collections::BTreeSet;

use runyard_blobs::StoreError;
use runyard_pipeline::StageRole;
use runyard_proto::agent::{KeepFilesRequest, KeepPlan, Phase, StoredFiles};
use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_state::entity::{Attempt, KeptFiles, KeptKind, Liveness, OutputRoot, WorkerPhase};
use runyard_state::{Command, KeepFiles, KeepStep, SaveCheckpoint, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{ByteSize, Digest, NodeName, Outcome, TimestampMs, WorkerKey};

use crate::context::LeaderContext;
use crate::forks;
use crate::soft_state::LeaderSoftState;

/// The most that one worker of a fork's run keeps.
pub(super) const FORK_BYTES_MAX: u64 = 1_000_000_000;
/// What a shell keeps even if the storage quota is used up, so that its edits are not lost.
const SHELL_BYTES_MIN: u64 = 16_000_000;
/// The most undeclared files that a worker keeps beside a model.
const BESIDE_MODEL_BYTES_MAX: u64 = 2_000_000_000;
/// The most that it keeps otherwise. They may be a model, such as 8 billion 16-bit weights.
const UNDECLARED_BYTES_MAX: u64 = 20_000_000_000;
/// The undeclared files that it may keep once half of the storage quota is used.
const UNDECLARED_BYTES_MIN: u64 = 16_000_000;

/// Returns the commands that announce the uploads of an attempt's workers, or only that of
/// `only_rank`. They must precede the workers' results in the same entry.
pub(super) fn announcements(
    soft_state: &LeaderSoftState,
    key: &WorkerKey,
    attempt: &Attempt,
    only_rank: Option<u32>,
) -> Vec<Command> {
    let workers = attempt.workers.iter().zip(0..);
    let selected = workers.filter(|(_, rank)| only_rank.is_none_or(|only| only == *rank));
    let commands = selected.filter_map(|(worker, rank)| {
        let worker_key = WorkerKey { attempt: key.attempt.clone(), rank };
        let report = soft_state.worker_report(&worker_key)?;
        (report.has_files_to_keep && report.phase >= Phase::Finished as i32).then(|| {
            let (node, step) = (worker.node.clone(), KeepStep::Announced);
            Command::KeepFiles(KeepFiles { node, worker: worker_key, step })
        })
    });
    commands.collect()
}

/// Returns what `node` should keep of a worker. `stored_bytes` is the size of the project's blobs.
pub fn plan(state: &State, node: &NodeName, key: &WorkerKey, stored_bytes: u64) -> KeepPlan {
    let is_expected = state.nodes.get(node).is_some_and(|node| node.uploading_kept.contains(key));
    let nothing = KeepPlan { is_expected, ..KeepPlan::default() };
    let found = state.attempt(&key.attempt).zip(state.worker(key));
    let Some(((task, attempt), (_, worker))) = found else { return nothing };
    if worker.node != *node {
        return nothing;
    }
    if attempt.outcome.is_none() || worker.phase < WorkerPhase::Finished {
        return KeepPlan { is_pending: true, ..nothing };
    }
    if !is_expected {
        return nothing;
    }

    let has_succeeded = attempt.outcome == Some(Outcome::Succeeded);
    // Another attempt continues the work of a requeued one, and a stopped trial is not wanted.
    let is_requeued = attempt.stop.as_ref().is_some_and(|stop| stop.is_requeued);
    let was_stopped_early = task.trial().is_some_and(|trial| trial.stopped_at.is_some());
    let outputs = &task.result.outputs;
    let is_model = |(name, it): (&String, &OutputRoot)| {
        it.bytes > 0 && (it.kind == "model" || name == "model")
    };
    let has_model = has_succeeded && outputs.iter().any(is_model);
    // Undeclared files are the result of an ad hoc command, or of a stage that lacks its outputs.
    // Otherwise they may be scratch files.
    let stage =
        task.key.run().and_then(|run| state.run(&task.key.project, run)?.definition_of(task));
    let may_be_scratch = has_model
        || stage.is_some_and(|stage| match stage.outputs.is_empty() {
            true => !matches!(stage.role(), StageRole::AdHoc | StageRole::Shell),
            false => has_succeeded && outputs.values().any(|it| it.bytes > 0),
        });
    let (bytes_max, limit_name) = byte_limit(state, key, stored_bytes, may_be_scratch);
    let (undeclared_bytes_max, undeclared_limit_name) = match may_be_scratch {
        true => undeclared_limit(state, key, stored_bytes, has_model),
        false => (0, String::new()),
    };
    KeepPlan {
        has_succeeded,
        has_model,
        undeclared_bytes_max,
        undeclared_limit_name,
        keeps_partial: !(has_succeeded || is_requeued || was_stopped_early),
        keeps_checkpoint: state.accepts_late_checkpoint(key) && bytes_max > 0,
        bytes_max,
        shell_bytes_max: bytes_max.max(SHELL_BYTES_MIN),
        limit_name,
        ..nothing
    }
}

/// Returns the most that a worker may keep of possible scratch files, and the name of that limit. So
/// that repeated runs do not use up the quota, large files are kept only within its first half.
fn undeclared_limit(
    state: &State,
    key: &WorkerKey,
    stored_bytes: u64,
    has_model: bool,
) -> (u64, String) {
    let bytes = if has_model { BESIDE_MODEL_BYTES_MAX } else { UNDECLARED_BYTES_MAX };
    let quota = state.quotas.get(&key.attempt.task.project).and_then(|quota| quota.stored);
    let share = quota.map(|it| (it.0 / 2).saturating_sub(stored_bytes) / quota_sharers(state, key));
    match share.filter(|share| *share < bytes) {
        Some(share) => {
            (share.max(UNDECLARED_BYTES_MIN), "the first half of the storage quota".into())
        }
        None => (bytes, format!("the limit for undeclared files ({})", ByteSize(bytes))),
    }
}

/// Returns the most that a worker may keep, and the name of that limit. If they `may_be_scratch`, its
/// files leave half of the remaining quota to the outputs of later stages.
fn byte_limit(
    state: &State,
    key: &WorkerKey,
    stored_bytes: u64,
    may_be_scratch: bool,
) -> (u64, String) {
    let task = &key.attempt.task;
    let quota = state.quotas.get(&task.project).and_then(|quota| quota.stored).map(|limit| {
        let (share, divisor) = if may_be_scratch { ("half of the rest of ", 2) } else { ("", 1) };
        let name = format!("{share}the storage quota of project {} ({limit})", task.project);
        let bytes_left = limit.0.saturating_sub(stored_bytes) / divisor;
        match quota_sharers(state, key) {
            0 | 1 => (bytes_left, name),
            sharers => (bytes_left / sharers, format!("{name}, shared by {sharers} workers,")),
        }
    });
    let fork = forks::is_fork_task(state, task).then(|| {
        (FORK_BYTES_MAX, format!("the limit for a fork's run ({})", ByteSize(FORK_BYTES_MAX)))
    });
    quota.into_iter().chain(fork).min().unwrap_or((u64::MAX, String::new()))
}

/// Counts the project's workers that may upload at the same time as `key`, and whose files the store
/// does not count yet: those that upload now, those that are being stopped, and those of its run.
fn quota_sharers(state: &State, key: &WorkerKey) -> u64 {
    let task = &key.attempt.task;
    let may_end_soon = |worker: &&WorkerKey| {
        state.attempt(&worker.attempt).is_some_and(|(other, attempt)| {
            !attempt.is_prefetched() && (attempt.stop.is_some() || other.key.run() == task.run())
        })
    };

    let mut sharers = BTreeSet::from([key]);
    for node in state.nodes.values().filter(|node| node.liveness != Liveness::Lost) {
        let workers = node.workers.iter().filter(may_end_soon).chain(&node.uploading_kept);
        sharers.extend(workers.filter(|worker| worker.attempt.task.project == task.project));
    }
    sharers.len() as u64
}

/// Returns whether a worker's undeclared files are a result, and not a partial output.
pub fn keeps_undeclared(state: &State, key: &WorkerKey) -> bool {
    let outcome = state.attempt(&key.attempt).and_then(|(_, attempt)| attempt.outcome.as_ref());
    outcome == Some(&Outcome::Succeeded) && state.version_keeps_all_writes()
}

/// Returns the commands that record what `node` has stored. A tree that is not complete in the store
/// is replaced by a note. The caller guards against collection until they are committed.
///
/// # Errors
/// Fails if the store cannot be read now.
pub fn record(
    ctx: &impl LeaderContext,
    node: NodeName,
    worker: WorkerKey,
    request: KeepFilesRequest,
    keeps_undeclared: bool,
) -> Result<Vec<Command>, StoreError> {
    let complete_root = |root: &str| {
        let Ok(root) = Digest::parse(root) else { return Ok(None) };
        match ctx.has_tree(&worker.attempt.task.project, root) {
            Ok(is_complete) => Ok(is_complete.then_some(root)),
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        }
    };

    let mut commands = Vec::new();
    if let Some(checkpoint) = request.checkpoint
        && runyard_blobs::tree::check_name(&checkpoint.step).is_ok()
        && let Some(root) = complete_root(&checkpoint.root)?
    {
        commands.push(Command::SaveCheckpoint(SaveCheckpoint {
            worker: worker.clone(),
            step: checkpoint.step,
            saved_at: TimestampMs(checkpoint.saved_ms),
            root,
            bytes: checkpoint.bytes,
            metrics: None,
        }));
    }

    let mut files = Vec::new();
    for stored in request.files.into_iter().take(KeptFiles::PER_WORKER_MAX) {
        let root = complete_root(&stored.root)?;
        files.extend(kept_files(stored, root));
    }
    if keeps_undeclared {
        let undeclared = files.iter_mut().filter(|kept| kept.name == UNDECLARED_FILES);
        undeclared.for_each(|kept| kept.kind = KeptKind::Undeclared);
    }
    commands.push(Command::KeepFiles(KeepFiles { node, worker, step: KeepStep::Stored(files) }));
    Ok(commands)
}

/// Converts a reported tree, whose verified root is `root`. Returns `None` for an unknown kind.
pub(super) fn kept_files(stored: StoredFiles, root: Option<Digest>) -> Option<KeptFiles> {
    let kinds = [KeptKind::Partial, KeptKind::Changes, KeptKind::Wandb, KeptKind::Tensorboard];
    let kind = kinds.into_iter().find(|kind| kind.as_str() == stored.kind)?;
    let note = if root.is_none() && !stored.root.is_empty() {
        "the upload was incomplete in the blob store"
    } else {
        &stored.note
    };

    let shorten =
        |text: &str, bytes_max: usize| truncate_with_ellipsis(text, bytes_max - '…'.len_utf8());
    let StoredFiles { bytes, files, .. } = stored;
    Some(KeptFiles {
        kind,
        name: shorten(&stored.name, KeptFiles::NAME_BYTES_MAX),
        tree: root.map(|root| OutputRoot { root, kind: String::new(), bytes, files }),
        is_directory: stored.is_directory,
        note: shorten(note, KeptFiles::NOTE_BYTES_MAX),
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::{EvictAttempt, SetQuota};
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, ProjectName};

    use super::*;

    fn n1() -> NodeName {
        "n1".parse().expect("a name")
    }

    /// Returns a cluster with a placed worker that has announced files.
    fn announced() -> (StateFixture, WorkerKey) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages: { a: { run: x, outputs: { model: out } } }\n");
        env.queue("p-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place("p-1/a", &["n1"]), rank: 0 };
        let step = KeepStep::Announced;
        env.ok(Command::KeepFiles(KeepFiles { node: n1(), worker: worker.clone(), step }));
        (env, worker)
    }

    fn end(env: &mut StateFixture, worker: &WorkerKey, cause: Cause) {
        let outcome = Outcome::Ended { cause, reason: "it ended".into() };
        env.finish(worker.attempt.clone(), outcome, 0, Default::default());
    }

    #[test]
    fn plan_waits_for_the_outcome_and_keeps_no_partial_outputs_of_an_evicted_attempt() {
        let (mut env, worker) = announced();
        assert!(plan(&env.state, &n1(), &worker, 0).is_pending);
        end(&mut env, &worker, Cause::Failure);
        assert!(plan(&env.state, &n1(), &worker, 0).keeps_partial);

        let (mut env, worker) = announced();
        let (attempt, reason) = (worker.attempt.clone(), "drained".into());
        env.ok(Command::EvictAttempt(EvictAttempt { attempt, reason }));
        end(&mut env, &worker, Cause::Error);
        let evicted = plan(&env.state, &n1(), &worker, 0);
        assert!(evicted.is_expected && !evicted.keeps_partial, "{evicted:?}");
    }

    #[test]
    fn files_beside_a_model_get_half_of_the_remaining_quota() {
        let (mut env, worker) = announced();
        let quota =
            runyard_state::entity::Quota { stored: Some(ByteSize(1_000)), ..Default::default() };
        let project = ProjectName::default_project();
        env.ok(Command::SetQuota(SetQuota { project, quota, principal: "ada".into() }));
        let model = OutputRoot { root: Digest::of(b"m"), kind: "files".into(), bytes: 1, files: 1 };
        let outputs = [("model".to_owned(), model)].into();
        let result = runyard_state::entity::TaskResult { outputs, ..Default::default() };
        env.finish(worker.attempt.clone(), Outcome::Succeeded, 0, result);

        let planned = plan(&env.state, &n1(), &worker, 200);
        assert!(planned.has_model && planned.bytes_max == 400, "{planned:?}");
        assert!(keeps_undeclared(&env.state, &worker));
    }

    #[test]
    fn lower_of_the_fork_limit_and_the_remaining_quota_applies() {
        let (mut env, worker) = announced();
        end(&mut env, &worker, Cause::Failure);
        env.mark_as_fork("p-1");
        assert_eq!(plan(&env.state, &n1(), &worker, 0).bytes_max, FORK_BYTES_MAX);

        let stored = Some(ByteSize(1_000));
        let quota = runyard_state::entity::Quota { stored, ..Default::default() };
        let project = ProjectName::default_project();
        env.ok(Command::SetQuota(SetQuota { project, quota, principal: "ada".into() }));
        let limited = plan(&env.state, &n1(), &worker, 900);
        assert_eq!((limited.bytes_max, limited.shell_bytes_max), (100, SHELL_BYTES_MIN));
        assert!(limited.limit_name.contains("storage quota"), "{limited:?}");
    }

    #[test]
    fn workers_that_may_end_together_share_the_remaining_quota() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages: { a: { run: x }, b: { run: x } }\n");
        let quota =
            runyard_state::entity::Quota { stored: Some(ByteSize(1_000)), ..Default::default() };
        let project = ProjectName::default_project();
        env.ok(Command::SetQuota(SetQuota { project, quota, principal: "ada".into() }));
        let workers = ["p-1/a", "p-1/b"].map(|task| {
            env.queue(task, Vec::new());
            WorkerKey { attempt: env.place(task, &["n1"]), rank: 0 }
        });

        for worker in &workers {
            let step = KeepStep::Announced;
            env.ok(Command::KeepFiles(KeepFiles { node: n1(), worker: worker.clone(), step }));
            end(&mut env, worker, Cause::Failure);
            assert_eq!(plan(&env.state, &n1(), worker, 200).bytes_max, 200);
        }
    }

    #[test]
    fn scratch_files_are_limited_and_leave_half_of_the_quota() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages: { a: { run: x } }\n");
        env.queue("p-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place("p-1/a", &["n1"]), rank: 0 };
        let step = KeepStep::Announced;
        env.ok(Command::KeepFiles(KeepFiles { node: n1(), worker: worker.clone(), step }));
        env.finish(worker.attempt.clone(), Outcome::Succeeded, 0, Default::default());
        assert_eq!(plan(&env.state, &n1(), &worker, 0).undeclared_bytes_max, UNDECLARED_BYTES_MAX);

        let stored = Some(ByteSize(10_000_000_000));
        let quota = runyard_state::entity::Quota { stored, ..Default::default() };
        let project = ProjectName::default_project();
        env.ok(Command::SetQuota(SetQuota { project, quota, principal: "ada".into() }));
        let limit = |stored| plan(&env.state, &n1(), &worker, stored).undeclared_bytes_max;
        assert_eq!(
            [4_000_000_000, 6_000_000_000].map(limit),
            [1_000_000_000, UNDECLARED_BYTES_MIN]
        );

        // The files of a stage that lacks its output are all that it has.
        let (mut env, worker) = announced();
        end(&mut env, &worker, Cause::Failure);
        assert_eq!(plan(&env.state, &n1(), &worker, 0).undeclared_limit_name, "");
    }

    #[test]
    fn tensorboard_files_are_recorded() {
        let (mut env, worker) = announced();
        let stored = StoredFiles { kind: "tensorboard".into(), ..Default::default() };

        let step = KeepStep::Stored(vec![kept_files(stored, None).expect("a known kind")]);
        env.ok(Command::KeepFiles(KeepFiles { node: n1(), worker: worker.clone(), step }));
        let (_, worker) = env.state.worker(&worker).expect("a worker");
        assert_eq!(worker.kept.len(), 1);
    }

    #[test]
    fn incomplete_tree_becomes_a_note() {
        let root = Digest::of(b"missing").to_string();
        let stored = StoredFiles { kind: "partial".into(), root, ..Default::default() };
        let kept = kept_files(stored, None).expect("a known kind");
        assert!(kept.tree.is_none() && kept.note.contains("incomplete"), "{kept:?}");
    }
}
