//! The content of removed model versions and erased dataset versions, which earlier runs and
//! revisions no longer keep in the store.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{PreparationStep, Source};
use runyard_types::{Digest, ProjectName, TimestampMs};

use crate::entity::{Ancestor, Run, Task};
use crate::state::State;

/// The released content of one project.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleasedContent {
    /// When a version with each tree was last removed or erased.
    released_at: BTreeMap<Digest, TimestampMs>,
    /// The tree of each erased dataset version.
    erased: BTreeMap<Ancestor, Digest>,
}

impl ReleasedContent {
    pub(crate) fn new(state: &State, project: &ProjectName) -> Self {
        let mut content = Self::default();
        let mut release = |root: Digest, at: TimestampMs| {
            let latest = content.released_at.entry(root).or_insert(at);
            *latest = at.max(*latest);
        };

        for model in state.models.values().filter(|model| model.project == *project) {
            for removed in model.removed.values() {
                removed.version.roots().for_each(|root| release(root, removed.removal.at));
            }
        }
        for dataset in state.datasets.values().filter(|dataset| dataset.project == *project) {
            for version in &dataset.versions {
                if let Some(removal) = version.removed.as_ref().filter(|removal| removal.erased) {
                    release(version.root, removal.at);
                    let (name, number) = (dataset.name.clone(), version.number);
                    let erased = Ancestor::Dataset { name, version: number };
                    content.erased.insert(erased, version.root);
                }
            }
        }
        content
    }

    /// Returns whether `root` was released after its reader was created. A later reader has the same
    /// files from another source.
    pub(crate) fn includes(&self, root: Digest, reader_created_at: TimestampMs) -> bool {
        self.released_at.get(&root).is_some_and(|at| reader_created_at <= *at)
    }

    /// Returns the filter for the references of `run` and of its `tasks`.
    pub(crate) fn for_run<'a>(&'a self, run: &Run, tasks: &[&Task]) -> RunRelease<'a> {
        let mut own_copies = BTreeSet::new();
        if !self.erased.is_empty() {
            let registered = run.registered.values().filter_map(|output| output.version());
            own_copies.extend(registered.filter_map(|version| self.erased.get(&version).copied()));
            let fetched = tasks.iter().flat_map(|task| run.fetched_copies(task));
            let erased = fetched.filter(|(version, _)| self.erased.contains_key(version));
            own_copies.extend(erased.map(|(_, root)| root));
        }
        RunRelease { content: self, created_at: run.created_at, own_copies }
    }
}

/// What one run no longer keeps.
#[derive(Debug)]
pub(crate) struct RunRelease<'a> {
    content: &'a ReleasedContent,
    created_at: TimestampMs,
    /// The run's outputs that became an erased version, or that it fetched from one.
    own_copies: BTreeSet<Digest>,
}

impl RunRelease<'_> {
    /// Returns whether the run has given up its input `root`. If the input has equal files from
    /// another source, that source's reference keeps them.
    pub(crate) fn includes_input(&self, root: Digest) -> bool {
        self.includes_output(root) || self.content.includes(root, self.created_at)
    }

    /// Returns whether the run has given up its output `root`.
    pub(crate) fn includes_output(&self, root: Digest) -> bool {
        self.own_copies.contains(&root)
    }
}

impl Run {
    /// Returns the trees that `task` has copied into the store, if it is the built-in stage that
    /// fetches an in-place dataset version, each with that version.
    pub fn fetched_copies(&self, task: &Task) -> Vec<(Ancestor, Digest)> {
        let stage = task.stage.as_ref().and_then(|stage| self.pipeline.stage(stage.as_str()));
        if let Some(preparation) = stage.and_then(|stage| stage.preparation.as_ref())
            && preparation.step == PreparationStep::Fetch
            && let Source::Dataset(dataset) = &preparation.input.source
            && let Some(pin) = self.pinned.get(&preparation.input.source.to_string())
        {
            let version = Ancestor::Dataset { name: dataset.name.clone(), version: pin.number };
            let outputs = task.result.outputs.values();
            return outputs.map(|output| (version.clone(), output.root)).collect();
        }
        Vec::new()
    }
}
