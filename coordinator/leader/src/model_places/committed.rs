//! Finds the committed files that a model replaces, for cache keys, warnings and revisions.

use std::collections::BTreeSet;

use runyard_pipeline::model_places::{PlacedFiles, Placement};
use runyard_pipeline::{Code, Stage};
use runyard_proto::agent as wire;
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{ResolvedInput, RevisionSpec, Run, Task};
use runyard_types::{Digest, ProjectName};

use super::{of_evaluation, of_revision, of_server, paths_of};
use crate::content_key::CacheKeyInputs;
use crate::release::CodeSnapshots;

/// What a stage's models do to the committed files at their paths.
#[derive(Debug, Default)]
pub struct CommittedModels {
    is_replaced: bool,
    /// Names the files that stay.
    warning: Option<String>,
}

impl CommittedModels {
    /// Looks at an evaluation's task with these `inputs`. A plan gives the `planned` files of its snapshot,
    /// which is not uploaded.
    ///
    /// # Errors
    /// Fails if the code or a model cannot be read.
    pub fn of_task(
        snapshots: &dyn CodeSnapshots,
        (run, stage, task): (&Run, &Stage, &Task),
        inputs: &[ResolvedInput],
        planned: Option<&[CodeFile]>,
    ) -> Result<Self, String> {
        let (places, root) = match stage.deployed_server() {
            Some(_) => (of_server(stage, inputs), run.server_code_root_of(task)),
            None => (of_evaluation(stage, inputs), run.code_root_of(task)),
        };
        let listing = || match planned {
            Some(files) => Some(files.to_vec()),
            None => snapshots.listing(&run.project, root?),
        };
        let mut found = Self::find(snapshots, &run.project, places, listing)
            .ok_or("failed to compare the model's files with the code snapshot; retry the run")?;
        if run.pipeline.ignored_warnings.contains(Code::OldModelFiles.as_str()) {
            found.warning = None;
        }
        Ok(found)
    }

    fn find(
        snapshots: &dyn CodeSnapshots,
        project: &ProjectName,
        mut places: Vec<wire::ModelPlace>,
        listing: impl FnOnce() -> Option<Vec<CodeFile>>,
    ) -> Option<Self> {
        let mut found = Self::default();
        places.retain(|place| !place.is_declared);
        if places.is_empty() {
            return Some(found);
        }

        let code = listing()?;
        let code = BTreeSet::from_iter(paths_of(&code));
        for wire::ModelPlace { root, path, is_declared, kept_patterns, kept_paths } in places {
            let model = snapshots.listing(project, Digest::parse(&root).ok()?)?;
            let placement = Placement { path, is_declared, kept_patterns, kept_paths };
            let PlacedFiles { files, left } = placement.place(&code, &paths_of(&model)).ok()?;
            found.is_replaced |= !files.is_empty();
            found.warning = found.warning.or(placement.left_files_warning(&left));
        }
        Some(found)
    }

    /// Keeps a result that was made with the committed files from being restored. Other keys stay.
    pub fn add_to_key(&self, key: &mut CacheKeyInputs) {
        if self.is_replaced {
            Self::mark_replaced(key);
        }
    }

    /// Notes in `key` that models replace committed files.
    pub fn mark_replaced(key: &mut CacheKeyInputs) {
        key.0.insert("the committed files at the model's path".to_owned(), "replaced".to_owned());
    }

    /// Adds the warning about the files that stay to the first of a task's `inputs`.
    pub fn warn(&self, inputs: &mut [ResolvedInput]) {
        if let Some((warning, input)) = self.warning.as_ref().zip(inputs.first_mut()) {
            let warning = format!("{warning} ({})", Code::OldModelFiles);
            input.warning = Some(match &input.warning {
                Some(other) => format!("{other}; {warning}"),
                None => warning,
            });
        }
    }
}

/// Removes places that replace nothing, where they alone would make a new revision of the `live` one.
pub(crate) fn without_idle_places(
    snapshots: &dyn CodeSnapshots,
    project: &ProjectName,
    mut spec: RevisionSpec,
    live: Option<&RevisionSpec>,
) -> RevisionSpec {
    if live.is_some_and(|live| live.model_places.is_empty() && live.model_root == spec.model_root) {
        let listing = || snapshots.listing(project, spec.code_root?);
        let found = CommittedModels::find(snapshots, project, of_revision(&spec), listing);
        if found.is_some_and(|found| !found.is_replaced) {
            spec.model_places.retain(|place| place.is_declared);
        }
    }
    spec
}
