//! Checks at submission that each stage's inputs fit on a node, or can be streamed.

use std::collections::BTreeMap;

use runyard_controllers::placement::input_sizes;
use runyard_leader::input_sizes::InputFiles;
use runyard_leader::scheduling::input_space::input_capacity;
use runyard_leader::scheduling::placement::cluster_snapshot;
use runyard_pipeline::{Input, Pipeline, Source, Stage, StageKind};
use runyard_scheduler::check_ever_schedulable;
use runyard_state::State;
use runyard_state::entity::PinnedVersion;
use runyard_types::{ByteSize, Digest, ProjectName};

use crate::context::ServerContext;

/// The versions of a run's inputs, by source.
type PinnedVersions = BTreeMap<String, PinnedVersion>;

/// Fails if an input with `fetch: false` is a dataset version that is in no bucket.
pub(super) fn check_streamed_versions(
    pipeline: &Pipeline,
    pinned: &PinnedVersions,
) -> Result<(), String> {
    for stage in &pipeline.stages {
        for (name, input) in stage.inputs.iter().filter(|(_, input)| input.streamed) {
            let Some(version) = pinned.get(&input.source.to_string()) else { continue };
            let problem = match &version.in_place {
                Some(location) if location.starts_with("s3://") => continue,
                Some(_) => {
                    "is on a mount; without `fetch` and `include`, the stage gets the mount itself"
                }
                None => {
                    "is in the blob store; remove `fetch`, or add a version with `runyard datasets add \
                     NAME s3://BUCKET/PREFIX/ --in-place`"
                }
            };
            return Err(format!(
                "stage {}: input `{name}`: `fetch: false` needs a version in a bucket, but {} {problem}",
                stage.name, input.source
            ));
        }
    }
    Ok(())
}

/// Returns a warning for each stage whose inputs fit on too few of the nodes that could run it. These
/// are no errors, because its result may be cached, or a node may be added.
pub(super) fn oversized_input_warnings(
    ctx: &ServerContext,
    project: &ProjectName,
    pipeline: &Pipeline,
    pinned: &PinnedVersions,
    files: &BTreeMap<String, Digest>,
) -> Vec<String> {
    let view = ctx.replicated.local_view();
    let state: &State = &view.state;
    let measure = |input: &Input| {
        let version = pinned.get(&input.source.to_string());
        let location = version.and_then(|version| version.in_place.as_deref());
        let root = match &input.source {
            _ if location.is_some_and(|location| location.starts_with("mount:")) => return None,
            Source::Dataset(dataset) if input.include.is_empty() => {
                return Some(
                    state.dataset(project, &dataset.name)?.version(version?.number)?.bytes,
                );
            }
            Source::File(path) => *files.get(path)?,
            // Other sizes are known only once an agent has listed or made the files.
            _ => version.filter(|_| location.is_none())?.root,
        };
        let selected =
            InputFiles { project: project.clone(), root, include: input.include.clone() };
        input_sizes::size(&ctx.store, &selected).ok()
    };

    let mut measured = BTreeMap::new();
    let mut warnings = Vec::new();
    for stage in pipeline.user_stages().filter(|it| it.sibling.is_none()) {
        // Equal inputs can share one copy.
        let mut sizes = BTreeMap::new();
        for (name, input) in stage.inputs.iter().filter(|(_, it)| !it.streamed && it.rows.is_none())
        {
            let key = (input.source.to_string(), &input.include);
            if let Some(bytes) = *measured.entry(key.clone()).or_insert_with(|| measure(input)) {
                sizes.insert(key, (bytes, name));
            }
        }
        let Some(&(bytes, name)) = sizes.values().max() else { continue };
        let total = ByteSize(sizes.values().fold(0, |sum, (bytes, _)| sum.saturating_add(*bytes)));
        if !lacks_disk_space(ctx, state, stage, total) {
            continue;
        }

        let nodes = if stage.nodes > 1 { "too few nodes" } else { "no node" };
        let streaming = match stage.kind {
            StageKind::Deploy(_) => "",
            _ => "stream it from a bucket (`fetch: false`), ",
        };
        warnings.push(format!(
            "stage {}: its {total} of inputs fit on {nodes} that can run it, and `{name}` has {}; \
             {streaming}take fewer files (`include:`), or free or add disk space",
            stage.name,
            ByteSize(bytes)
        ));
    }
    warnings
}

/// Returns whether the cluster could run `stage`, but not with inputs of `size`.
fn lacks_disk_space(ctx: &ServerContext, state: &State, stage: &Stage, size: ByteSize) -> bool {
    let nodes = state.nodes.values();
    let too_small =
        nodes.filter(|node| input_capacity(&ctx.soft_state, node).is_some_and(|it| it < size));
    let too_small = Vec::from_iter(too_small.map(|node| &node.name));
    if too_small.is_empty() {
        return false;
    }

    let mut cluster = cluster_snapshot(state);
    let could_run = check_ever_schedulable(&cluster, &stage.resources, stage.nodes).is_ok();
    cluster.nodes.retain(|name, _| !too_small.contains(&name));
    could_run && check_ever_schedulable(&cluster, &stage.resources, stage.nodes).is_err()
}
