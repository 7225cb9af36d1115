//! Resolves a stage's image tag to a digest. A tag is resolved once per run, so later stages and
//! attempts get the same image. The digest is part of the task's cache key (content key). An agent
//! looks it up, on a node that meets the *lookup demand*.

use std::collections::BTreeMap;

use runyard_agents::input_lookup::{FingerprintSubject, LookupStatus};
use runyard_leader::content_key;
use runyard_leader::scheduling::demands::demand;
use runyard_pipeline::Source;
use runyard_scheduler::Demand;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_state::{RunRef, State};
use runyard_types::{CpuMilli, ImageRef, Parent, Resources};

use super::WaitingTask;
use super::mounts::{FingerprintStatus, MountPolicy};
use super::previous_inputs::CacheKeyHistory;
use crate::context::ControllerContext;

/// The digests of each run's tags, one per architecture. Includes those that were chosen in this pass
/// and are not in the state yet, because the lookups of two stages may have different results.
pub(super) type ChosenImages = BTreeMap<(RunRef, ImageRef), Vec<ResolvedInput>>;

/// Returns the task's image as a resolved input, with the status of its digest. On error, returns
/// the reason why the lookup failed.
pub(super) fn resolve(
    ctx: &ControllerContext,
    history: &mut CacheKeyHistory,
    chosen: &mut ChosenImages,
    mount_policy: MountPolicy,
    (state, run, definition, task): WaitingTask<'_>,
    image: &ImageRef,
) -> Result<(ResolvedInput, FingerprintStatus), String> {
    let input =
        |resolved: ImageRef, arch| ResolvedInput { arch, ..ResolvedInput::image(resolved, image) };
    if image.digest().is_some() {
        return Ok((input(image.clone(), None), FingerprintStatus::Known));
    }

    let key = ((run.project.clone(), run.name.clone()), image.clone());
    let chosen = chosen.entry(key).or_insert_with(|| resolved_in_run(state, run, image));
    let arch = task.resources.constraints.as_ref().and_then(|constraints| constraints.arch);
    let fits = |it: &&ResolvedInput| arch.is_none() || it.arch.is_none() || it.arch == arch;
    if let Some(resolved) = chosen.iter().find(fits) {
        return Ok((resolved.clone(), FingerprintStatus::Known));
    }

    if mount_policy == MountPolicy::AssumeUnchanged {
        let previous = history.get(ctx, &task.key).unwrap_or_default();
        let previous = content_key::images(&previous)
            .find(|previous| previous.digest().is_some_and(|digest| image.at(digest) == *previous));
        return Ok(match previous {
            Some(previous) => {
                (input(previous, None), FingerprintStatus::Assumed(image.to_string()))
            }
            None => {
                let reason = format!("image `{image}` is resolved to a digest at run time");
                (input(image.clone(), None), FingerprintStatus::Unknown(reason))
            }
        });
    }

    let Parent::Stage { stage, .. } = &task.key.parent else {
        return Err("only stages of runs can specify an image".to_owned());
    };
    let stage = (run.project.clone(), run.name.clone(), stage.clone());
    let demand = || match image.registry() {
        "localhost" => local_image_demand(state, run, task),
        _ => any_node_demand(task),
    };
    match ctx.fingerprint_lookups.get_or_start(
        &stage,
        &FingerprintSubject::Image(image.clone()),
        demand,
    ) {
        LookupStatus::Found(lookup) => {
            let resolved = input(image.at(lookup.digest), lookup.arch);
            chosen.push(resolved.clone());
            Ok((resolved, FingerprintStatus::Known))
        }
        LookupStatus::Underway => Ok((input(image.clone(), None), FingerprintStatus::InProgress)),
        LookupStatus::Unknown(reason) if definition.commit_image.is_some() => Err(format!(
            "failed to resolve image {image}: {reason}; if a stage builds it, list that stage under \
             `needs:`, and run it for this commit"
        )),
        LookupStatus::Unknown(reason) => Err(format!("failed to resolve image {image}: {reason}")),
    }
}

/// Returns the images that the run's stages have already resolved for the same name.
fn resolved_in_run(state: &State, run: &Run, image: &ImageRef) -> Vec<ResolvedInput> {
    let name = image.to_string();
    // Rebuild the input, because it has a different name for an evaluation's server.
    let same_image = |input: &ResolvedInput| {
        let ResolvedSource::Image(pinned) = &input.source else { return None };
        (input.declared_source == name).then(|| ResolvedInput {
            arch: input.arch,
            ..ResolvedInput::image(pinned.clone(), image)
        })
    };

    // All tasks of a stage have the same image, but some may not be resolved.
    let stages = run
        .pipeline
        .stages
        .iter()
        .filter(|stage| stage.definitions().any(|it| it.image.as_ref() == Some(image)));
    let resolved = stages.filter_map(|stage| {
        let mut tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
        tasks.find_map(|task| task.inputs.iter().find_map(same_image))
    });
    resolved.collect()
}

/// Returns the lookup demand for a locally built image, which must be identical on every node that
/// could run the task.
fn local_image_demand(state: &State, run: &Run, task: &Task) -> Demand {
    let stage = run.definition_of(task);
    let inputs = stage.iter().flat_map(|stage| stage.inputs.values());
    // The task's inputs are not in the state yet, so take the mounts from the stage.
    let mounts = inputs.filter_map(|input| match &input.source {
        Source::Mount { path, .. } => Some(path.clone()),
        Source::Output { .. }
        | Source::BestTrial { .. }
        | Source::TopTrials { .. }
        | Source::File(_)
        | Source::Dataset(_)
        | Source::Remote(_)
        | Source::Model(_) => None,
    });
    Demand { mounts: mounts.collect(), needs_container: true, ..demand(state, task) }
}

/// Returns the lookup demand for a registry image. Any node with podman or docker can query the
/// registry, regardless of the task's other requirements.
fn any_node_demand(task: &Task) -> Demand {
    let mut resources = Resources { cpu: CpuMilli(0), ..Resources::default() };
    // A tag may name a different image per architecture, so ask a node with an architecture that
    // the stage allows.
    resources.constraints.clone_from(&task.resources.constraints);
    Demand {
        needs_container: true,
        max_duration_ms: Some(0),
        ..Demand::new(task.key.clone(), resources)
    }
}
