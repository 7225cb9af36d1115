//! Gives a stage the inputs that built-in stages have prepared for it.
//!
//! A *pin* stage finds the current commit or ETag of remote data, a *fetch* stage downloads the
//! data, and a *verify* stage checks a dataset that is read from a mount.

use std::collections::BTreeMap;

use runyard_pipeline::{
    HubRepoKind, Input, Preparation, PreparationStep, RemoteSource, Source, Stage, variable_suffix,
};
use runyard_state::State;
use runyard_state::entity::{HubSnapshot, ResolvedSource, Run, Task, TaskState};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Cause, Digest, StageName};

/// Maximum length of a built-in stage's error in the reason of each task that it keeps from running.
const CAUSE_BYTES_MAX: usize = 400;

/// Returns why `stage` must be skipped if one of its built-in stages did not succeed. Unlike for
/// other needs, no `if:` overrides this.
///
/// # Errors
/// Fails if a built-in stage was skipped without a failure, so that the run cannot succeed without
/// `stage`.
pub(crate) fn unprepared_reason(
    state: &State,
    run: &Run,
    stage: &Stage,
) -> Result<Option<String>, (Cause, String)> {
    let built_in_needs = stage.needs.iter().filter(|need| Preparation::is_stage_name(need));
    let mut skipped_need = None;
    for (need, task) in built_in_needs.filter_map(|need| Some((need, only_task(state, run, need)?)))
    {
        let cause = truncate_with_ellipsis(&task.reason, CAUSE_BYTES_MAX);
        match task.state {
            TaskState::Failed | TaskState::Error => {
                return Ok(Some(format!("{need} failed: {cause}")));
            }
            TaskState::Cancelled => return Ok(Some(format!("{need} was cancelled"))),
            TaskState::Skipped => skipped_need = Some(need),
            TaskState::Waiting | TaskState::Queued | TaskState::Active | TaskState::Succeeded => {}
        }
    }

    skipped_need.map_or(Ok(None), |need| {
        Err((Cause::Error, format!("{need} was skipped; run it with `runyard retry {}`", run.name)))
    })
}

/// Returns the content of a dataset or remote input of `stage`, or `None` if it was not prepared.
pub(crate) fn prepared_source(
    state: &State,
    run: &Run,
    stage: &Stage,
    input: &Input,
) -> Option<ResolvedSource> {
    if input.rows.is_some() {
        return state.selected_root(run, stage, input).map(ResolvedSource::Tree);
    }
    if input.streamed {
        return manifest_root(state, run, stage, input).map(ResolvedSource::Tree);
    }
    if let Some(fetch) = step_task(state, run, stage, input, PreparationStep::Fetch) {
        return output_root(fetch, Preparation::FILES).map(ResolvedSource::Tree);
    }

    let pinned = run.pinned.get(&input.source.to_string())?;
    match &pinned.in_place {
        None => Some(ResolvedSource::Tree(pinned.root)),
        Some(_) => verified_mount(state, run, stage, input),
    }
}

/// Returns the tree with the manifest of a remote or in-place input of `stage`. That of a fetched
/// in-place version also lists the files that `include` leaves out.
pub(super) fn manifest_root(
    state: &State,
    run: &Run,
    stage: &Stage,
    input: &Input,
) -> Option<Digest> {
    let listing = listing_task(state, run, stage, input)?;
    match run.pinned.get(&input.source.to_string()) {
        Some(version) if !input.streamed => Some(version.root),
        _ => output_root(listing, Preparation::MANIFEST),
    }
}

/// Returns the size in bytes of a remote or in-place input of `stage`, once it has been listed.
pub fn listed_bytes(state: &State, run: &Run, stage: &Stage, input: &Input) -> Option<u64> {
    listing_task(state, run, stage, input)?
        .result
        .values
        .get(Preparation::BYTES_VALUE)?
        .parse()
        .ok()
}

fn listing_task<'a>(state: &'a State, run: &Run, stage: &Stage, input: &Input) -> Option<&'a Task> {
    let mut steps = [PreparationStep::Pin, PreparationStep::Verify].into_iter();
    steps.find_map(|step| step_task(state, run, stage, input, step))
}

/// Returns the mount of a dataset version that was registered in place (not uploaded), with the
/// fingerprint that it had when it was verified.
pub(super) fn verified_mount(
    state: &State,
    run: &Run,
    stage: &Stage,
    input: &Input,
) -> Option<ResolvedSource> {
    let verify = step_task(state, run, stage, input, PreparationStep::Verify)?;
    let mut sources = verify.inputs.iter().map(|input| &input.source);
    sources.find(|source| matches!(source, ResolvedSource::Mount { .. })).cloned()
}

/// Returns `RUNYARD_COMMIT_NAME` for each `hf://` input of `stage`.
pub(crate) fn commit_variables(state: &State, run: &Run, stage: &Stage) -> Vec<(String, String)> {
    let is_hub =
        |input: &Input| matches!(input.source, Source::Remote(RemoteSource::HuggingFace { .. }));
    let hub_inputs = stage.inputs.iter().filter(|(_, input)| is_hub(input));
    let commits = hub_inputs.filter_map(|(name, input)| {
        let pin = step_task(state, run, stage, input, PreparationStep::Pin)?;
        Some((
            commit_variable(name.as_str()),
            pin.result.values.get(Preparation::PIN_VALUE)?.clone(),
        ))
    });
    commits.collect()
}

/// Returns the place of a task's input in the Hugging Face cache layout, if it has one.
pub(crate) fn hub_snapshot(
    stage: &Stage,
    variables: &BTreeMap<String, String>,
    name: &str,
) -> Option<HubSnapshot> {
    let Source::Remote(RemoteSource::HuggingFace { kind, repo, revision }) =
        &stage.inputs.get(name).filter(|input| !input.streamed)?.source
    else {
        return None;
    };

    let kind = if *kind == HubRepoKind::Dataset { "datasets" } else { "models" };
    Some(HubSnapshot {
        folder: format!("{kind}--{}", repo.replace('/', "--")),
        revision: revision.clone(),
        commit: variables.get(&commit_variable(name))?.clone(),
    })
}

fn commit_variable(input: &str) -> String {
    format!("RUNYARD_COMMIT_{}", variable_suffix(input))
}

/// Returns the task of the built-in stage that does `step` for this `input` of `stage`.
pub(super) fn step_task<'a>(
    state: &'a State,
    run: &Run,
    stage: &Stage,
    input: &Input,
    step: PreparationStep,
) -> Option<&'a Task> {
    only_task(state, run, &run.pipeline.preparing_need(stage, input, step)?.name)
}

pub(super) fn only_task<'a>(state: &'a State, run: &Run, stage: &StageName) -> Option<&'a Task> {
    state.stage_tasks(&run.project, &run.name, stage).next().map(|task| &**task)
}

pub(super) fn output_root(task: &Task, name: &str) -> Option<Digest> {
    task.result.outputs.get(name).map(|output| output.root)
}
