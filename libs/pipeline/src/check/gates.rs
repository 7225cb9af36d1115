//! Checks that each gate refers to an evaluation and promotes only the model that was evaluated.

use std::ops::Range;

use runyard_types::StageName;

use super::{conditions, metrics};
use crate::codes::Code;
use crate::model::{Against, Gate, Source, StageKind};
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in &draft.stages {
        let StageKind::Gate(gate) = &stage.stage.kind else { continue };
        metrics::check(cx, stage, gate);
        metrics::check_cached_times(cx, draft, stage, gate);

        if let Some(baseline) = &gate.against_results {
            check_baseline_stage(cx, draft, stage, gate, baseline);
        }
        let span = stage.span_of(&StagePart::GateResults);
        let Some(evaluation) = find_evaluation(cx, draft, &gate.results, &span) else { continue };

        if let Some(against) = &gate.against {
            check_evaluation_comparable(cx, stage, evaluation, against);
            if evaluation.server.is_none() && evaluation.stage.lacks_test_for(gate) {
                warn_of_missing_test(cx, stage, evaluation, against);
            }
        }
        conditions::check(cx, stage, gate, &evaluation.stage.results.clone().unwrap_or_default());
        check_promoted_model(cx, stage, evaluation, gate);
        reject_matrix_model_gate(cx, draft, stage, evaluation, gate);
    }
}

/// Returns the evaluation that a gate names at `span`, and reports a stage of another kind. An unknown
/// stage has already been reported.
fn find_evaluation<'d>(
    cx: &mut ReadContext<'_>,
    draft: &'d PipelineDraft,
    name: &StageName,
    span: &Range<usize>,
) -> Option<&'d StageDraft> {
    let found = draft.stages.iter().find(|candidate| candidate.stage.name == *name)?;
    if found.stage.kind == StageKind::Evaluation {
        return Some(found);
    }

    let message = format!("`{name}` is a {} stage, which has no results", found.stage.kind.noun());
    cx.error(Code::WrongStage, span, message);
    cx.related(&found.span, "stage defined here");
    cx.help("declare its results file: `results: rows.csv`");
    None
}

/// Checks that `against: { results }` names an evaluation other than the gate's own.
fn check_baseline_stage(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    stage: &StageDraft,
    gate: &Gate,
    baseline: &StageName,
) {
    let span = stage.span_of(&StagePart::Against);
    if *baseline == gate.results {
        cx.error(Code::WrongStage, &span, format!("the gate compares `{baseline}` with itself"));
        cx.help("name another evaluation, which scores the baseline on the same examples");
    } else {
        find_evaluation(cx, draft, baseline, &span);
    }
}

fn warn_of_missing_test(
    cx: &mut ReadContext<'_>,
    stage: &StageDraft,
    evaluation: &StageDraft,
    against: &Against,
) {
    let name = &evaluation.stage.name;
    let message = format!(
        "`{name}` has no `test`, so it would score `{}` with the candidate's code and inputs",
        against.model
    );
    cx.warn(Code::TestUndeclared, &stage.span_of(&StagePart::Against), message);
    cx.related(&evaluation.span, "evaluation defined here");
    cx.help(format!(
        "name the test data and the scoring code in `{name}`, as in `test: {{ inputs: [data], files: \
         [score.py] }}`"
    ));
}

/// Checks that the evaluation can be rerun with the baseline model substituted for the one it
/// names, as a comparison requires.
fn check_evaluation_comparable(
    cx: &mut ReadContext<'_>,
    stage: &StageDraft,
    evaluation: &StageDraft,
    against: &Against,
) {
    // With `stored: allow`, the baseline's stored results are used instead of a rerun.
    if against.stored_allow {
        return;
    }
    if evaluation.stage.evaluates.len() == 1 {
        return;
    }
    // An `evaluates` block that failed to parse has already been reported.
    if evaluation.stage.evaluates.is_empty()
        && evaluation.stage.inputs.len() < written_input_count(evaluation)
    {
        return;
    }

    let message = match evaluation.stage.evaluates.len() {
        0 => format!(
            "cannot run `{}` on `{}`: the stage does not declare which model it evaluates",
            evaluation.stage.name, against.model
        ),
        count => format!(
            "`{}` evaluates {count} models, so it is ambiguous which one `{}` replaces",
            evaluation.stage.name, against.model
        ),
    };
    cx.error(Code::WrongStage, &stage.span_of(&StagePart::Against), message);
    cx.related(&evaluation.span, "evaluation defined here");
    cx.help("declare exactly one model in that stage: `evaluates: { model: train.model }`");
}

/// Counts the inputs in the file, including those that failed to parse.
fn written_input_count(stage: &StageDraft) -> usize {
    stage.spans.keys().filter(|part| matches!(part, StagePart::Input(_))).count()
}

fn check_promoted_model(
    cx: &mut ReadContext<'_>,
    stage: &StageDraft,
    evaluation: &StageDraft,
    gate: &Gate,
) {
    let Some(promote) = &gate.promote else { return };

    let is_promoted_output = |source: &Source| {
        matches!(source, Source::Output { stage, output } | Source::BestTrial { stage, output }
            if *stage == promote.stage && *output == promote.output)
    };
    let evaluates = &evaluation.stage.evaluates;
    let is_evaluated = evaluation.stage.inputs.iter().any(|(name, input)| {
        is_promoted_output(&input.source) && (evaluates.is_empty() || evaluates.contains(name))
    });
    // Inputs that failed to parse have already been reported.
    if is_evaluated || evaluation.stage.inputs.len() < written_input_count(evaluation) {
        return;
    }

    let promotes_best_trial = stage
        .links
        .iter()
        .any(|link| link.kind == LinkKind::Promote && link.trial_reference.is_some());
    let best_infix = if promotes_best_trial { ".best" } else { "" };
    let message = format!(
        "the gate promotes `{}{best_infix}.{}`, but `{}` does not evaluate it",
        promote.stage, promote.output, evaluation.stage.name
    );
    cx.error(Code::WrongStage, &stage.span_of(&StagePart::Promote), message);
    cx.related(&evaluation.span, "evaluation defined here");
    cx.help("a gate can only promote what was evaluated: promote an input of the evaluation");
}

/// Rejects gates that promote or compare the output of a matrix stage. A matrix produces one model
/// per task, and only the user's code knows which one was evaluated.
fn reject_matrix_model_gate(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    stage: &StageDraft,
    evaluation: &StageDraft,
    gate: &Gate,
) {
    let promoted_source = gate.promote.as_ref().map(|promote| (&promote.stage, StagePart::Promote));
    let compared_sources = evaluation.stage.evaluates.iter().filter_map(|name| {
        match &evaluation.stage.inputs.get(name)?.source {
            Source::Output { stage, .. } if gate.against.is_some() => {
                Some((stage, StagePart::Against))
            }
            _ => None,
        }
    });

    let matrix_producer =
        promoted_source.into_iter().chain(compared_sources).find_map(|(name, part)| {
            let producer = draft.stages.iter().find(|candidate| candidate.stage.name == *name)?;
            producer.stage.fan_out().is_matrix_or_shards().then_some((producer, part))
        });
    let Some((producer, part)) = matrix_producer else { return };

    let message = format!("`{}` has a matrix, so it produces multiple models", producer.stage.name);
    cx.error(Code::WrongStage, &stage.span_of(&part), message);
    cx.related(&producer.span, "stage defined here");
    cx.help("select one model in a separate stage, then evaluate and promote that stage's output");
}
