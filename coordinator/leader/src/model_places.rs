//! Tells workers where their models go among their code.
//! [`runyard_pipeline::model_places`] has the rule.

mod committed;

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline::{
    Code, ModelPlace, ModelRef, Pipeline, Stage, StageWarning, add_model_places, fresh_paths,
    model_places,
};
use runyard_proto::agent as wire;
use runyard_proto::v1::CodeFile;
use runyard_state::State;
use runyard_state::entity::{
    Deployment, PythonEnvironment, ReleasedStage, ResolvedInput, ResolvedSource, RevisionSpec, Run,
};
use runyard_types::{Digest, ProjectName};

pub use self::committed::CommittedModels;
pub(crate) use self::committed::without_idle_places;
use crate::private_server::server_inputs;
use crate::release::CodeSnapshots;
use crate::stage_spec::python_environment;

/// Gives the stages of `pipeline` the places at which `files` could hide their models. `full` has all
/// stages of the file. Returns warnings about committed files that no model can replace.
pub fn add_to_pipeline(
    (state, project): (&State, &ProjectName),
    pipeline: &mut Pipeline,
    full: &Pipeline,
    files: &[CodeFile],
) -> Vec<StageWarning> {
    let paths = paths_of(files);
    let recorded = |model: &ModelRef| recorded_path(state, project, model);
    let message = |path: &str| {
        format!(
            "the code snapshot has files at `{path}`, where a model was written, so an old one could be \
             evaluated or served instead; add them to .runyardignore"
        )
    };

    let mut warnings = Vec::new();
    for stage in &mut pipeline.stages {
        let name = stage.name.clone();
        let stage = code_owner(stage);
        let contested = add_model_places(full, stage, &paths, &recorded);
        warnings.extend(
            contested
                .iter()
                .map(|path| StageWarning::new(&name, Code::OldModelFiles, message(path))),
        );
    }
    warnings
}

/// Like [`add_to_pipeline`], for the copy of a run that may predate places.
pub fn add_to_copy(snapshots: &dyn CodeSnapshots, state: &State, run: &mut Run) {
    if let Some(files) = code_of(snapshots, run) {
        let full = Arc::clone(run.policy.full_pipeline.as_ref().unwrap_or(&run.pipeline));
        add_to_pipeline((state, &run.project), Arc::make_mut(&mut run.pipeline), &full, &files);
    }
}

/// Like [`add_to_pipeline`], for the evaluation of a baseline, whose run `released` may predate places.
pub fn add_to_released(snapshots: &dyn CodeSnapshots, released: &Run, stage: &mut ReleasedStage) {
    if let Some(files) = code_of(snapshots, released) {
        add_model_places(
            &released.pipeline,
            code_owner(&mut stage.definition),
            &paths_of(&files),
            &|_| None,
        );
    }
}

/// Returns the places for a revision that follows an alias, and copies one that may predate places.
pub(crate) fn for_followed_alias(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    deployment: &Deployment,
    spec: &RevisionSpec,
) -> Option<Vec<ModelPlace>> {
    if !spec.model_places.is_empty() {
        return None;
    }

    let deployed = deployment
        .revisions
        .iter()
        .rfind(|it| it.task.is_some() && it.spec.code_root == spec.code_root);
    let task = deployed?.task.as_ref()?;
    let run = state.run(&task.project, task.run()?)?;
    let mut stage = run.stage_of(task)?.clone();
    let recorded = |model: &ModelRef| recorded_path(state, &run.project, model);
    add_model_places(&run.pipeline, &mut stage, &paths_of(&code_of(snapshots, run)?), &recorded);
    Some(stage.model_places)
}

/// Returns a committed file that `evaluation` or its server could load instead of a file of `model`.
pub fn committed_copy(
    snapshots: &dyn CodeSnapshots,
    run: &Run,
    evaluation: &Stage,
    model: Digest,
) -> Option<String> {
    let (mut code, model) = (code_of(snapshots, run)?, snapshots.listing(&run.project, model)?);
    // A file that the training copies into the model, such as its configuration, is not out of date.
    let contents = BTreeSet::from_iter(model.iter().map(|file| &file.chunks));
    code.retain(|file| !contents.contains(&file.chunks));
    let places = &evaluation.deployed_server().map_or(evaluation, |it| &it.stage).model_places;
    let copy = model_places::committed_copy(
        places,
        &BTreeSet::from_iter(paths_of(&code)),
        &paths_of(&model),
    );
    copy.map(str::to_owned)
}

fn code_of(snapshots: &dyn CodeSnapshots, run: &Run) -> Option<Vec<CodeFile>> {
    snapshots.listing(&run.project, run.code_root?)
}

fn recorded_path(state: &State, project: &ProjectName, model: &ModelRef) -> Option<String> {
    let version = state.model_at(project, model)?;
    if !version.output_path.is_empty() {
        return Some(version.output_path.clone());
    }
    // The version predates that field.
    state.output_path_of(version.task.as_ref()?, version.root).map(str::to_owned)
}

/// Returns the stage whose code loads the model: the deploy stage under `server:`, if there is one.
fn code_owner(stage: &mut Stage) -> &mut Stage {
    let has_deployed_server = stage.deployed_server().is_some();
    match (has_deployed_server, stage) {
        (true, Stage { server: Some(server), .. }) => &mut server.stage,
        (_, stage) => stage,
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
        evaluation.deployed_server().zip(server_inputs(evaluation, inputs))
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

fn paths_of(files: &[CodeFile]) -> Vec<&str> {
    files.iter().map(|file| file.path.as_str()).collect()
}
