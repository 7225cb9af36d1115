//! Compares the server of a run that leaves out its gate with the live one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline::output_path::OutputMatcher;
use runyard_pipeline::{Gate, ModelRef, Pipeline, Promote, Source, Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::{ReleaseSources, Run, SourceKind, SourceSet};

use super::snapshots::CodeSnapshots;
use super::sources::{StageFiles, file_source};

/// How a deploy stage's files differ from those of the live revision.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServerChanges {
    /// The server's files that were changed, added or removed.
    pub differing: Vec<String>,
    /// Those of them that the training lists or imports, unless a gate has passed them with the weights
    /// that the stage deploys.
    pub unjudged: Vec<String>,
}

/// Returns the gates of `pipeline` that promote a model which the deploy stage `stage` serves, each with
/// its promotion and the stage's name for that model.
pub fn gates_of<'a>(
    pipeline: &'a Pipeline,
    stage: &'a Stage,
) -> impl Iterator<Item = (&'a Gate, &'a Promote, &'a ModelRef)> {
    pipeline.stages.iter().filter_map(move |gate| {
        let StageKind::Gate(gate) = &gate.kind else { return None };
        let promote = gate.promote.as_ref()?;
        let inputs = stage.inputs.values().filter_map(|input| {
            let Source::Model(model) = &input.source else { return None };
            Some(model)
        });
        let mut models = std::iter::once(&stage.deploy()?.model).chain(inputs);
        Some((gate, promote, models.find(|model| model.name == promote.model)?))
    })
}

/// Returns `full` if `partial` deploys a model and leaves out the gate that promotes it.
pub fn pipeline_to_record(partial: &Pipeline, full: &Pipeline) -> Option<Arc<Pipeline>> {
    let lacks_gate =
        |stage| gates_of(full, stage).next().is_some() && gates_of(partial, stage).next().is_none();
    partial.stages.iter().any(lacks_gate).then(|| Arc::new(full.clone()))
}

/// Returns `None` if `run` has the gate of `stage`, nothing is live, or the code cannot be read.
pub fn server_changes(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
    stage: &Stage,
) -> Option<ServerChanges> {
    let full = run.policy.full_pipeline.as_deref()?;
    if gates_of(&run.pipeline, stage).next().is_some() {
        return None;
    }

    let live = state.deployment(&run.project, &stage.deploy()?.name)?.restored_or_serving()?;
    let roots = [run.code_root, live.spec.code_root];
    let [code, live_code] =
        roots.map(|root| Some(StageFiles::read(snapshots, run, root, stage)?.into_code()));
    let (code, live_code) = (code?, live_code?);
    let paths = BTreeSet::from_iter(code.keys().chain(live_code.keys()));

    // A file that only one of the two servers imports may be in both snapshots.
    let [content, live_content] = roots.map(|root| {
        let files =
            root.and_then(|root| snapshots.listing(&run.project, root)).into_iter().flatten();
        BTreeMap::from_iter(files.map(|file| (file.path, (file.executable, file.chunks))))
    });
    let differing = paths.into_iter().filter(|path| content.get(*path) != live_content.get(*path));
    let differing = Vec::from_iter(differing.cloned());

    let mut unjudged = BTreeSet::new();
    for (_, promote, model) in gates_of(full, stage) {
        let weights = state.stage_model(run, stage, model).ok()?.version.root;
        let passed = state.releases_of(&run.project, &model.name);
        let passed =
            passed.filter(|it| it.root == weights && it.gate.is_some() && it.version.is_some());
        let passed = Vec::from_iter(passed.filter_map(|release| release.sources.as_deref()));

        let training = training_files(snapshots, run, full, promote)?;
        for (path, digest) in differing.iter().filter_map(|path| code.get_key_value(path)) {
            // These weights may come from a training that used other files than today's.
            let name = file_source(path);
            let was_used = passed.iter().flat_map(|it| &it.model.0).any(|it| it.name == name);
            let is_shared = training.contains(path) || was_used && !is_model_file(stage, path);
            if is_shared && !passed.iter().any(|sources| has_file(sources, path, digest)) {
                unjudged.insert(path.clone());
            }
        }
    }
    Some(ServerChanges { differing, unjudged: Vec::from_iter(unjudged) })
}

/// Returns the files that the stages which make a promoted model list or import.
fn training_files(
    snapshots: &dyn CodeSnapshots,
    run: &Run,
    pipeline: &Pipeline,
    promote: &Promote,
) -> Option<BTreeSet<String>> {
    let producer = BTreeSet::from([promote.stage.clone()]);
    let names = &pipeline.lenders(&producer) | &producer;

    let mut paths = BTreeSet::new();
    for stage in pipeline.stages.iter().filter(|stage| names.contains(&stage.name)) {
        // A script also names the files that it writes.
        let outputs = Vec::from_iter(stage.outputs.values().map(|it| OutputMatcher::new(&it.path)));
        let files = StageFiles::read(snapshots, run, run.code_root, stage)?;
        let read = files.paths().filter(|path| !outputs.iter().any(|output| output.covers(path)));
        paths.extend(read.map(str::to_owned));
    }
    Some(paths)
}

fn is_model_file(stage: &Stage, path: &str) -> bool {
    let mut written = stage.model_places.iter().filter(|place| !place.is_declared);
    written.any(|place| OutputMatcher::new(&place.path).covers(path))
}

fn has_file(sources: &ReleaseSources, path: &str, digest: &str) -> bool {
    let mut file = SourceSet::default();
    file.add(SourceKind::Declared, file_source(path), &digest);
    let servers = sources.servers.values().map(|server| &server.sources);
    servers.chain([&sources.model]).any(|set| set.0.is_superset(&file.0))
}
