//! Puts a model's files among the code of an evaluation or a server.
//! [`runyard_pipeline::model_places`] has the rule.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::{FileEntry, RelPath, TreeListing};
use runyard_pipeline::model_places::Placement;
use runyard_proto::agent::{ModelPlace, WorkerSpec};

use super::input_plan::PlannedInput;
use super::snapshot::{self, list_files};
use super::{WorkerContext, WorkerHandle};
use crate::fault::WorkerFailure;
use crate::worker_blobs::{fetch_failure, parse_root_digest};

pub(super) const LABEL: &str = "the model";

/// The files of a worker's models that go among its code.
#[derive(Debug, Default)]
pub(super) struct PlannedModels {
    /// The files of each place, by their paths in the working directory.
    pub(super) trees: Vec<TreeListing>,
    /// Lines for the worker's log.
    pub(super) notices: Vec<String>,
    /// Names the committed files that stay under a model's path.
    warning: Option<String>,
}

/// Fetches the listings of the worker's models, and removes the files that they replace from `code`.
pub(super) async fn plan(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    code: &mut TreeListing,
    inputs: &[PlannedInput],
) -> Result<PlannedModels, WorkerFailure> {
    let spec = job.spec();
    let mut planned = PlannedModels::default();
    for place in &spec.model_places {
        let root = parse_root_digest(LABEL, &place.root)?;
        let listed = ctx.blobs(job).downloader(LABEL).listing(root).await;
        let model = listed.map_err(|error| fetch_failure(LABEL, &error))?;
        planned.add(code, &model, place, &spec, inputs)?;
    }
    job.fetch_counter.announce(planned.trees.iter().map(TreeListing::bytes).sum());

    // The leader warns for an evaluation, which may be cached. Its server has no revision.
    let is_replica = spec.serve.as_ref().is_some_and(|serve| serve.revision > 0);
    if is_replica && let Some(warning) = planned.warning.take() {
        ctx.outbox.update_now(&job.key, |report| report.warning = warning);
    }
    Ok(planned)
}

impl PlannedModels {
    fn add(
        &mut self,
        code: &mut TreeListing,
        model: &TreeListing,
        place: &ModelPlace,
        spec: &WorkerSpec,
        inputs: &[PlannedInput],
    ) -> Result<(), WorkerFailure> {
        let ModelPlace { path, is_declared, kept_patterns, kept_paths, .. } = place.clone();
        let placement = Placement { path, is_declared, kept_patterns, kept_paths };
        let files = files_through_links(model);
        let committed = BTreeSet::from_iter(code.files.iter().map(|file| file.path.as_str()));
        let placed = placement.place(&committed, &Vec::from_iter(files.keys().map(String::as_str)));
        let placed = placed.map_err(WorkerFailure::user_failure)?;
        self.warning = self.warning.take().or(placement.left_files_warning(&placed.left));

        let mut moved = Vec::new();
        for (source, destination) in &placed.files {
            let path = RelPath::parse(destination)
                .map_err(|error| WorkerFailure::user_failure(format!("`model-dir`: {error}")))?;
            moved.extend(files.get(source).map(|file| FileEntry { path, ..(*file).clone() }));
        }
        let mut tree = with_files(model, moved);
        // Like the code, the model gives way to the stage's inputs and results.
        snapshot::select(&mut tree, spec, inputs);

        let replaced = code.files.extract_if(.., |file| tree.file(&file.path).is_some());
        let replaced = Vec::from_iter(replaced.map(|file| file.path));
        code.links.retain(|link| tree.file(&link.path).is_none());
        if !replaced.is_empty() {
            self.notices
                .push(format!("the model replaces the snapshot's {}", list_files(&replaced)));
        }
        if !tree.files.is_empty() {
            self.trees.push(tree);
        }
        Ok(())
    }
}

/// Returns a model's files by every path that leads to them, through at most one link.
fn files_through_links(model: &TreeListing) -> BTreeMap<String, &FileEntry> {
    let mut files = BTreeMap::from_iter(model.files.iter().map(|it| (it.path.to_string(), it)));
    for link in model.links.iter().filter(|link| !link.target.is_empty()) {
        for file in model.files_below(&link.target) {
            let rest = file.path.as_str().strip_prefix(link.target.as_str()).unwrap_or_default();
            files.insert(format!("{}{rest}", link.path), file);
        }
    }
    files
}

/// Returns a listing of `files`, whose content is in `model`.
fn with_files(model: &TreeListing, mut files: Vec<FileEntry>) -> TreeListing {
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let parent = |path: &RelPath| Some(path.parent_and_name()?.0).filter(|it| !it.is_empty());
    let dirs = files.iter().flat_map(|file| std::iter::successors(parent(&file.path), parent));
    let dirs = Vec::from_iter(BTreeSet::from_iter(dirs));
    TreeListing { root: model.root, dirs, files, links: Vec::new(), nodes: model.nodes.clone() }
}
