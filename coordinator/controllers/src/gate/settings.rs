//! Converts a pipeline's gate and results settings to those of the evaluation library.

use runyard_evaluation::gate::{
    CheckSpec, Correction, GateSpec, Goal, IfNone, Inconclusive, OnFail, SpecError,
};
use runyard_evaluation::results::{ErrorRows, Missing, ResultsOptions, TIME_METRIC};
use runyard_pipeline as pipeline;
use runyard_types::Name;

/// `is_goal_assumed` is asked with the name of each check.
pub(super) fn gate_spec(
    gate: &pipeline::Gate,
    is_goal_assumed: impl Fn(&Name) -> bool,
) -> Result<GateSpec, String> {
    // The parser refuses this, but a run that release 0.1.0 stored can have it.
    if gate.promote.is_some() && gate.checks.values().all(|it| it.on_fail == pipeline::OnFail::Warn)
    {
        return Err("no check can reject the model; remove `on-fail: warn` from one".to_owned());
    }

    // What the candidate is compared with: the champion and, as the anchor, a fixed older version.
    // `if_none` applies if there is no champion; `stored` allows results of another evaluation.
    let against = gate.against.as_ref();
    let checks = gate.checks.iter().map(|(name, check)| {
        check_spec(name.as_str(), check, is_goal_assumed(name))
            .map_err(|error| format!("check {name}: {error}"))
    });

    Ok(GateSpec {
        checks: checks.collect::<Result<_, _>>()?,
        // The correction for multiple comparisons.
        correct: match gate.correct {
            pipeline::Correction::Holm => Correction::Holm,
            pipeline::Correction::Bh => Correction::Bh,
            pipeline::Correction::None => Correction::None,
        },
        inconclusive: match gate.inconclusive {
            pipeline::Inconclusive::Block => Inconclusive::Block,
            pipeline::Inconclusive::Ask => Inconclusive::Ask,
            pipeline::Inconclusive::Allow => Inconclusive::Allow,
        },
        blocks_undecided_gain: gate.blocks_undecided_gain,
        if_none: match against.map(|against| against.if_none) {
            None | Some(pipeline::IfNone::Absolute) => IfNone::Absolute,
            Some(pipeline::IfNone::Block) => IfNone::CannotTest,
        },
        stored: against.is_some_and(|against| against.stored_allow),
        anchor_margin: against
            .and_then(|against| Some(against.anchor.as_ref()?.margin))
            .filter(|margin| *margin != pipeline::Anchor::OF_EACH_CHECK),
        show: gate.show.clone(),
        is_holdout: gate.is_holdout,
        ..GateSpec::default()
    })
}

fn check_spec(
    name: &str,
    check: &pipeline::Check,
    is_goal_assumed: bool,
) -> Result<CheckSpec, SpecError> {
    Ok(CheckSpec {
        name: name.to_owned(),
        metric: check.metric.clone(),
        stat: check.stat.parse()?,
        goal: match check.goal {
            pipeline::Goal::Min => Goal::Min,
            pipeline::Goal::Max => Goal::Max,
        },
        is_goal_assumed,
        min: check.min,
        max: check.max,
        margin: check.margin,
        is_relative: check.is_relative,
        // The column whose values split the examples into slices.
        by: check.by.clone(),
        alpha: Some(check.alpha),
        method: check.method.as_deref().map(str::parse).transpose()?,
        on_fail: match check.on_fail {
            pipeline::OnFail::Warn => OnFail::Warn,
            pipeline::OnFail::Reject => OnFail::Reject,
        },
    })
}

/// Like [`results_options`], with the runner's times if a check of `gate` names them.
pub(super) fn gate_results_options(
    gate: &pipeline::Gate,
    evaluation: &pipeline::Stage,
) -> ResultsOptions {
    let reads_times = evaluation.examples.is_some()
        && gate.checks.values().any(|check| check.metric.to_lowercase().contains(TIME_METRIC));
    ResultsOptions { reads_times, ..results_options(evaluation) }
}

pub(super) fn results_options(evaluation: &pipeline::Stage) -> ResultsOptions {
    let results = evaluation.results.clone().unwrap_or_default();
    ResultsOptions {
        id: results.id,
        error_rows: match results.error_rows {
            pipeline::ErrorRows::Zero => ErrorRows::Zero,
            pipeline::ErrorRows::Drop => ErrorRows::Drop,
            pipeline::ErrorRows::Fail => ErrorRows::Fail,
        },
        missing: match results.missing {
            pipeline::Missing::CannotTest => Missing::Refuse,
            pipeline::Missing::Drop { at_most } => Missing::DropUpTo(at_most),
        },
        columns: results.columns,
        error_rows_max: results.error_rows_max,
        reads_times: false,
    }
}

#[cfg(test)]
mod tests {
    use runyard_evaluation::gate::MethodName;

    #[test]
    fn gate_evaluator_supports_every_pipeline_method() {
        for method in runyard_pipeline::METHODS {
            assert!(method.parse::<MethodName>().is_ok(), "{method}");
        }
    }
}
