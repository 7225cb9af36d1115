//! Finds a task's result in the stage cache, or names what has changed since it last ran.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use runyard_leader::cache_trust::{CacheAccess, cache_access, old_key_proves_same_code};
use runyard_leader::cache_use::reason_to_rerun;
use runyard_leader::content_key::{CacheKeyInputs, StageCode};
use runyard_leader::model_places::CommittedModels;
use runyard_leader::release::{mentions_datasets_library, mentions_registry};
use runyard_pipeline::FanOut;
use runyard_stage_cache::{self as cache, RegistryCheck, RegistryVerdict, StageCacheEntry};
use runyard_state::entity::ResolvedInput;
use runyard_types::Digest;

use super::mounts::{FingerprintStatus, MountPolicy};
use super::{WaitingTask, host_data};
use crate::context::ControllerContext;
use crate::task_code::{CodeComparisons, TaskCode};

/// Marks the recorded components that lack most files. Those from before 0.7.0 have them.
pub(super) const WITHOUT_FILES: &str = "the rule for files";

/// What the lookups of one stage's tasks share, as long as they have the same snapshots.
#[derive(Debug, Default)]
pub(super) struct StageMemo {
    pub(super) roots: cache::SnapshotRoots,
    pub(super) fixed_files: StageCode,
    pub(super) old_key_files: StageCode,
    pub(super) comparisons: CodeComparisons,
    pub(super) mentions: Mentions,
    /// The last task's inputs, and what their models replace.
    pub(super) committed: Option<(Vec<ResolvedInput>, CommittedModels)>,
}

/// Whether a stage's text mentions the model registry and Hugging Face's `datasets` library, once a
/// task has searched it.
#[derive(Debug, Default)]
pub(super) struct Mentions {
    registry: OnceCell<bool>,
    datasets: OnceCell<bool>,
}

/// A result that a task restores, unless its `status` is still open.
pub(super) struct CacheHit {
    pub(super) key: Digest,
    pub(super) entry: StageCacheEntry,
    /// Never `Unknown`.
    pub(super) status: FingerprintStatus,
}

/// Returns a task's key, and the stored form of its components, as releases before 0.7.0 computed them.
pub(super) type OldComponents<'a> = &'a mut dyn FnMut() -> Option<(Digest, CacheKeyInputs)>;

/// The lookup of one task.
pub(super) struct CacheLookup<'a> {
    pub(super) ctx: &'a ControllerContext,
    pub(super) waiting: WaitingTask<'a>,
    pub(super) code: TaskCode<'a>,
    pub(super) mounts: MountPolicy,
    pub(super) mentions: &'a Mentions,
}

impl CacheLookup<'_> {
    /// Returns a result for `settings` that is valid for the task's code.
    ///
    /// # Errors
    /// If there is such a result that the task must not restore, says why.
    pub(super) fn find(
        &self,
        settings: Digest,
        comparisons: &mut CodeComparisons,
        old_components: OldComponents<'_>,
    ) -> Result<CacheHit, Option<String>> {
        let TaskCode { store, run, stage, .. } = self.code;
        let mut refusal = None;
        // A result without reads knows less than a newer one with the same key of 0.6.0.
        let mut is_superseded = false;

        for roots in self.code.candidates(settings) {
            let key = cache::result_key(settings, roots);
            let Some(entry) = cache::peek(store, &run.project, &key) else { continue };
            let Some(changes) = comparisons.since(roots, self.code) else { continue };
            let reads = entry.result.reads.as_deref();
            is_superseded |= reads.is_some() && changes.keep_result(None);
            if reads.is_none() && is_superseded || !changes.keep_result(reads) {
                continue;
            }
            match self.take(key, |_| changes.is_same_code()) {
                Ok(hit) => {
                    self.code.record(settings, roots);
                    return Ok(hit);
                }
                Err(reason) => refusal = refusal.or(reason),
            }
        }

        if !is_superseded && let Some((key, _)) = old_components() {
            let is_same_code =
                |entry: &StageCacheEntry| old_key_proves_same_code(run, stage, entry.code.as_ref());
            return self.take(key, is_same_code).map_err(|reason| refusal.or(reason));
        }
        Err(refusal)
    }

    /// Returns the result under `key`, if the run trusts it and it is [current](Self::check).
    fn take(
        &self,
        key: Digest,
        is_same_code: impl FnOnce(&StageCacheEntry) -> bool,
    ) -> Result<CacheHit, Option<String>> {
        let (state, run, stage, _) = self.waiting;
        let Some(entry) = cache::find(&self.ctx.store, &run.project, &key) else {
            return Err(None);
        };
        let access =
            cache_access(state, run, stage, entry.trust, entry.code.as_ref(), is_same_code(&entry));
        let hit = self.check(key, entry).map_err(Some)?;

        match access {
            CacheAccess::Refused => Err(Some(format!(
                "its cached result is from {}, whose run had unmerged code or fewer rights, and a version is made from it",
                hit.entry.attempt
            ))),
            // An adopted result counts as this run's, which has the same code. A plan must not record that.
            CacheAccess::Adopted if self.mounts == MountPolicy::AskAgent => {
                cache::adopt_for_run(&self.ctx.store, (state, run), &key, &hit.entry);
                Ok(hit)
            }
            CacheAccess::Adopted | CacheAccess::Allowed => Ok(hit),
        }
    }

    /// Checks what a result has read outside its code and inputs: the registry, and data on its host.
    ///
    /// # Errors
    /// Says why the task runs in spite of `entry`.
    pub(super) fn check(&self, key: Digest, entry: StageCacheEntry) -> Result<CacheHit, String> {
        let Self { ctx, waiting: (state, run, stage, _), mounts, mentions, .. } = *self;
        let is_mentioned =
            || *mentions.registry.get_or_init(|| mentions_registry(&*ctx.store, run, stage));
        let uses_datasets = || {
            *mentions.datasets.get_or_init(|| mentions_datasets_library(&*ctx.store, run, stage))
        };
        if let Some(reason) = reason_to_rerun(run, stage, &entry.result)
            .or_else(|| cache::reason_to_distrust_data(stage, &entry, &uses_datasets))
        {
            return Err(reason);
        }

        let registry = RegistryCheck {
            tracking: &ctx.tracking,
            soft_state: &ctx.soft_state,
            is_plan: mounts == MountPolicy::AssumeUnchanged,
        };
        let sibling_seed = stage.sibling.as_ref().map(|sibling| sibling.seed);
        let verdict = registry.verdict(state, run, sibling_seed, &entry, &is_mentioned);
        let status = match (verdict, entry.result.reads.as_deref()) {
            (RegistryVerdict::Run(reason), _) => return Err(reason),
            (RegistryVerdict::Later, _) => FingerprintStatus::InProgress,
            (RegistryVerdict::Restore, None) => FingerprintStatus::Known,
            (RegistryVerdict::Restore, Some(reads)) => {
                host_data::check_unchanged(ctx, mounts, self.waiting, &reads.host)
            }
        };
        match status {
            FingerprintStatus::Unknown(reason) => Err(reason),
            status => Ok(CacheHit { key, entry, status }),
        }
    }

    /// Names the components that differ from the `previous` ones, and the changed files that count for
    /// the last result. The text is empty if there are none.
    pub(super) fn changes_since(
        &self,
        mut previous: CacheKeyInputs,
        (settings, current): (Digest, &CacheKeyInputs),
        comparisons: &mut CodeComparisons,
        old_components: OldComponents<'_>,
    ) -> String {
        let TaskCode { store, run, stage, .. } = self.code;
        let has_files = previous.0.remove(WITHOUT_FILES).is_none();
        let files = [previous.key(), settings].into_iter().find_map(|settings| {
            cache::recent_snapshots(store, &run.project, settings).into_iter().find_map(|roots| {
                let entry = cache::peek(store, &run.project, &cache::result_key(settings, roots))?;
                Some(comparisons.since(roots, self.code)?.counting(entry.result.reads.as_deref()))
            })
        });

        let old_form = if has_files { old_components() } else { None };
        let mut current = old_form.map_or_else(|| current.clone(), |(_, components)| components);
        // The task with this index may have had another shard.
        if let FanOut::Shards(input) = stage.fan_out() {
            (current, previous) = (current.without_shard(input), previous.without_shard(input));
        }
        let components: BTreeSet<String> =
            current.describe_changes_since(&previous).into_iter().collect();
        let files = files.unwrap_or_default();
        list_changes(files.union(&components), files.len() + components.difference(&files).count())
    }
}

/// Names the first few of `count` changes.
pub(super) fn list_changes<'a>(changes: impl Iterator<Item = &'a String>, count: usize) -> String {
    let first: Vec<&str> = changes.take(3).map(String::as_str).collect();
    match count - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use runyard_leader::content_key::{components, stage_code_files};
    use runyard_state::Resolution;
    use runyard_state::entity::TaskResult;
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{OpenedFiles, ProjectName, TaskReads, encode};

    use super::*;
    use crate::resolve::resolve_all;
    use crate::testing::{TestPeer, put_files};

    /// Submits a stage with `keys`, in a snapshot with these texts of `lib.py` and `serve.py`.
    fn submitted(ctx: &ControllerContext, keys: &str, [lib, serve]: [&str; 2]) -> StateFixture {
        let root = put_files(&ctx.store, &[("a.py", "a"), ("lib.py", lib), ("serve.py", serve)]);
        let file =
            format!("version: 3\nname: p\nstages:\n  a: {{ run: x, cache: true, {keys} }}\n");
        let mut env = StateFixture::new();
        env.submit_with(&file, |run| run.code_root = Some(root));
        env
    }

    fn put_result(ctx: &ControllerContext, key: Digest, attempt: &str, reads: Option<TaskReads>) {
        let entry = StageCacheEntry {
            version: 2,
            attempt: attempt.to_owned(),
            at_ms: 0,
            result: TaskResult { reads: reads.map(Box::new), ..TaskResult::default() },
            used_ms: None,
            trust: Default::default(),
            code: None,
            had_private_caches: true,
        };
        let project = ProjectName::default_project();
        ctx.store.put_stage_cache_entry(&project, &key, &encode(&entry)).expect("written");
    }

    /// Returns the task's reason. If it runs, it opens `a.py` and `lib.py`, and is named after the latter.
    fn run(ctx: &ControllerContext, keys: &str, texts: [&str; 2]) -> String {
        match resolve_all(ctx, &submitted(ctx, keys, texts).state).0.remove(0).1 {
            Resolution::Restore { reason, .. } => reason.replace("no dependency has changed ", ""),
            Resolution::Queue { content_key: Some(key), reason, .. } => {
                let files = Some(OpenedFiles(["a.py", "lib.py"].map(String::from).into()));
                put_result(ctx, key, texts[0], Some(TaskReads { files, ..TaskReads::default() }));
                reason
            }
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn alternating_branches_keep_their_results_while_unopened_files_change() {
        let peer = TestPeer::new().await;
        for (keys, texts, reason) in [
            ("", ["main", "1"], "it has not run before"),
            ("", ["try", "2"], "changed: file lib.py"),
            ("", ["main", "3"], "since main"),
            ("", ["try", "4"], "since try"),
            ("code-exclude: [lib.py]", ["new", "5"], "since try"),
            ("code: [serve.py]", ["try", "6"], "changed: file serve.py"),
        ] {
            assert_eq!(run(&peer.ctx, keys, texts), reason, "{keys} {texts:?}");
        }
    }

    #[tokio::test]
    async fn excluded_host_path_does_not_count_for_an_earlier_result() {
        let (peer, texts) = (TestPeer::new().await, ["main", "1"]);
        let first = resolve_all(&peer.ctx, &submitted(&peer.ctx, "", texts).state).0.remove(0).1;
        let Resolution::Queue { content_key: Some(key), .. } = first else { panic!("{first:?}") };
        let host = [("/scratch/runs/log".to_owned(), None)].into();
        put_result(&peer.ctx, key, "main", Some(TaskReads { host, ..TaskReads::default() }));

        assert_eq!(run(&peer.ctx, "code-exclude: ['mount:/scratch/runs/']", texts), "since main");
        let reason = run(&peer.ctx, "code-exclude: ['mount:/scratch/run']", texts);
        assert!(reason.ends_with("add `mount:/scratch/runs/log` to `code-exclude:`"), "{reason}");
    }

    #[tokio::test]
    async fn entry_of_an_earlier_release_is_used_while_its_key_matches() {
        let peer = TestPeer::new().await;
        let env = submitted(&peer.ctx, "", ["main", "1"]);
        let old = env.state.runs.values().next().expect("a run");
        let (stage, task) = (&old.pipeline.stages[0], &env.state.tasks[&task("p-1/a")]);
        let files = stage_code_files(&peer.ctx.store, old, stage, None, &[]).expect("read");
        let key = components(old, stage, task, &[], &Default::default(), &files).key();
        put_result(&peer.ctx, key, "0.6.0", None);

        assert_eq!(run(&peer.ctx, "", ["try", "1"]), "it has not run before");
        assert_eq!(run(&peer.ctx, "", ["main", "1"]), "since 0.6.0");
    }
}
