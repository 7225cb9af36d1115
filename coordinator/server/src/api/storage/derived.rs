//! Lists what was derived from removed data, and may therefore hold it in another form.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_controllers::storage_roots::{RootKeeper, StorageRoot};
use runyard_history::archive::scan::ArchivedWork;
use runyard_pipeline::PreparationStep;
use runyard_proto::v1::{DerivedItem, LineageNode};
use runyard_state::entity::{Ancestor, ResolvedSource, Run, Task};
use runyard_state::{BlobOwner, BlobPart, State};
use runyard_types::states::VersionStatus;
use runyard_types::{Digest, Parent, ProjectName, RunName, StageName, TaskKey};

use super::explain::ranked_keeper;
use crate::api::provenance::trace_dependants;

/// Maximum number of entries in each list of a report. All are counted.
pub(super) const LISTED_MAX: usize = 1_000;

/// What was derived from some versions, directly or through others.
#[derive(Debug, Default)]
pub(super) struct DerivedData {
    /// The trees and the ids of those versions, and of the versions that were made from them.
    roots: BTreeSet<Digest>,
    ids: BTreeSet<String>,
    /// The stages that read one of them, or used the results of such a stage.
    stages: BTreeSet<(RunName, StageName)>,
    /// The trees that runs have fetched from in-place versions, each with its version.
    pub(super) fetched_copies: BTreeSet<(Ancestor, Digest)>,
    items: Vec<DerivedItem>,
    names: BTreeSet<String>,
}

impl DerivedData {
    /// Finds the versions, revisions and stages that used `versions`, whose trees are `roots`. The stages
    /// of archived runs must follow through [`Self::add_archived`].
    pub(super) fn find(
        state: &State,
        project: &ProjectName,
        versions: &[Ancestor],
        roots: &BTreeSet<Digest>,
    ) -> Self {
        let ids = versions.iter().map(ToString::to_string).collect();
        let mut derived = Self { roots: roots.clone(), ids, ..Self::default() };

        let (made, judged) = trace_dependants(state, project, versions);
        for node in &made {
            derived.roots.extend(Digest::parse(&node.pin).ok());
            derived.ids.insert(node.id.clone());
            derived.add_node(&node.kind, node);
        }
        for node in &judged {
            derived.add_node("judged model", node);
        }

        for run in state.runs.values().filter(|run| run.project == *project) {
            derived.add_stages(run, &Vec::from_iter(state.tasks_of(run).cloned()));
        }
        derived
    }

    pub(super) fn add_archived(&mut self, work: &ArchivedWork) {
        if let ArchivedWork::Run(run, tasks) = work {
            self.add_stages(run, tasks);
        }
    }

    fn add_node(&mut self, kind: &str, node: &LineageNode) {
        if node.removal.is_none() {
            let aliases = node.aliases.iter().map(|alias| format!("@{alias}"));
            let state = (!node.state.is_empty() && node.state != VersionStatus::Registered)
                .then(|| node.state.clone());
            self.add(kind, node.id.clone(), Vec::from_iter(aliases.chain(state)).join(", "));
        }
    }

    fn add(&mut self, kind: &str, name: String, detail: String) {
        if self.names.insert(name.clone()) && self.items.len() < LISTED_MAX {
            self.items.push(DerivedItem { kind: kind.to_owned(), name, detail });
        }
    }

    fn add_stages(&mut self, run: &Run, tasks: &[Arc<Task>]) {
        let mut readers = BTreeSet::new();
        for stage in &run.pipeline.stages {
            let mut pins =
                stage.inputs.values().filter_map(|input| run.pin_for(&stage.name, &input.source));
            let reused = run.policy.reused_stage(&stage.name);
            let mut reused_data = reused.into_iter().flat_map(|reused| &reused.made_from);
            if pins.any(|pin| self.roots.contains(&pin.root))
                || reused_data.any(|data| self.ids.contains(&data.to_string()))
            {
                readers.insert(stage.name.clone());
            }
        }
        // The evaluation of a gate's baseline says nothing about its stage's other tasks.
        for task in tasks.iter().filter(|task| task.variant.is_none() && self.is_read_by(task)) {
            readers.extend(task.stage.clone());
        }
        self.add_check_results(run, &readers);
        if readers.is_empty() {
            return;
        }

        self.fetched_copies.extend(tasks.iter().flat_map(|task| run.fetched_copies(task)));
        for stage in &run.pipeline.stages {
            let used_stages = run.pipeline.lenders(&BTreeSet::from([stage.name.clone()]));
            if readers.contains(&stage.name) || !readers.is_disjoint(&used_stages) {
                self.stages.insert((run.name.clone(), stage.name.clone()));
            }
        }
    }

    /// Lists the checks that read the data or compared with it, because their results quote values.
    fn add_check_results(&mut self, run: &Run, readers: &BTreeSet<StageName>) {
        let is_reference =
            run.drift_reference_data().any(|data| self.ids.contains(&data.to_string()));
        for stage in &run.pipeline.stages {
            let Some(built_in) = &stage.preparation else { continue };
            let compares = is_reference && !built_in.input.drift_baselines().is_empty();
            let pin = run.pin_for(&stage.name, &built_in.input.source);
            let reads = readers.contains(&stage.name)
                || pin.is_some_and(|pin| self.roots.contains(&pin.root));

            if built_in.step == PreparationStep::Check && (reads || compares) {
                let detail = "may quote values, as may its cache entry".to_owned();
                self.add("check result", format!("{}/{}", run.name, stage.name), detail);
            }
        }
    }

    fn is_read_by(&self, task: &Task) -> bool {
        let mut sources = task.inputs.iter().map(|input| &input.source);
        sources
            .any(|source| matches!(source, ResolvedSource::Tree(root) if self.roots.contains(root)))
            || task.versions_read().any(|version| self.ids.contains(&version.to_string()))
    }

    /// Lists `root` if it is a stored result of a stage that used the data.
    pub(super) fn add_if_derived(&mut self, project: &ProjectName, root: &StorageRoot<'_>) {
        let (kind, task) = match root.keeper {
            RootKeeper::Reference(reference) => match (reference.owner, reference.part) {
                (
                    BlobOwner::Task(task),
                    BlobPart::Output(_)
                    | BlobPart::LoggedModel(_)
                    | BlobPart::Checkpoint(_)
                    | BlobPart::Kept { .. },
                ) => ("output", Some(task.clone())),
                _ => return,
            },
            RootKeeper::CacheEntry { attempt, .. } => {
                let task = attempt.rsplit_once('.').map_or(attempt, |(task, _number)| task);
                ("cache entry", TaskKey::parse(project, task).ok())
            }
            RootKeeper::AgentUpgrade(_) | RootKeeper::Backup(_) => return,
        };

        if let Some(TaskKey { parent: Parent::Stage { run, stage }, .. }) = task
            && self.stages.contains(&(run, stage))
        {
            let (_, keeper) = ranked_keeper(root);
            self.add(kind, keeper.name, keeper.until);
        }
    }

    /// Lists `root`, which shares bytes with the `removed` versions, if it is a later version of their
    /// dataset. The lineage does not record that `--append` and `--remove` carry files over.
    pub(super) fn add_if_later_version(&mut self, removed: &[Ancestor], root: &StorageRoot<'_>) {
        let RootKeeper::Reference(reference) = root.keeper else { return };
        let BlobOwner::Dataset(dataset, number) = reference.owner else { return };
        let is_earlier = |removed: &Ancestor| matches!(removed, Ancestor::Dataset { name, version } if name == dataset && *version < number);

        if removed.iter().any(is_earlier) {
            let later = Ancestor::Dataset { name: dataset.clone(), version: number };
            self.add("dataset", later.to_string(), "has some of its content".to_owned());
        }
    }

    /// Returns the listed items, and the number of the others.
    pub(super) fn into_list(self) -> (Vec<DerivedItem>, u64) {
        let omitted = self.names.len() - self.items.len();
        (self.items, omitted as u64)
    }
}
