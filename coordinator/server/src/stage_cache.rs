//! The stage cache: results of earlier tasks by content key, kept in the blob store.

use std::sync::Arc;

use runyard_blobs::{BlobStore, StoreError};
use runyard_leader::cache_trust::{ResultCode, RunTrust};
use runyard_leader::forks::is_fork_task;
use runyard_replication::ReplicatedState;
use runyard_state::State;
use runyard_state::entity::{Run, Task, TaskResult, TaskState};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{AttemptKey, Digest, ProjectName, TaskKey, decode, encode};
use serde::{Deserialize, Serialize};

/// A hit is recorded at most this often per entry, because recording it writes the entry again.
const USE_PRECISION_MS: u64 = 3_600_000;

/// The value stored under a content key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StageCacheEntry {
    /// The version of the entry's format.
    pub(crate) version: u32,
    /// The attempt that produced the result.
    pub(crate) attempt: String,
    /// When that attempt ended, in Unix ms.
    pub(crate) at_ms: u64,
    pub(crate) result: TaskResult,
    /// When the entry was last hit, if that was long after `at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) used_ms: Option<u64>,
    /// How far the run that made the result is trusted, which limits who may restore it.
    #[serde(default)]
    pub(crate) trust: RunTrust,
    /// Identifies the source code of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<ResultCode>,
}

impl StageCacheEntry {
    /// Returns when the entry was written or last hit, to within an hour.
    pub(crate) fn last_used_ms(&self) -> u64 {
        self.used_ms.unwrap_or(self.at_ms)
    }
}

/// Returns all entries of a project, which does not count as using them. Their outputs may have
/// been collected.
///
/// # Errors
/// Fails if the list would be incomplete.
pub(crate) fn entries(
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

/// Returns the cached result for `key`, if all of its outputs are still in the store. To restore
/// it, the caller must already hold a [guard](BlobStore::guard_against_collection).
pub(crate) fn find(
    store: &BlobStore,
    project: &ProjectName,
    key: &Digest,
) -> Option<StageCacheEntry> {
    // A new leader may not have all entries yet.
    store.check_caught_up().ok()?;
    let bytes = store.get_stage_cache_entry(project, key)?;
    let mut entry: StageCacheEntry = decode("a cached result", &bytes).ok()?;
    let has_all_outputs = entry
        .result
        .outputs
        .values()
        .all(|output| store.has_tree(project, output.root).unwrap_or(false));

    let now = wall_ms();
    if has_all_outputs && now.saturating_sub(entry.last_used_ms()) > USE_PRECISION_MS {
        entry.used_ms = Some(now);
        // If this fails, the entry merely expires earlier.
        let _ = store.put_stage_cache_entry(project, key, &encode(&entry));
    }
    has_all_outputs.then_some(entry)
}

/// Makes a cached result count as that of `run`, which has the same code as the run that made it.
pub(crate) fn adopt_for_run(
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

/// Caches the results of those `attempts` that succeeded and whose stage is cacheable.
pub(crate) async fn store_results(
    replicated: &ReplicatedState,
    store: &Arc<BlobStore>,
    attempts: &[AttemptKey],
) {
    let view = replicated.local_view();
    let entries: Vec<_> =
        attempts.iter().filter_map(|attempt| entry_for_attempt(&view.state, attempt)).collect();
    drop(view);
    if entries.is_empty() {
        return;
    }

    let store = store.clone();
    let write_task = blocking(move || {
        for (project, key, entry) in entries {
            // A failure here only costs a later recomputation.
            let put = || store.put_stage_cache_entry(&project, &key, &encode(&entry));
            if let Err(error) = store.without_waiting(put) {
                tracing::warn!(attempt = entry.attempt, %error, "failed to cache task result");
            }
        }
    });
    let _ = write_task.await;
}

/// Returns an attempt's project, content key and cache entry, or `None` if it is not cacheable.
fn entry_for_attempt(
    state: &State,
    attempt: &AttemptKey,
) -> Option<(ProjectName, Digest, StageCacheEntry)> {
    let (task, ended_attempt) = state.attempt(attempt)?;
    let key = task.content_key?;
    if task.state != TaskState::Succeeded || !may_cache(state, task) {
        return None;
    }
    // A fork controls more than its content key covers, such as the files outside `code:`.
    if is_fork_task(state, &task.key) {
        return None;
    }
    let run = state.run(&task.key.project, task.key.run()?)?;
    // A reproduction must not replace the result that it is compared with.
    if run.policy.reproduces.is_some() {
        return None;
    }

    let entry = StageCacheEntry {
        version: 1,
        attempt: attempt.to_string(),
        at_ms: ended_attempt.ended_at.map_or(0, |at| at.0),
        result: TaskResult::clone(&task.result),
        used_ms: None,
        trust: RunTrust::of(state, run),
        code: Some(ResultCode::of(run)),
    };
    Some((attempt.task.project.clone(), key, entry))
}

/// Returns whether the cache is consulted for a task.
pub(crate) fn is_consulted(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.is_some_and(|run| !run.no_cache)
        && state.tasks.get(key).is_some_and(|task| may_cache(state, task))
}

fn may_cache(state: &State, task: &Task) -> bool {
    let Some(run) = task.key.run().and_then(|run| state.run(&task.key.project, run)) else {
        return false;
    };
    task.stage
        .as_ref()
        .and_then(|stage| run.pipeline.stage(stage.as_str()))
        .is_some_and(|stage| stage.cache)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_state::entity::OutputRoot;
    use runyard_state::{Command, Resolution, ResolveTasks};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::Outcome;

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
        };
        store.put_stage_cache_entry(&project, &key, &encode(&entry)).expect("written");
        let last_used = || entries(&store, &project).expect("listed")[0].last_used_ms();
        assert!(find(&store, &project, &key).is_none());
        assert_eq!(last_used(), 7);
        store.put_chunks(&project, nodes).expect("stored");
        assert!(find(&store, &project, &key).is_some());
        assert!(last_used() > USE_PRECISION_MS);
    }

    #[test]
    fn fork_reads_the_stage_cache_but_never_writes_it() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        for (run, is_fork) in [("p-1", false), ("p-2", true)] {
            env.submit("version: 1\nname: p\nstages:\n  a: { run: x, outputs: { out: out } }\n");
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
            env.finish(attempt.clone(), Outcome::Succeeded, 0, TaskResult::default());
            assert!(is_consulted(&env.state, &attempt.task));
            assert_eq!(entry_for_attempt(&env.state, &attempt).is_none(), is_fork);
        }
    }
}
