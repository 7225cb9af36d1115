//! Tells workers where their models go among their code, and finds the committed files that those replace.
//! [`runyard_pipeline::model_places`] has the rule.

use std::collections::BTreeSet;

use runyard_pipeline::model_places::{PlacedFiles, Placement};
use runyard_pipeline::{ModelPlace, Pipeline, Stage, fresh_paths};
use runyard_proto::agent as wire;
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{
    PythonEnvironment, ReleasedStage, ResolvedInput, ResolvedSource, RevisionSpec, Run, Task,
};
use runyard_types::{Digest, ProjectName};

use crate::content_key::CacheKeyInputs;
use crate::evaluation_server::server_inputs;
use crate::release::CodeSnapshots;
use crate::stage_spec::python_environment;

/// Gives the stages of `pipeline` the places at which `files` could hide their models. `full` has all
/// stages of the file.
pub fn add_to_pipeline(pipeline: &mut Pipeline, full: &Pipeline, files: &[CodeFile]) {
    let paths = paths_of(files);
    for stage in &mut pipeline.stages {
        full.add_model_places(code_owner(stage), &paths);
    }
}

/// Like [`add_to_pipeline`], for the evaluation of a baseline that `released` made before it had places.
pub fn add_to_released(snapshots: &dyn CodeSnapshots, released: &Run, stage: &mut ReleasedStage) {
    let Some(files) =
        released.code_root.and_then(|root| snapshots.listing(&released.project, root))
    else {
        return;
    };
    released.pipeline.add_model_places(code_owner(&mut stage.definition), &paths_of(&files));
}

/// Returns the stage whose code loads the model: the server, if there is one.
fn code_owner(stage: &mut Stage) -> &mut Stage {
    match stage {
        Stage { server: Some(server), .. } => &mut server.stage,
        stage => stage,
    }
}

pub(crate) fn of_evaluation(stage: &Stage, inputs: &[ResolvedInput]) -> Vec<wire::ModelPlace> {
    let deployed_model = None;
    let mut places =
        describe(&stage.model_places, deployed_model, inputs, python_environment(stage));
    for place in &mut places {
        place.kept_patterns.extend(stage.test.iter().flat_map(|test| &test.files).cloned());
        place.kept_paths.extend(fresh_paths(stage));
    }
    places
}

pub(crate) fn of_server(evaluation: &Stage, inputs: &[ResolvedInput]) -> Vec<wire::ModelPlace> {
    let Some((server, (model, inputs))) =
        evaluation.server.as_ref().zip(server_inputs(evaluation, inputs))
    else {
        return Vec::new();
    };
    describe(&server.stage.model_places, Some(model), &inputs, python_environment(&server.stage))
}

pub(crate) fn of_revision(spec: &RevisionSpec) -> Vec<wire::ModelPlace> {
    if spec.model_places.is_empty() {
        return Vec::new();
    }
    let inputs = Vec::from_iter(spec.inputs.iter().map(|input| input.resolved.clone()));
    describe(&spec.model_places, Some(spec.model_root), &inputs, spec.python.clone())
}

fn describe(
    places: &[ModelPlace],
    deployed_model: Option<Digest>,
    inputs: &[ResolvedInput],
    python: Option<PythonEnvironment>,
) -> Vec<wire::ModelPlace> {
    // A script may open a `file:` input by its path in the repository.
    let files = inputs.iter().filter_map(|input| input.declared_source.strip_prefix("file:"));
    let kept_paths = files
        .chain(inputs.iter().filter_map(|input| input.workspace_path.as_deref()))
        .chain(python.iter().map(|python| python.requirements_path.as_str()))
        .map(|path| path.trim_start_matches("./").to_owned())
        .filter(|path| !path.is_empty() && path != ".");

    let describe_place = |place: &ModelPlace| {
        let root = match &place.input {
            Some(name) => match inputs.iter().find(|input| input.name == name.as_str())?.source {
                ResolvedSource::Tree(root) => root,
                ResolvedSource::Mount { .. }
                | ResolvedSource::Image(_)
                | ResolvedSource::Git { .. } => return None,
            },
            None => deployed_model?,
        };
        Some(wire::ModelPlace {
            root: root.to_string(),
            path: place.path.clone(),
            is_declared: place.is_declared,
            kept_patterns: Vec::new(),
            kept_paths: kept_paths.clone().collect(),
        })
    };
    places.iter().filter_map(describe_place).collect()
}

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
        let (places, root) = match &stage.server {
            Some(_) => (of_server(stage, inputs), run.server_code_root_of(task)),
            None => (of_evaluation(stage, inputs), run.code_root_of(task)),
        };
        let listing = || match planned {
            Some(files) => Some(files.to_vec()),
            None => snapshots.listing(&run.project, root?),
        };
        Self::find(snapshots, &run.project, places, listing).ok_or_else(|| {
            "failed to compare the model's files with the code snapshot; retry the run".to_owned()
        })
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
            key.0.insert(
                "the committed files at the model's path".to_owned(),
                "replaced".to_owned(),
            );
        }
    }

    /// Adds the warning about the files that stay to the first of a task's `inputs`.
    pub fn warn(&self, inputs: &mut [ResolvedInput]) {
        if let Some((warning, input)) = self.warning.as_ref().zip(inputs.first_mut()) {
            input.warning = Some(match &input.warning {
                Some(other) => format!("{other}; {warning}"),
                None => warning.clone(),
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

fn paths_of(files: &[CodeFile]) -> Vec<&str> {
    files.iter().map(|file| file.path.as_str()).collect()
}
