//! Finds the gates that differ between two versions of a pipeline, so that a pull request cannot
//! weaken the gate that judges it without anyone noticing.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, StageName};

use crate::approvals::weakened_approvals;
use crate::expr::{Expr, Reference};
use crate::model::{ParamValue, Pipeline, Stage, StageKind};
use crate::preparation::weakened_overlap_checks;

/// The values that a pipeline file gives one parameter.
#[derive(Debug, PartialEq)]
struct DeclaredValues<'a> {
    default: Option<&'a ParamValue>,
    on_push: Option<&'a String>,
    on_pull_request: Option<&'a String>,
    scheduled: Vec<&'a String>,
}

/// Returns the gates that were added, removed or changed since `base`, sorted by name.
///
/// A gate has also changed if the `if:` or `needs` of the gate or of a stage upstream differs,
/// or a parameter or a sweep's metric that such an `if:` reads, or the `results:`, `evaluates:`,
/// `test:`, `server:` or matrix values of its evaluations, or the command or inputs of its baseline stage, or
/// the default or a trigger's value of a parameter that `test:` names or that chooses the version
/// of its test data, or if an evaluation has a new word under `allow:`. A stage whose approval was
/// weakened counts as a changed gate.
/// So does an `overlap:` that was removed or weakened, under a name such as `train.overlap`.
pub fn changed_gates(head: &Pipeline, base: &Pipeline) -> Vec<StageName> {
    // Stages are in topological order, so one pass carries a change downstream.
    let mut changed_preconditions = BTreeSet::new();
    for stage in &head.stages {
        if !has_same_preconditions(head, base, stage)
            || stage.needs.iter().any(|need| changed_preconditions.contains(need))
        {
            changed_preconditions.insert(&stage.name);
        }
    }

    let gates: BTreeSet<&StageName> = (head.stages.iter().chain(&base.stages))
        .filter(|stage| matches!(stage.kind, StageKind::Gate(_)))
        .map(|stage| &stage.name)
        .collect();
    let mut changed_gates = weakened_approvals(head, base);
    changed_gates.extend(weakened_overlap_checks(head, base));
    changed_gates.extend(
        gates
            .into_iter()
            .filter(|gate| {
                changed_preconditions.contains(gate) || !has_same_checks(head, base, gate)
            })
            .cloned(),
    );
    changed_gates.into_iter().collect()
}

/// Returns whether `stage` has the same dependencies and condition in `base`.
fn has_same_preconditions(head: &Pipeline, base: &Pipeline, stage: &Stage) -> bool {
    let Some(old) = base.stage(stage.name.as_str()) else { return false };

    let condition = stage.condition.as_deref().and_then(|text| Expr::parse(text).ok());
    let same_params = condition.iter().flat_map(Expr::references).all(|(reference, _)| {
        if let Reference::BestValue { stage } = reference {
            let [new, old] = [head, base].map(|pipeline| pipeline.stage(stage)?.tune.as_ref());
            return new.map(|tune| &tune.metric) == old.map(|tune| &tune.metric);
        }
        let Reference::Param(name) = reference else { return true };
        let [new, old] = [head, base].map(|pipeline| pipeline.params.get(name.as_str()));
        new.map(|param| &param.default) == old.map(|param| &param.default)
    });

    old.needs == stage.needs && old.condition == stage.condition && same_params
}

/// Returns whether the gate applies the same checks to the same results in `base`.
fn has_same_checks(head: &Pipeline, base: &Pipeline, gate: &StageName) -> bool {
    let kinds = [head, base].map(|pipeline| pipeline.stage(gate.as_str()).map(|stage| &stage.kind));
    let [Some(StageKind::Gate(new)), Some(StageKind::Gate(old))] = kinds else { return false };

    let has_same_baseline = new.against_results.as_ref().is_none_or(|name| {
        let [new, old] = [head, base].map(|pipeline| {
            pipeline
                .stage(name.as_str())
                .map(|stage| (&stage.run, stage.inline_server(), stage.client().inputs.clone()))
        });
        new == old
    });
    new == old
        && has_same_baseline
        && new.evaluations().all(|name| has_same_evaluation(head, base, name))
}

/// Returns whether the evaluation declares the same models, test and results in `base`.
fn has_same_evaluation(head: &Pipeline, base: &Pipeline, name: &StageName) -> bool {
    let evaluations = [head, base].map(|pipeline| pipeline.stage(name.as_str()));
    let [Some(new_evaluation), Some(old_evaluation)] = evaluations else { return false };
    let [new_matrix, old_matrix] = [new_evaluation, old_evaluation]
        .map(|stage| stage.matrix.as_ref().map(|it| (&it.axes, &it.exclude, &it.for_each)));
    let [new_server, old_server] = [new_evaluation, old_evaluation]
        .map(|stage| stage.deployed_server().map(|server| &server.stage.name));

    new_matrix == old_matrix
        && new_server == old_server
        && new_evaluation.test == old_evaluation.test
        && new_evaluation.allowed.is_subset(&old_evaluation.allowed)
        && new_evaluation.results == old_evaluation.results
        && new_evaluation.evaluates == old_evaluation.evaluates
        && new_evaluation
            .evaluates
            .iter()
            .all(|name| new_evaluation.inputs.get(name) == old_evaluation.inputs.get(name))
        && test_data_params(head, new_evaluation) == test_data_params(base, old_evaluation)
}

/// Returns the parameters under `test:`, and those that choose inputs for `evaluation` and the
/// stages that make its data. A pull request's run cannot show their changes, because it gets the
/// base branch's trigger.
fn test_data_params<'a>(
    head: &'a Pipeline,
    evaluation: &'a Stage,
) -> BTreeMap<&'a Name, DeclaredValues<'a>> {
    let data = evaluation.inputs.iter().filter(|(name, _)| {
        !evaluation.evaluates.contains(*name) && !evaluation.is_server_input(name.as_str())
    });
    let mut producers: BTreeSet<StageName> =
        data.filter_map(|(_, input)| input.source.stage().cloned()).collect();
    producers.extend(head.lenders(&producers));

    let stages = head.stages.iter().filter(|stage| producers.contains(&stage.name));
    let names = stages.chain([evaluation]).flat_map(|stage| stage.chosen_by.of_inputs());
    let names = names.chain(evaluation.test_params());
    names.map(|name| (name, declared_values(head, name))).collect()
}

fn declared_values<'a>(head: &'a Pipeline, name: &Name) -> DeclaredValues<'a> {
    let (triggers, name) = (&head.triggers, name.as_str());
    DeclaredValues {
        default: head.params.get(name).and_then(|param| param.default.as_ref()),
        on_push: triggers.push.as_ref().and_then(|trigger| trigger.params.get(name)),
        on_pull_request: triggers.pull_request.as_ref().and_then(|it| it.params.get(name)),
        scheduled: triggers.schedule.iter().filter_map(|it| it.params.get(name)).collect(),
    }
}
