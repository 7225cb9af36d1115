//! Makes the stages that promote or deploy a model need every gate that judges it.
//!
//! A model is identified by its source, such as `train.model` or `model://churn@candidate`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use runyard_types::{Name, StageName};

use super::graph::StageGraph;
use crate::codes::Code;
use crate::model::{
    Gate, ModelAt, ModelRef, OnFail, Promote, RegisterAs, Source, Stage, StageKind, Tier,
};
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft, StageLink};

/// Maximum number of needs that are added to a file. It bounds the cost of a malicious one.
const ADDED_NEEDS_MAX: usize = 10_000;

type Models = BTreeSet<String>;

/// Adds the missing needs, and returns each as a stage and its gate.
pub(super) fn resolve(
    cx: &mut ReadContext<'_>,
    draft: &mut PipelineDraft,
) -> BTreeSet<(StageName, StageName)> {
    // After an error, the draft may lack the links that put a gate after a stage.
    if cx.has_errors() {
        return BTreeSet::new();
    }
    let mut graph = StageGraph::new(draft);
    let stages = &draft.stages;
    let gates = || stages.iter().enumerate().filter_map(|(index, it)| Some((index, gate(it)?)));
    let promotions: Vec<_> =
        gates().filter_map(|(index, gate)| Some((index, gate.promote.as_ref()?))).collect();

    // Deploy stages get their aliases' gates first, because that puts the tests of a deployment after those.
    let (mut added, mut deployed) = (Vec::new(), Vec::new());
    for (index, stage) in stages.iter().enumerate() {
        let (promoting, models) = served_models(stages, &promotions, &stage.stage);
        add_needs(stages, &mut graph, index, &promoting, &mut added);
        deployed.push((index, models));
    }
    // Of two deploy stages with a gate after each, the one that comes first here waits for the other.
    deployed.sort_by_key(|(index, _)| {
        let tier = stages[*index].stage.deploy().and_then(|it| it.tier);
        (tier == Some(Tier::Staging), Reverse(*index))
    });

    let can_reject = |gate: &Gate| gate.checks.values().any(|it| it.on_fail == OnFail::Reject);
    let judges: Vec<_> = (gates().rev().filter(|(_, gate)| can_reject(gate)))
        .map(|(index, gate)| (index, judged_models(stages, &graph, &promotions, gate)))
        .collect();
    let promoted =
        promotions.iter().map(|(index, it)| (*index, Models::from([promoted_model(it)])));
    for (index, models) in promoted.chain(deployed).filter(|(_, models)| !models.is_empty()) {
        let own = judges.iter().filter(|(_, judged)| !judged.is_disjoint(&models));
        let mut own: Vec<usize> = own.map(|(judge, _)| *judge).collect();
        if gate(&stages[index]).is_some() {
            let rivals = promotions.iter().map(|(it, _)| *it).filter(|it| own.contains(it));
            let rivals: BTreeSet<usize> = rivals.collect();
            reject_unordered_promotion(cx, stages, &graph, index, &rivals);
            own.retain(|judge| !rivals.contains(judge));
        }
        add_needs(stages, &mut graph, index, &own, &mut added);
    }
    if let Some((index, _)) = added.get(ADDED_NEEDS_MAX) {
        let message = format!("the stages wait for gates more than {ADDED_NEEDS_MAX} times");
        cx.error(Code::FileTooComplex, &stages[*index].span, message);
        cx.help("combine the checks of several gates");
    }

    let mut needs = BTreeSet::new();
    for (index, gate) in added {
        let to = draft.stages[gate].stage.name.clone();
        let stage = &mut draft.stages[index];
        needs.insert((stage.stage.name.clone(), to.clone()));
        let (span, kind) = (stage.span.clone(), LinkKind::Needs);
        stage.links.push(StageLink { to, output: None, trial_reference: None, span, kind });
    }
    needs
}

/// Makes `stage` need each of `gates` that neither depends on it nor stops it already.
fn add_needs(
    stages: &[StageDraft],
    graph: &mut StageGraph,
    stage: usize,
    gates: &[usize],
    added: &mut Vec<(usize, usize)>,
) {
    if gates.is_empty() || added.len() > ADDED_NEEDS_MAX {
        return;
    }
    let later = graph.downstream(stage);
    let mut stoppers = BTreeSet::new();
    graph.add_stoppers(stage, &mut stoppers);

    let is_gate = gate(&stages[stage]).is_some();
    for &judge in gates.iter().filter(|judge| !later.contains(*judge)) {
        // A gate finds its holdouts among its direct needs.
        let is_missing = match stages[judge].stage.holdout() {
            Some(_) if is_gate => !graph.needs[stage].contains(&judge),
            _ => !stoppers.contains(&judge),
        };
        if is_missing {
            graph.add_need(stage, judge);
            graph.add_stoppers(stage, &mut stoppers);
            added.push((stage, judge));
        }
    }
}

/// Reports a gate among `rivals` that promotes the same model as `stage`, neither before nor after it.
/// Each would have to wait for the other. Gates that both have an `if:` are taken for alternatives.
fn reject_unordered_promotion(
    cx: &mut ReadContext<'_>,
    stages: &[StageDraft],
    graph: &StageGraph,
    stage: usize,
    rivals: &BTreeSet<usize>,
) {
    let (earlier, later) = (graph.upstream(stage), graph.downstream(stage));
    let is_conditional = |index: usize| stages[index].stage.condition.is_some();
    let is_unordered = |rival: &&usize| !earlier.contains(*rival) && !later.contains(*rival);
    let mut unordered = rivals.range(..stage).filter(is_unordered);
    if let Some(rival) = unordered.find(|it| !is_conditional(**it) || !is_conditional(stage)) {
        let (name, other) = (&stages[stage].stage.name, &stages[*rival].stage.name);
        let message = format!("`{name}` and `{other}` promote the same model, in no order");
        cx.error(Code::MissingKey, &stages[stage].span, message);
        cx.help(format!("add `needs: {other}` to `{name}`, or give both gates an `if`"));
    }
}

/// Returns the gates that promote to the aliases which `stage` deploys, and the models that it deploys.
fn served_models(
    stages: &[StageDraft],
    promotions: &[(usize, &Promote)],
    stage: &Stage,
) -> (Vec<usize>, Models) {
    let (mut gates, mut models) = (Vec::new(), Models::new());
    let Some(deploy) = stage.deploy() else { return (gates, models) };

    let main = Source::Model(deploy.model.clone());
    for source in stage.inputs.values().map(|input| &input.source).chain([&main]) {
        let promoting: Vec<_> = promotions.iter().filter(|(_, it)| moves(it, source)).collect();
        gates.extend(promoting.iter().rev().map(|(index, _)| *index));
        models.extend(promoting.iter().map(|(_, promote)| promoted_model(promote)));
        if !promoting.is_empty() {
            continue;
        }

        models.insert(model_of(source));
        if let Source::Model(ModelRef { name, at: ModelAt::Alias(_) }) = source {
            let registered = Some(RegisterAs::Model(name.clone()));
            for StageDraft { stage, .. } in stages {
                let outputs = stage.outputs.iter().filter(|(_, it)| it.register == registered);
                models.extend(outputs.map(|(output, _)| output_model(&stage.name, output)));
            }
        }
    }
    (gates, models)
}

/// Returns the models that `gate` judges: those under its evaluation's `evaluates:`. If that names no
/// output or fixed model, they are the models from which its results come, back to the promoted ones.
fn judged_models(
    stages: &[StageDraft],
    graph: &StageGraph,
    promotions: &[(usize, &Promote)],
    gate: &Gate,
) -> Models {
    let Some(index) = graph.indices.get(&gate.results) else { return Models::new() };
    let evaluation = &stages[*index].stage;
    let evaluated = evaluation.evaluates.iter().filter_map(|name| evaluation.inputs.get(name));
    let is_moved = |source: &Source| promotions.iter().any(|(_, it)| moves(it, source));
    let evaluated = evaluated.map(|input| &input.source).filter(|source| !is_moved(source));
    let mut models: Models =
        evaluated.map(model_of).chain(gate.promote.as_ref().map(promoted_model)).collect();
    if !models.is_empty() {
        return models;
    }

    let sources = evaluation.inputs.values().map(|input| &input.source);
    models.extend(sources.filter(|source| matches!(source, Source::Model(_))).map(model_of));
    models.extend(evaluation.outputs.keys().map(|name| output_model(&evaluation.name, name)));
    let promoted: Models = promotions.iter().map(|(_, it)| promoted_model(it)).collect();
    let (mut pending, mut seen) = (vec![*index], BTreeSet::new());
    while let Some(index) = pending.pop() {
        let links = stages[index].links.iter();
        let read = links.filter_map(|it| Some((&it.to, output_model(&it.to, it.output.as_ref()?))));
        let (ends, others): (Vec<_>, Vec<_>) = read.partition(|(_, it)| promoted.contains(it));
        let is_end = |need: usize| ends.iter().any(|(name, _)| **name == stages[need].stage.name);
        pending.extend(graph.needs[index].iter().filter(|it| !is_end(**it) && seen.insert(**it)));
        models.extend(ends.into_iter().chain(others).map(|(_, model)| model));
    }
    models
}

fn gate(stage: &StageDraft) -> Option<&Gate> {
    if let StageKind::Gate(gate) = &stage.stage.kind { Some(gate) } else { None }
}

/// Returns whether `source` is the alias that `promote` moves.
fn moves(promote: &Promote, source: &Source) -> bool {
    matches!(source, Source::Model(ModelRef { name, at: ModelAt::Alias(alias) })
        if *name == promote.model && *alias == promote.alias)
}

fn promoted_model(promote: &Promote) -> String {
    output_model(&promote.stage, &promote.output)
}

fn output_model(stage: &StageName, output: &Name) -> String {
    format!("{stage}.{output}")
}

fn model_of(source: &Source) -> String {
    if let Source::Output { stage, output } | Source::BestTrial { stage, output } = source {
        return output_model(stage, output);
    }
    source.to_string()
}
