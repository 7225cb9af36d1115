//! Says how to go on when a baseline model could not be evaluated, or saw other examples.

use super::comparability::{Tolerance, comparable_tables, table_of};
use super::decide::results_of;
use super::input::{Against, GateInput, Side};
use super::spec::{BaselineEvaluation, OnFail};

/// Returns the remedy for the first baseline that keeps the gate's margins from being tested.
pub(super) fn baseline_remedy(input: &GateInput<'_>) -> Option<String> {
    let spec = input.spec;
    spec.checks.iter().find(|check| check.margin.is_some() && check.on_fail == OnFail::Reject)?;

    let fix = fix_for(input.candidate, input.champion, spec.champion_evaluation)
        .or_else(|| fix_for(input.candidate, input.anchor, spec.anchor_evaluation))
        .or_else(|| fix_for_groups(input))?;
    let fix = if spec.stored && matches!(input.champion, Against::Broken(_)) {
        "No stored results have today's examples, so make the evaluation work for the champion"
    } else {
        fix
    };
    Some(format!(
        "{fix}. An admin can release one run with `runyard approve RUN --override-reason TEXT`."
    ))
}

fn fix_for(
    candidate: &Side,
    baseline: &Against,
    evaluation: BaselineEvaluation,
) -> Option<&'static str> {
    let has_other_examples = match baseline {
        Against::Nothing => return None,
        // An evaluation may also succeed and write unusable results, or only error rows.
        Against::Model(side) if side.results.is_err() || has_only_errors(side) => {
            table_of(candidate).ok().filter(|_| !has_only_errors(candidate))?;
            false
        }
        Against::Broken(_) => false,
        Against::Model(side) => {
            table_of(candidate).and(table_of(side)).ok()?;
            comparable_tables(candidate, side, Tolerance::Evaluation).err()?;
            true
        }
    };

    Some(match (evaluation, has_other_examples) {
        (BaselineEvaluation::Shared, true) | (BaselineEvaluation::Earlier, _) => return None,
        (BaselineEvaluation::Shared, false) => {
            "Set `stored: allow` under `against` to compare with its stored results. A model that \
             is released with `test:` in its evaluation is evaluated with its own code"
        }
        (BaselineEvaluation::AsReleased, false) => {
            "Make what `test:` names work with the released code, and list any new file that it needs \
             there (with `server:`, make the command work with the released server), \
             release a refactoring without new weights, or set `stored: allow` under `against` to compare with its stored results"
        }
        (BaselineEvaluation::AsReleased, true) => {
            "Whatever defines the examples and their labels belongs under `test:`"
        }
        (BaselineEvaluation::Stage, _) => "Let both stages evaluate the same examples and labels",
    })
}

/// A champion that runs its released code writes its old groups, or none.
fn fix_for_groups(input: &GateInput<'_>) -> Option<&'static str> {
    let champion = results_of(input.champion)?;
    let groups = |side: &Side, metric: &str| {
        Some(table_of(side).ok()?.grouped_metric(metric)?.ok()?.groups.by_example.clone())
    };
    let differs = input.spec.checks.iter().filter(|it| it.margin.is_some()).any(|check| {
        let own = groups(input.candidate, &check.metric);
        own.is_some() && own != groups(champion, &check.metric)
    });
    (differs && input.spec.champion_evaluation == BaselineEvaluation::AsReleased)
        .then_some("The code that forms the groups and writes their table belongs under `test:`")
}

pub(super) fn has_only_errors(side: &Side) -> bool {
    table_of(side).is_ok_and(|table| (0..table.len()).all(|index| table.is_hurt_by_errors(index)))
}
