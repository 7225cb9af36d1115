//! The stage cache: results of earlier tasks by content key, kept in the blob store.

mod library_caches;
mod registry_use;
mod snapshots;

use std::sync::Arc;

use runyard_blobs::{BlobStore, StoreError};
use runyard_leader::cache_trust::{ResultCode, RunTrust};
use runyard_leader::cache_use::{is_consulted, stores_result};
use runyard_replication::ReplicatedState;
use runyard_state::entity::{Attempt, Run, Task, TaskResult};
use runyard_state::{Command, FinishAttempt, State};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{AttemptKey, Digest, Outcome, ProjectName, TaskKey, decode, encode};
use serde::{Deserialize, Serialize};

pub use self::library_caches::reason_to_distrust_data;
pub use self::registry_use::{RegistryCheck, RegistryVerdict};
pub use self::snapshots::{SnapshotRoots, recent_snapshots, record_snapshot, result_key};

/// The first version of entries that record what their task did with the model registry.
const REGISTRY_USE_VERSION: u32 = 2;
/// A hit is recorded at most this often per entry, because recording it writes the entry again.
const USE_PRECISION_MS: u64 = 3_600_000;

/// The value stored under a content key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StageCacheEntry {
    /// The version of the entry's format.
    pub version: u32,
    /// The attempt that produced the result.
    pub attempt: String,
    /// When that attempt ended, in Unix ms.
    pub at_ms: u64,
    pub result: TaskResult,
    /// When the entry was last hit, if that was long after `at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_ms: Option<u64>,
    /// How far the run that made the result is trusted, which limits who may restore it.
    #[serde(default)]
    pub trust: RunTrust,
    /// Identifies the source code of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ResultCode>,
    /// Whether the attempt's libraries could not find another version of an input in their caches.
    #[serde(default)]
    pub had_private_caches: bool,
}

impl StageCacheEntry {
    /// Describes the `result` of an attempt, without storing it.
    pub fn new(
        state: &State,
        (run, task, attempt): (&Run, &Task, &Attempt),
        result: TaskResult,
    ) -> Self {
        let is_recorded = !result.registry_use().is_some_and(|registry| registry.began_unrecorded);
        Self {
            version: if is_recorded { REGISTRY_USE_VERSION } else { 1 },
            attempt: AttemptKey { task: task.key.clone(), number: attempt.number }.to_string(),
            at_ms: attempt.ended_at.map_or_else(wall_ms, |at| at.0),
            result,
            used_ms: None,
            trust: RunTrust::of(state, run),
            code: Some(ResultCode::of_task(run, task)),
            had_private_caches: library_caches::had_private_caches(state, attempt),
        }
    }

    fn has_drafts(&self) -> bool {
        self.result.registry_use().is_some_and(|registry| !registry.drafts.is_empty())
    }

    /// Returns when the entry was written or last hit, to within an hour.
    pub fn last_used_ms(&self) -> u64 {
        self.used_ms.unwrap_or(self.at_ms)
    }
}

/// Returns all entries of a project, which does not count as using them. Their outputs may have
/// been collected.
///
/// # Errors
/// Fails if the list would be incomplete.
pub fn entries(
    store: &BlobStore,
    project: &ProjectName,
) -> Result<Vec<StageCacheEntry>, StoreError> {
    let objects = store.list_stage_cache_entries(project)?;
    // The cache also holds other objects, such as a sweep's trials. They refer to no blobs.
    Ok(objects
        .into_iter()
        .filter_map(|(_, bytes)| decode("a cached result", &bytes).ok())
        .collect())
}

/// Returns the entry for `key`, which does not count as using it. Its outputs may have been collected.
pub fn peek(store: &BlobStore, project: &ProjectName, key: &Digest) -> Option<StageCacheEntry> {
    // A new leader may not have all entries yet.
    store.check_caught_up().ok()?;
    decode("a cached result", &store.get_stage_cache_entry(project, key)?).ok()
}

/// Returns the cached result for `key`, if all of its outputs are still in the store. To restore
/// it, the caller must already hold a [guard](BlobStore::guard_against_collection).
pub fn find(store: &BlobStore, project: &ProjectName, key: &Digest) -> Option<StageCacheEntry> {
    let mut entry = peek(store, project, key)?;
    let has_all_outputs =
        entry.result.trees().all(|tree| store.has_tree(project, tree.root).unwrap_or(false));

    let now = wall_ms();
    if has_all_outputs && now.saturating_sub(entry.last_used_ms()) > USE_PRECISION_MS {
        entry.used_ms = Some(now);
        // If this fails, the entry merely expires earlier.
        let _ = store.put_stage_cache_entry(project, key, &encode(&entry));
    }
    has_all_outputs.then_some(entry)
}

/// Makes a cached result count as that of `run`, which has the same code as the run that made it.
pub fn adopt_for_run(
    store: &BlobStore,
    (state, run): (&State, &Run),
    key: &Digest,
    entry: &StageCacheEntry,
) {
    let trust = RunTrust::of(state, run);
    let code = Some(ResultCode::of(run));
    // If this fails, a later commit computes the result again.
    let _ = store.put_stage_cache_entry(
        &run.project,
        key,
        &encode(&StageCacheEntry { trust, code, ..entry.clone() }),
    );
}

/// Caches the results with which `commands` finish those of `attempts` whose stage is cacheable.
///
/// Call it before the commands are proposed. A result is that of a successful execution even if they
/// then fail to commit.
pub async fn store_results(
    replicated: &ReplicatedState,
    store: &Arc<BlobStore>,
    commands: &[Command],
    attempts: &[AttemptKey],
) {
    let view = replicated.local_view();
    let entries = commands.iter().filter_map(|command| match command {
        Command::FinishAttempt(finish) if attempts.contains(&finish.attempt) => {
            let rejected_until_ms = lookup_time_ms(&view.state, &finish.attempt.task);
            Some((entry_for_attempt(&view.state, finish)?, rejected_until_ms))
        }
        _ => None,
    });
    let entries: Vec<_> = entries.collect();
    drop(view);
    if entries.is_empty() {
        return;
    }

    let store = store.clone();
    let write_task = blocking(move || {
        for ((project, key, entry), rejected_until_ms) in entries {
            // A failure here only costs a later recomputation.
            let put = || put_entry(&store, (&project, &key), &entry, rejected_until_ms);
            if let Err(error) = store.without_waiting(put) {
                tracing::warn!(attempt = entry.attempt, %error, "failed to cache task result");
            }
        }
    });
    let _ = write_task.await;
}

/// Returns when the cache had nothing that the task could restore, or 0 if it was not consulted.
fn lookup_time_ms(state: &State, key: &TaskKey) -> u64 {
    let task = state.tasks.get(key).filter(|_| is_consulted(state, key));
    task.and_then(|task| task.queued_at).map_or(0, |at| at.0)
}

/// Writes `entry`. One with drafts, which no release can restore, replaces one without only if that
/// is older than `rejected_until_ms`, and so was of no use to its task.
fn put_entry(
    store: &BlobStore,
    (project, key): (&ProjectName, &Digest),
    entry: &StageCacheEntry,
    rejected_until_ms: u64,
) -> Result<(), StoreError> {
    let is_better = |old: StageCacheEntry| !old.has_drafts() && old.at_ms >= rejected_until_ms;
    if entry.has_drafts() && find(store, project, key).is_some_and(is_better) {
        return Ok(());
    }
    store.put_stage_cache_entry(project, key, &encode(entry))
}

/// Returns an attempt's project, content key and cache entry, or `None` if it is not cacheable.
fn entry_for_attempt(
    state: &State,
    finish: &FinishAttempt,
) -> Option<(ProjectName, Digest, StageCacheEntry)> {
    let (task, attempt) = state.attempt(&finish.attempt)?;
    let key = task.content_key?;
    let is_live = attempt.outcome.is_none() && (attempt.may_start || attempt.predecessor.is_some());
    if finish.outcome != Outcome::Succeeded || !is_live || !stores_result(state, task) {
        return None;
    }
    let run = state.run(&task.key.project, task.key.run()?)?;

    let mut result = finish.result.clone();
    result.keep_registry_use_of(&task.result);
    let entry = StageCacheEntry::new(state, (run, task, attempt), result);
    Some((task.key.project.clone(), key, entry))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_state::entity::{DraftChange, OutputRoot};
    use runyard_state::{Resolution, ResolveTasks, STATE_VERSION, SetVersion};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::Cause;

    use super::*;

    #[test]
    fn hit_records_the_use_and_entry_without_its_outputs_is_a_miss() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let (project, key) = (ProjectName::default_project(), Digest::of(b"key"));
        let mut nodes = Vec::new();
        let root = runyard_blobs::tree::encode_dir(&[], &mut nodes).expect("a tree");
        let mut result = TaskResult::default();
        result
            .outputs
            .insert("out".to_owned(), OutputRoot { root, kind: String::new(), bytes: 0, files: 0 });
        let attempt = "p-1/a/1".to_owned();
        let entry = StageCacheEntry {
            version: 1,
            attempt,
            at_ms: 7,
            result,
            used_ms: None,
            trust: Default::default(),
            code: None,
            had_private_caches: true,
        };
        store.put_stage_cache_entry(&project, &key, &encode(&entry)).expect("written");
        let last_used = || entries(&store, &project).expect("listed")[0].last_used_ms();
        assert!(find(&store, &project, &key).is_none());
        assert_eq!(last_used(), 7);
        store.put_chunks(&project, nodes).expect("stored");
        assert!(find(&store, &project, &key).is_some());
        assert!(last_used() > USE_PRECISION_MS);
    }

    /// Starts the task `p-1/STAGE`, and returns the command with which it succeeds.
    fn start(env: &mut StateFixture, stage: &str) -> FinishAttempt {
        let name = format!("p-1/{stage}");
        let queue = Resolution::Queue {
            content_key: Some(Digest::of(b"key")),
            inputs: Vec::new(),
            env: BTreeMap::new(),
            reason: String::new(),
        };
        env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task(&name), queue)] }));
        FinishAttempt {
            attempt: env.place(&name, &["n1"]),
            outcome: Outcome::Succeeded,
            exit: None,
            decisive_rank: None,
            result: TaskResult::default(),
            log_ends: vec![0],
            device_usage: Vec::new(),
        }
    }

    fn two_stages(state_version: u32) -> StateFixture {
        let mut env = StateFixture::new();
        env.state.version = state_version;
        env.node("n1", &[]);
        let stage = "{ run: x, outputs: { out: out } }";
        env.submit(&format!("version: 2\nname: p\nstages:\n  a: {stage}\n  b: {stage}\n"));
        env
    }

    #[test]
    fn attempt_that_spans_the_finalization_has_no_complete_record_of_the_registry() {
        let mut env = two_stages(4);
        let before = start(&mut env, "a");
        env.ok(Command::SetVersion(SetVersion { version: STATE_VERSION, principal: "ada".into() }));
        let after = start(&mut env, "b");

        let versions = [before, after]
            .map(|finish| entry_for_attempt(&env.state, &finish).expect("cacheable").2.version);
        assert_eq!(versions, [1, REGISTRY_USE_VERSION]);
    }

    #[test]
    fn entry_with_drafts_replaces_that_of_a_release_only_if_its_task_rejected_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let mut env = two_stages(STATE_VERSION);
        let finish = start(&mut env, "a");
        let (project, key, released) = entry_for_attempt(&env.state, &finish).expect("cacheable");
        let mut drafted = released.clone();
        let draft = DraftChange::Archive { number: 1, is_archived: true };
        let registry = &mut drafted.result.mlflow.get_or_insert_default().registry;
        registry.drafts.push(("churn".parse().expect("a name"), draft));

        for (entry, rejected_until_ms, has_drafts) in
            [(&released, 0, false), (&drafted, 0, false), (&drafted, u64::MAX, true)]
        {
            put_entry(&store, (&project, &key), entry, rejected_until_ms).expect("written");
            assert_eq!(find(&store, &project, &key).expect("cached").has_drafts(), has_drafts);
        }
    }

    #[test]
    fn fork_reads_the_stage_cache_but_never_writes_it() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        for (run, is_fork) in [("p-1", false), ("p-2", true)] {
            env.submit("version: 3\nname: p\nstages:\n  a: { run: x, outputs: { out: out } }\n");
            if is_fork {
                env.mark_as_fork(run);
            }
            let name = format!("{run}/a");
            let queue = Resolution::Queue {
                content_key: Some(Digest::of(b"key")),
                inputs: Vec::new(),
                env: BTreeMap::new(),
                reason: String::new(),
            };
            env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task(&name), queue)] }));
            let attempt = env.place(&name, &["n1"]);
            let finish = FinishAttempt {
                attempt: attempt.clone(),
                outcome: Outcome::Succeeded,
                exit: None,
                decisive_rank: None,
                result: TaskResult::default(),
                log_ends: vec![0],
                device_usage: Vec::new(),
            };
            assert!(is_consulted(&env.state, &attempt.task));
            assert_eq!(entry_for_attempt(&env.state, &finish).is_none(), is_fork);

            let failure = Outcome::Ended { cause: Cause::Error, reason: "lost".to_owned() };
            env.finish(attempt, failure, 0, TaskResult::default());
            assert!(entry_for_attempt(&env.state, &finish).is_none(), "the attempt has ended");
        }
    }
}
