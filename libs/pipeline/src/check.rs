//! The second pass over a pipeline file: resolves references, orders the stage graph, and checks
//! names and expressions.

mod args;
mod baselines;
mod captures;
mod collisions;
mod conditions;
mod deployments;
mod drift;
mod expressions;
mod gate_needs;
mod gates;
mod graph;
mod holdouts;
mod launchers;
mod links;
mod metrics;
mod overlap;
mod pull_request_params;
mod registration;
mod secrets;
mod seeds;
mod servers;
mod sizes;
mod streamed_inputs;
mod sweeps;
mod test_definitions;
mod variables;

use runyard_types::{OnAlarm, PipelineName};

pub(crate) use self::args::{args_spans, check_false_values};
use crate::model::{Pipeline, Stage, StageKind};
use crate::read::{PipelineDraft, ReadContext, StagePart};
use crate::seeds::expand_seeds;

/// Validates the draft from the first pass and builds the pipeline. Returns `None` if the graph has
/// a cycle or the name is missing; the diagnostics give the reason.
pub(crate) fn check(cx: &mut ReadContext<'_>, mut draft: PipelineDraft) -> Option<Pipeline> {
    // Marks the references to a sweep's best trial, which the first pass cannot recognize.
    sweeps::resolve(&mut draft);
    expressions::check(cx, &mut draft);
    links::check(cx, &draft);
    baselines::set_defaults(&mut draft);
    metrics::measure_times_in_each_run(&mut draft);
    gates::check(cx, &draft);
    holdouts::check(cx, &draft);
    test_definitions::check(cx, &draft);
    pull_request_params::check(cx, &draft);
    args::check(cx, &draft);
    collisions::check(cx, &draft);
    sweeps::check(cx, &draft);
    registration::check(cx, &draft);
    captures::check(cx, &draft);
    secrets::check(cx, &draft);
    sizes::check(cx, &draft);
    variables::check(cx, &draft);
    launchers::check(cx, &draft);
    streamed_inputs::check(cx, &draft);
    overlap::resolve(cx, &mut draft);
    servers::resolve(cx, &mut draft);
    let mut implied_needs = gate_needs::resolve(cx, &mut draft);
    // Only a condition makes them differ from written needs.
    if draft.stages.iter().all(|it| it.stage.condition.is_none()) {
        implied_needs.clear();
    }

    let order = graph::dependency_order(cx, &draft)?;
    deployments::check(cx, &draft, &order);
    drift::resolve_baselines(cx, &mut draft, &order);
    let seed_counts = seeds::check(cx, &draft, &order);

    mark_repeated_stages(&mut draft);

    let name: PipelineName = draft.name?;
    let mut stages: Vec<Option<Stage>> =
        draft.stages.into_iter().map(|draft| Some(graph::into_stage(draft))).collect();
    let stages = order.into_iter().filter_map(|index| stages[index].take()).collect();
    let stages = expand_seeds(stages, &seed_counts);
    let params = draft.params.into_iter().map(|(name, (param, _span))| (name, param)).collect();
    let concurrency = draft.concurrency.map(|(concurrency, _span)| concurrency);

    Some(Pipeline {
        version: Pipeline::LATEST_VERSION,
        name,
        params,
        stages,
        date_param: draft.triggers.date_param().cloned(),
        triggers: draft.triggers,
        concurrency,
        notify: draft.notify,
        ignored_warnings: cx.ignored_warnings.clone(),
        implied_needs,
        verdict_warnings: Vec::new(),
        assumed_goals: Vec::new(),
        experiments: draft.experiments,
    })
}

/// Marks the stages that a scheduled run or an alarm's run repeats.
fn mark_repeated_stages(draft: &mut PipelineDraft) {
    let runs_on_alarm = (draft.stages.iter().filter_map(|it| it.stage.deploy()))
        .any(|deploy| deploy.options.watch.on_alarm == OnAlarm::Run);
    if draft.triggers.schedule.is_empty() && !runs_on_alarm {
        return;
    }

    for it in draft.stages.iter_mut().filter(|it| !it.spans.contains_key(&StagePart::Cache)) {
        let stage = &mut it.stage;
        stage.reruns_if_empty |= stage.kind == StageKind::Task && stage.inputs.is_empty();
    }
}
