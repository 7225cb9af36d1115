//! Which image a stage's tag names. It is looked up once for each run: later stages and attempts have the same, and the
//! content key goes by it.

use runyard_leader::content_key;
use runyard_leader::scheduling::demands::demand;
use runyard_pipeline::Source;
use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::{CpuMilli, ImageRef, Parent, Resources};

use super::mounts::{FingerprintStatus, MountPolicy};
use super::previous_inputs::CacheKeyHistory;
use crate::agents::input_lookup::{FingerprintSubject, LookupStatus};
use crate::controllers::context::ControllerContext;

/// The image that a task is to have, among its inputs; with it, what is known of it. An error says why nobody can tell.
pub(super) fn resolve(
    ctx: &ControllerContext,
    latest: &mut CacheKeyHistory,
    mounts: MountPolicy,
    (state, run, task): (&State, &Run, &Task),
    image: &ImageRef,
) -> Result<(ResolvedInput, FingerprintStatus), String> {
    let input =
        |found: ImageRef, arch| ResolvedInput { arch, ..ResolvedInput::image(found, image) };
    if image.digest().is_some() {
        return Ok((input(image.clone(), None), FingerprintStatus::Known));
    }
    if let Some(found) = of_run(state, run, task, image) {
        return Ok((found.clone(), FingerprintStatus::Known));
    }
    if mounts == MountPolicy::AsBefore {
        let before = latest.get(ctx, &task.key).and_then(|before| content_key::image(&before));
        let before =
            before.filter(|before| before.digest().is_some_and(|d| image.at(d) == *before));
        return Ok(match before {
            Some(before) => (input(before, None), FingerprintStatus::Assumed(image.to_string())),
            None => {
                let why = format!("which image `{image}` is now is looked up when it runs");
                (input(image.clone(), None), FingerprintStatus::Unknown(why))
            }
        });
    }
    let Parent::Stage { stage, .. } = &task.key.parent else {
        return Err("only stages of runs name images".to_owned());
    };
    let stage = (run.project.clone(), run.name.clone(), stage.clone());
    let demand = || match image.registry() {
        "localhost" => where_it_runs(run, task),
        _ => anywhere(task),
    };
    match ctx.surveys.look(&stage, &FingerprintSubject::Image(image.clone()), demand) {
        LookupStatus::Found(found) => {
            Ok((input(image.at(found.digest), found.arch), FingerprintStatus::Known))
        }
        LookupStatus::Underway => Ok((input(image.clone(), None), FingerprintStatus::Underway)),
        LookupStatus::Unknown(why) => Err(format!("the image {image} cannot be looked up: {why}")),
    }
}

/// What another stage of the run has got for the same name.
fn of_run<'a>(
    state: &'a State,
    run: &Run,
    task: &Task,
    image: &ImageRef,
) -> Option<&'a ResolvedInput> {
    let name = image.to_string();
    let wanted = task.resources.constraints.as_ref().and_then(|constraints| constraints.arch);
    let stages = run.pipeline.stages.iter().filter(|stage| stage.image.as_ref() == Some(image));
    // All tasks of a stage have the same.
    let mut tasks =
        stages.filter_map(|stage| state.stage_tasks(&run.project, &run.name, &stage.name).next());
    tasks.find_map(|task| {
        let is_it = |input: &&ResolvedInput| {
            matches!(input.source, ResolvedSource::Image(_))
                && input.from == name
                && (wanted.is_none() || input.arch.is_none() || input.arch == wanted)
        };
        task.inputs.iter().find(is_it)
    })
}

/// An image that was built on nodes must be the same on all that could run the task.
fn where_it_runs(run: &Run, task: &Task) -> Demand {
    let stage = task.stage.as_ref().and_then(|name| run.pipeline.stage(name.as_str()));
    let inputs = stage.iter().flat_map(|stage| stage.inputs.values());
    // Its inputs are not in the state yet.
    let mounts = inputs.filter_map(|input| match &input.source {
        Source::Mount { path, .. } => Some(path.clone()),
        Source::Output { .. } | Source::File(_) | Source::Model(_) => None,
    });
    Demand { mounts: mounts.collect(), container: true, ..demand(task) }
}

/// Any node with podman or docker can ask the registry, whatever else the task needs.
fn anywhere(task: &Task) -> Demand {
    let mut resources = Resources { cpu: CpuMilli(0), ..Resources::default() };
    // A tag may name an image for each architecture: asked is a node of one that the stage can have.
    resources.constraints.clone_from(&task.resources.constraints);
    Demand { container: true, lasts_ms: Some(0), ..Demand::new(task.key.clone(), resources) }
}
