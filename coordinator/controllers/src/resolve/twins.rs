//! Chooses the twins for which a stage's shards wait, also among runs with another code snapshot.
//!
//! The result of such a twin is valid only if it opens no file that differs. The first shard of its stage
//! that succeeds predicts this. Until then the wait is *tentative*: it lasts only while that stage has
//! queued shards, so it leaves no node idle.

use std::collections::BTreeMap;

use runyard_leader::cache_trust::{CacheAccess, ResultCode, RunTrust, cache_access};
use runyard_leader::shared_shards::ShardsUnderway;
use runyard_stage_cache::{SnapshotRoots, result_key};
use runyard_state::State;
use runyard_state::entity::{Run, Task, TaskState};
use runyard_types::{Digest, OpenedFiles, Parent, TaskKey, TaskReads};

use crate::task_code::{CodeComparisons, TaskCode};

/// The twins that a stage's shards have found so far.
#[derive(Default)]
pub(super) struct StageTwins {
    pub(super) awaited: Vec<TaskKey>,
    /// One of them for which the wait is tentative.
    pub(super) tentative: Option<TaskKey>,
    /// Whether to wait for the shards of each stage that has another snapshot.
    verdicts: BTreeMap<Parent, bool>,
}

impl StageTwins {
    /// Returns whether a shard with these `settings` waits for a twin.
    pub(super) fn wait_for_one<'s>(
        &mut self,
        (state, underway): (&State, &mut ShardsUnderway<'s>),
        (task, settings): (&'s Task, Digest),
        code: TaskCode<'_>,
        comparisons: &mut CodeComparisons,
    ) -> bool {
        // The shard's own snapshot comes last, so that it is listed under that key only if it runs.
        for roots in code.candidates(settings).into_iter().rev() {
            let key = result_key(settings, roots);
            let found = underway.find_twin_or_add(state, (code.run, code.stage, task), key);
            let Some(twin) = found.and_then(|key| state.tasks.get(&key)) else { continue };
            let run = twin.key.run().and_then(|run| state.run(&twin.key.project, run));
            let Some(run) = run else { continue };
            let twin: (&Run, &Task) = (&**run, &**twin);

            // A shard of this round is listed under each key for which it found no twin.
            let twin_code = TaskCode { run: twin.0, task: Some(twin.1), ..code };
            if twin_code.roots() == roots
                && (roots == code.roots() || self.may_serve(state, twin, roots, code, comparisons))
            {
                self.awaited.push(twin.1.key.clone());
                return true;
            }
        }
        false
    }

    /// Predicts whether the result of `twin`, which has the snapshots `roots`, is valid for `code`.
    fn may_serve(
        &mut self,
        state: &State,
        (run, twin): (&Run, &Task),
        roots: SnapshotRoots,
        code: TaskCode<'_>,
        comparisons: &mut CodeComparisons,
    ) -> bool {
        let Self { verdicts, tentative, .. } = self;
        *verdicts.entry(twin.key.parent.clone()).or_insert_with(|| {
            let Some(changes) = comparisons.since(roots, code) else { return false };
            let (trust, origin) = (RunTrust::of(state, run), ResultCode::of_task(run, twin));
            let is_same_code = changes.is_same_code();
            if cache_access(state, code.run, code.stage, trust, Some(&origin), is_same_code)
                == CacheAccess::Refused
            {
                return false;
            }
            if let Some(first) = sibling_in(state, &twin.key, TaskState::Succeeded) {
                return changes.keep_result(first.result.reads.as_deref());
            }

            let none = || Some(OpenedFiles(Default::default()));
            let no_reads =
                TaskReads { files: none(), server_files: none(), ..TaskReads::default() };
            // A twin that this round has resolved is about to be queued.
            let waits = changes.keep_result(Some(&no_reads))
                && (twin.state == TaskState::Waiting || keeps_tentative_wait(state, &twin.key));
            if waits {
                *tentative = Some(twin.key.clone());
            }
            waits
        })
    }
}

/// Returns whether the stage of `twin` has queued shards, and none that has succeeded.
pub(super) fn keeps_tentative_wait(state: &State, twin: &TaskKey) -> bool {
    sibling_in(state, twin, TaskState::Queued).is_some()
        && sibling_in(state, twin, TaskState::Succeeded).is_none()
}

/// Returns the first task of the stage of `key` that is in the state `wanted`.
fn sibling_in<'s>(state: &'s State, key: &TaskKey, wanted: TaskState) -> Option<&'s Task> {
    let Parent::Stage { run, stage } = &key.parent else { return None };
    state.stage_tasks(&key.project, run, stage).map(|task| &**task).find(|it| it.state == wanted)
}
