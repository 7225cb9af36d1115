//! Notices that an evaluation's data is the data on which its model was trained.
//!
//! It compares the listings of whole inputs, and so needs neither settings nor an agent. It also lists
//! the files in which a gate looks for single files and rows of the test.

mod comparison;
mod file_roles;
mod inputs;
mod outcomes;
mod periods;
mod training_reads;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::Remark;
use runyard_leader::resolve::{ResolveFailure, reruns_earlier_work};
use runyard_pipeline::{OverlapCheck, Preparation, PreparationStep, Risk, Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, Run, Task};
use runyard_types::{Cause, StageName};

use self::comparison::{Leak, LeakKind, find_leaks};
pub(crate) use self::file_roles::{FileRole, is_held_out, is_hub_cache, is_weights, role_of};
use self::inputs::RunInputs;
pub(crate) use self::training_reads::{
    HostData, HostPath, LocatedFiles, ReadFiles, location, read_files,
};

/// Returns whether a stage with captured rows can start. It waits for the run's other selections, because
/// only the selected rows show whether a training leaves a gap before its test.
///
/// # Errors
/// Fails if the stage is or precedes an evaluation whose outcomes its model would learn.
pub(crate) fn check_gap(
    store: &BlobStore,
    (state, run, stage, task): (&State, &Run, &Stage, &Task),
) -> Result<bool, ResolveFailure> {
    if reruns_earlier_work(run, task) || stage.inputs.values().all(|input| input.rows.is_none()) {
        return Ok(true);
    }

    let run_inputs = RunInputs { store, state, run, compares_objects: false };
    for evaluation in run.pipeline.stages.iter().filter(|it| it.kind == StageKind::Evaluation) {
        let own = [evaluation.name.clone()].into();
        let stages = &run.pipeline.lenders(&own) | &own;
        if !stages.contains(&stage.name) {
            continue;
        }

        let is_selecting = |name: &StageName| {
            let preparation =
                run.pipeline.stage(name.as_str()).and_then(|it| it.preparation.as_ref());
            preparation.is_some_and(|it| it.step == PreparationStep::Select)
                && state.stage_tasks(&run.project, &run.name, name).any(|it| !it.state.is_final())
        };
        if run.pipeline.preparations_of(&stages).iter().any(is_selecting) {
            return Ok(false);
        }

        let leaks = run_inputs.period_leaks(evaluation);
        if let Some(leak) = leaks.iter().find(|leak| leak.kind == LeakKind::MissingGap) {
            let reason = format!("{}; or give `{}` `allow: no-gap`", leak.message, evaluation.name);
            return Err((Cause::Failure, reason));
        }
    }
    Ok(true)
}

/// Adds a warning to the input of an evaluation's task that holds its model's training data.
pub(crate) fn warn_of_leak(
    store: &BlobStore,
    (state, run, stage, task): (&State, &Run, &Stage, &Task),
    inputs: &mut [ResolvedInput],
) {
    // One warning is enough, and the gate's report covers all seeds. A variant tests another model.
    let is_first = task.key.index.is_none_or(|index| index == 0) && stage.sibling.is_none();
    if stage.kind != StageKind::Evaluation || task.variant.is_some() || !is_first {
        return;
    }

    let leaks = leaks_of(RunInputs { store, state, run, compares_objects: false }, stage, inputs);
    let has_gate = (run.pipeline.stages.iter())
        .any(|it| matches!(&it.kind, StageKind::Gate(gate) if gate.results == stage.name));
    let warns = |leak: &Leak| match leak.kind {
        // A gate asks about it instead.
        LeakKind::Certain | LeakKind::MissingGap | LeakKind::SharedOutcomes => !has_gate,
        LeakKind::Champion => true,
        LeakKind::SharedSource | LeakKind::HeldOutInput => false,
    };
    for leak in leaks.into_iter().filter(warns) {
        if let Some(input) = inputs.iter_mut().find(|input| input.name == leak.test_input) {
            let warnings = [leak.message].into_iter().chain(input.warning.take());
            input.warning = warnings.reduce(|first, second| format!("{first}; {second}"));
        }
    }
}

/// What a gate says about the separation of training and test data.
#[derive(Default)]
pub(crate) struct LeakReport {
    pub(crate) remarks: Vec<Remark>,
    /// The warning that the candidate has learned from its test, with the test's input and the training's
    /// source. It is not among the remarks.
    pub(crate) of_candidate: Option<(Risk, Remark, [String; 2])>,
}

/// Returns what a gate's report says about the separation of training and test data: a leak of
/// `evaluation`, and the results of the `overlap:` checks that came before it.
pub(crate) fn report(
    store: &BlobStore,
    state: &State,
    run: &Run,
    evaluation: &Stage,
) -> LeakReport {
    let run_inputs = RunInputs { store, state, run, compares_objects: false };
    // A stage with `seeds:` may make other data for each seed.
    let siblings = run.pipeline.siblings_of(&evaluation.name).map(|(_, sibling)| sibling);
    let leaks = std::iter::once(evaluation).chain(siblings).find_map(|stage| {
        let leaks = leaks_of(run_inputs, stage, &state.result_task(run, &stage.name)?.inputs);
        (!leaks.is_empty()).then_some(leaks)
    });
    let (own, others): (Vec<_>, Vec<_>) =
        leaks.iter().flatten().partition(|leak| leak.kind < LeakKind::Champion);
    let mut remarks: Vec<_> = others.into_iter().map(remark_on).collect();
    let of_candidate = own.first().map(|leak| {
        let risk = if leak.kind == LeakKind::Certain { Risk::TestInTraining } else { Risk::NoGap };
        (risk, remark_on(leak), [leak.test_input.clone(), leak.training_source.clone()])
    });

    for (stage, _) in overlap_stages(run, evaluation) {
        let task = state.result_task(run, &stage.name);
        let counts = task.and_then(|task| task.result.values.get(Preparation::CHECKED_VALUE));
        let Some(text) = counts.map(|counts| format!("{}: {counts}.", stage.name)) else {
            continue;
        };

        // The operator who approves a higher `max` must see what it lets through.
        let is_weakened =
            run.policy.pull_request().is_some_and(|pull| pull.changed_gates.contains(&stage.name));
        remarks.push(if is_weakened {
            Remark::warning("its leakage check is weaker", text)
        } else {
            Remark::note(text)
        });
    }
    LeakReport { remarks, of_candidate }
}

fn remark_on(leak: &Leak) -> Remark {
    let text = as_sentence(&leak.message);
    match leak.kind {
        LeakKind::Certain => Remark::warning("tested on its training data", text),
        LeakKind::MissingGap | LeakKind::SharedOutcomes => {
            Remark::warning("tested on outcomes that it has learned", text)
        }
        LeakKind::Champion => Remark::warning("the champion was trained on the test data", text),
        LeakKind::SharedSource | LeakKind::HeldOutInput => Remark::note(text),
    }
}

/// Returns the worst leak of the tested model, and those of the champions that it is compared with.
fn leaks_of(run_inputs: RunInputs<'_>, stage: &Stage, inputs: &[ResolvedInput]) -> Vec<Leak> {
    let mut leaks = run_inputs.period_leaks(stage);
    if leaks.iter().all(|leak| leak.kind == LeakKind::Champion) {
        let mut declared = run_inputs.run.pipeline.stages.iter().flat_map(|it| it.inputs.values());
        let by_objects = (declared.any(|input| input.streamed))
            .then_some(RunInputs { compares_objects: true, ..run_inputs });
        let comparisons = std::iter::once(run_inputs).chain(by_objects);
        let found = comparisons.filter_map(|run_inputs| file_leak(run_inputs, stage, inputs));
        leaks.splice(..0, found.min_by_key(|leak| leak.kind));
    }
    leaks
}

fn file_leak(run_inputs: RunInputs<'_>, stage: &Stage, inputs: &[ResolvedInput]) -> Option<Leak> {
    let test = run_inputs.test_data(stage, inputs);
    if test.is_empty() {
        return None;
    }

    // An `overlap:` of two parts of a source shows that it has separate splits.
    let checks = overlap_stages(run_inputs.run, stage);
    let has_checked_splits = |source: &str| {
        let mut sides = checks.iter().map(|(_, check)| check.sides());
        sides.any(|sides| sides.iter().all(|(_, side)| side.input.source.to_string() == source))
    };
    let leaks = find_leaks(&test, &run_inputs.training_data(stage, inputs));
    leaks
        .into_iter()
        .find(|leak| leak.kind == LeakKind::Certain || !has_checked_splits(&leak.training_source))
}

/// Returns the built-in stages that compare rows for `evaluation`, or for a stage whose result it uses.
fn overlap_stages<'a>(run: &'a Run, evaluation: &Stage) -> Vec<(&'a Stage, &'a OverlapCheck)> {
    let evaluation = [evaluation.name.clone()].into();
    let stages = &run.pipeline.lenders(&evaluation) | &evaluation;
    let names = run.pipeline.preparations_of(&stages);

    let built_in = names.iter().filter_map(|name| run.pipeline.stage(name.as_str()));
    built_in
        .filter_map(|stage| Some((stage, stage.preparation.as_ref()?.overlap.as_ref()?)))
        .collect()
}

pub(crate) fn as_sentence(message: &str) -> String {
    let mut characters = message.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).chain(['.']).collect()
}
