//! Reads a task's code for cache lookups, and compares it with the code of earlier results.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_leader::changed_files::ChangedFiles;
use runyard_leader::content_key::{self, CacheKeyInputs};
use runyard_pipeline::Stage;
use runyard_proto::v1::CodeFile;
use runyard_stage_cache::{SnapshotRoots, recent_snapshots, record_snapshot};
use runyard_state::entity::{Run, Task};
use runyard_types::{Digest, OpenedFiles, TaskReads};

/// The code of a task and of its server.
#[derive(Clone, Copy)]
pub(crate) struct TaskCode<'a> {
    pub(crate) store: &'a BlobStore,
    pub(crate) run: &'a Run,
    pub(crate) stage: &'a Stage,
    /// Without a task, the stage has the run's own code.
    pub(crate) task: Option<&'a Task>,
    /// The files of a plan's snapshot, which is not uploaded.
    pub(crate) planned: Option<&'a [CodeFile]>,
}

impl TaskCode<'_> {
    pub(crate) fn roots(&self) -> SnapshotRoots {
        let Self { run, stage, task, .. } = *self;
        let [root, server_root] = task.map_or([run.code_root; 2], |task| {
            [run.code_root_of(task), run.server_code_root_of(task)]
        });
        [root, stage.server.as_ref().and(server_root)]
    }

    /// Returns the digests of the files that count whatever the task opens. Only a plan needs the
    /// `previous` key.
    pub(crate) fn fixed_files(
        &self,
        server_values: &[String],
        previous: impl FnOnce() -> CacheKeyInputs,
    ) -> Result<BTreeMap<String, String>, String> {
        self.digests(&content_key::fixed_files_only(self.stage), server_values, previous)
    }

    /// Returns the digests of the files in a cache key from before 0.7.0.
    pub(crate) fn old_key_files(
        &self,
        server_values: &[String],
    ) -> Result<BTreeMap<String, String>, String> {
        self.digests(self.stage, server_values, CacheKeyInputs::default)
    }

    fn digests(
        &self,
        stage: &Stage,
        values: &[String],
        previous: impl FnOnce() -> CacheKeyInputs,
    ) -> Result<BTreeMap<String, String>, String> {
        let Self { store, run, task, planned, .. } = *self;
        match planned {
            Some(files) => {
                Ok(content_key::planned_code_files(store, run, files, stage, &previous(), values))
            }
            None => content_key::stage_code_files(store, run, stage, task, values),
        }
    }

    /// Returns the snapshots that may have a result for `settings`, starting with the task's own.
    pub(crate) fn candidates(&self, settings: Digest) -> Vec<SnapshotRoots> {
        let mut candidates = recent_snapshots(self.store, &self.run.project, settings);
        candidates.retain(|roots| *roots != self.roots());
        candidates.insert(0, self.roots());
        candidates
    }

    /// Makes `roots` the first of the other candidates of later lookups.
    pub(crate) fn record(&self, settings: Digest, roots: SnapshotRoots) {
        let Self { store, run, planned, .. } = *self;
        // None of these writes to the cache.
        if planned.is_none() && !run.policy.is_fork() && run.policy.reproduces.is_none() {
            let is_release = run.policy.release_trigger().is_some();
            record_snapshot(store, &run.project, settings, roots, is_release);
        }
    }

    fn compare(&self, earlier: SnapshotRoots) -> Option<CodeChanges> {
        let Self { store, run, stage, planned, .. } = *self;
        let list = |root: Option<Digest>| match root {
            Some(root) => content_key::list_snapshot_files(store, &run.project, root).ok(),
            None => Some(Vec::new()),
        };
        let listings = |before: Option<Digest>, now: Option<Digest>| match planned {
            Some(files) => Some([list(before)?, files.to_vec()]),
            None if before == now => Some([Vec::new(), Vec::new()]),
            None => Some([list(before)?, list(now)?]),
        };

        let roots = self.roots();
        let [before, now] = listings(earlier[0], roots[0])?;
        let mut changes =
            vec![ChangedFiles::of_command(&run.pipeline, stage, [&before[..], &now[..]])];
        if let Some(server) = &stage.server {
            let [before, now] = listings(earlier[1], roots[1])?;
            let snapshots = [&before[..], &now[..]];
            changes.push(ChangedFiles::of_server(&run.pipeline, &server.stage, snapshots));
        }
        Some(CodeChanges { files: changes, last_counted: Default::default() })
    }
}

/// The changes to the code of a task and of its server since an earlier result.
#[derive(Debug)]
pub(crate) struct CodeChanges {
    files: Vec<ChangedFiles>,
    /// The last result of `counting` without reads, and with them. Shards mostly open the same files.
    last_counted: [RefCell<Option<CountedChanges>>; 2],
}

/// The files that a command and its server opened, and the changes that count for those.
type CountedChanges = (Option<[Option<OpenedFiles>; 2]>, Arc<BTreeSet<String>>);

impl CodeChanges {
    /// Describes each change that counts for a result with these `reads`.
    pub(crate) fn counting(&self, reads: Option<&TaskReads>) -> Arc<BTreeSet<String>> {
        let opened = reads.map(|it| [it.files.clone(), it.server_files.clone()]);
        let mut last = self.last_counted[usize::from(reads.is_some())].borrow_mut();
        last.take_if(|(last_opened, _)| *last_opened != opened);
        let count = || {
            Arc::new(self.files.iter().flat_map(|it| it.counting(reads)).collect::<BTreeSet<_>>())
        };
        Arc::clone(&last.get_or_insert_with(|| (opened, count())).1)
    }

    pub(crate) fn keep_result(&self, reads: Option<&TaskReads>) -> bool {
        self.counting(reads).is_empty()
    }

    pub(crate) fn is_same_code(&self) -> bool {
        self.files.iter().all(|files| !files.has_differences)
    }
}

/// Keeps the comparisons with one task's code, for the next task that has the same.
#[derive(Debug, Default)]
pub(crate) struct CodeComparisons(BTreeMap<SnapshotRoots, Option<CodeChanges>>);

impl CodeComparisons {
    /// Compares `code` with the `earlier` snapshots. Returns `None` if one is no longer stored.
    pub(crate) fn since(
        &mut self,
        earlier: SnapshotRoots,
        code: TaskCode<'_>,
    ) -> Option<&CodeChanges> {
        self.0.entry(earlier).or_insert_with(|| code.compare(earlier)).as_ref()
    }
}
