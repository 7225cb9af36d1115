//! Resolves a stage's image tag to a digest. A tag is resolved once per run, so later stages and
//! attempts get the same image. The digest is part of the task's cache key (content key). An agent
//! looks it up, on a node that meets the *lookup demand*.

use runyard_agents::input_lookup::{FingerprintSubject, LookupStatus};
use runyard_leader::content_key;
use runyard_leader::scheduling::demands::demand;
use runyard_pipeline::Source;
use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::{CpuMilli, ImageRef, Parent, Resources};

use super::mounts::{FingerprintStatus, MountPolicy};
use super::previous_inputs::CacheKeyHistory;
use crate::context::ControllerContext;

/// Returns the task's image as a resolved input, with the status of its digest. On error, returns
/// the reason why the lookup failed.
pub(super) fn resolve(
    ctx: &ControllerContext,
    history: &mut CacheKeyHistory,
    mount_policy: MountPolicy,
    state: &State,
    run: &Run,
    task: &Task,
    image: &ImageRef,
) -> Result<(ResolvedInput, FingerprintStatus), String> {
    let input =
        |resolved: ImageRef, arch| ResolvedInput { arch, ..ResolvedInput::image(resolved, image) };
    if image.digest().is_some() {
        return Ok((input(image.clone(), None), FingerprintStatus::Known));
    }
    if let Some(resolved) = resolved_in_run(state, run, task, image) {
        return Ok((resolved.clone(), FingerprintStatus::Known));
    }

    if mount_policy == MountPolicy::AssumeUnchanged {
        let previous =
            history.get(ctx, &task.key).and_then(|previous| content_key::image(&previous));
        let previous = previous.filter(|previous| {
            previous.digest().is_some_and(|digest| image.at(digest) == *previous)
        });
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
            Ok((input(image.at(lookup.digest), lookup.arch), FingerprintStatus::Known))
        }
        LookupStatus::Underway => Ok((input(image.clone(), None), FingerprintStatus::InProgress)),
        LookupStatus::Unknown(reason) => Err(format!("failed to resolve image {image}: {reason}")),
    }
}

/// Returns the image that another stage of the run has already resolved for the same name.
fn resolved_in_run<'a>(
    state: &'a State,
    run: &Run,
    task: &Task,
    image: &ImageRef,
) -> Option<&'a ResolvedInput> {
    let name = image.to_string();
    let required_arch =
        task.resources.constraints.as_ref().and_then(|constraints| constraints.arch);
    let stages = run.pipeline.stages.iter().filter(|stage| stage.image.as_ref() == Some(image));

    // All tasks of a stage have the same image, so check only the first.
    let mut tasks =
        stages.filter_map(|stage| state.stage_tasks(&run.project, &run.name, &stage.name).next());
    tasks.find_map(|task| {
        let is_same_image = |input: &&ResolvedInput| {
            matches!(input.source, ResolvedSource::Image(_))
                && input.declared_source == name
                && (required_arch.is_none() || input.arch.is_none() || input.arch == required_arch)
        };
        task.inputs.iter().find(is_same_image)
    })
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
