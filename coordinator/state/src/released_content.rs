//! The content of removed model versions, erased dataset versions and captured datasets, which earlier
//! runs and revisions do not keep in the store.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::{PreparationStep, Source};
use runyard_types::{DatasetName, Digest, ProjectName, TimestampMs};

use crate::captured_rows::{RowExpiry, dataset_named_by};
use crate::entity::{Ancestor, ResolvedSource, Run, Selection, Task};
use crate::state::State;

/// The released content of one project.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleasedContent {
    /// When a version with each tree was last removed or erased.
    released_at: BTreeMap<Digest, TimestampMs>,
    /// The tree of each erased dataset version.
    erased: BTreeMap<Ancestor, Digest>,
    captured: BTreeMap<DatasetName, RowExpiry>,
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
            if let Some(expiry) = state.row_expiry(project, &dataset.name) {
                content.captured.insert(dataset.name.clone(), expiry);
            }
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

    /// Returns whether an input's declared source is a captured dataset.
    pub(crate) fn is_captured(&self, source: &str) -> bool {
        !self.captured.is_empty()
            && dataset_named_by(source).is_some_and(|name| self.captured.contains_key(&name))
    }

    /// Returns the inputs of a run that are captured rows. Their version keeps them, or the stage that
    /// selected them.
    fn captured_inputs(&self, run: &Run, tasks: &[&Task]) -> BTreeSet<Digest> {
        let pins = run.pinned.iter().map(|(source, pin)| (source, pin.root));
        let inputs = tasks.iter().flat_map(|task| &task.inputs).filter_map(|input| {
            let ResolvedSource::Tree(root) = input.source else { return None };
            Some((&input.declared_source, root))
        });
        let captured = pins.chain(inputs).filter(|(source, _)| self.is_captured(source));
        captured.map(|(_, root)| root).collect()
    }

    /// Returns whether the rows of `selection` have expired or been erased.
    pub(crate) fn has_lost(&self, selection: &Selection) -> bool {
        let expiry = self.captured.get(&selection.dataset);
        expiry.and_then(|it| it.describe_loss(selection.version, Some(selection.rows))).is_some()
    }

    /// Returns whether `task` has selected captured rows that have since expired or been erased.
    fn is_lost_selection(&self, run: &Run, task: &Task) -> bool {
        run.version_selected_by(task).is_some_and(|(name, number)| {
            let expiry = self.captured.get(name);
            expiry.and_then(|it| it.describe_loss(number, task.result.selected_rows())).is_some()
        })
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

        let mut captured_inputs = BTreeSet::new();
        if !self.captured.is_empty() {
            captured_inputs = self.captured_inputs(run, tasks);
            let lost =
                tasks.iter().filter(|it| run.state.is_final() && self.is_lost_selection(run, it));
            own_copies.extend(lost.flat_map(|task| task.result.outputs.values()).map(|it| it.root));
        }
        RunRelease { content: self, created_at: run.created_at, own_copies, captured_inputs }
    }
}

/// What one run no longer keeps.
#[derive(Debug)]
pub(crate) struct RunRelease<'a> {
    content: &'a ReleasedContent,
    created_at: TimestampMs,
    /// The run's outputs that became an erased version, that it fetched from one, or that are
    /// selections of rows that are gone.
    own_copies: BTreeSet<Digest>,
    captured_inputs: BTreeSet<Digest>,
}

impl RunRelease<'_> {
    /// Returns whether the run has given up its input `root`. If the input has equal files from
    /// another source, that source's reference keeps them.
    pub(crate) fn includes_input(&self, root: Digest) -> bool {
        self.includes_output(root)
            || self.captured_inputs.contains(&root)
            || self.content.includes(root, self.created_at)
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
