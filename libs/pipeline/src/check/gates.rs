//! Checks that each gate refers to an evaluation and promotes only the model that was evaluated.

use super::{conditions, metrics};
use crate::codes::Code;
use crate::model::{Against, Check, Gate, IfNone, OnFail, Source, StageKind};
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in &draft.stages {
        let StageKind::Gate(gate) = &stage.stage.kind else { continue };
        metrics::check(cx, stage, gate);
        let Some(judged) = draft.stages.iter().find(|s| s.stage.name == gate.results) else {
            continue;
        };
        if judged.stage.kind != StageKind::Evaluation {
            let message = format!(
                "`{}` is a {} stage, which has no results",
                gate.results,
                judged.stage.kind.noun()
            );
            cx.error(Code::WrongStage, &stage.spot(&StagePart::GateResults), message);
            cx.also(&judged.span, "stage defined here");
            cx.help("declare its results file: `results: rows.csv`");
            continue;
        }
        if let Some(against) = &gate.against {
            check_evaluation_comparable(cx, stage, judged, against);
            absolute(cx, stage, gate, against);
        }
        conditions::check(cx, stage, gate, &judged.stage.results.clone().unwrap_or_default());
        promoted(cx, stage, judged, gate);
        reject_matrix_model_gate(cx, draft, stage, judged, gate);
    }
}

/// Checks that the evaluation can be rerun with the baseline model substituted for the one it
/// names, as a comparison requires.
fn check_evaluation_comparable(
    cx: &mut ReadContext<'_>,
    stage: &StageDraft,
    judged: &StageDraft,
    against: &Against,
) {
    if against.stored_allow {
        return;
    }
    if judged.stage.evaluates.len() == 1 {
        return;
    }
    // An `evaluates` block that failed to parse has already been reported.
    if judged.stage.evaluates.is_empty() && judged.stage.inputs.len() < input_spots(judged) {
        return;
    }
    let message = match judged.stage.evaluates.len() {
        0 => format!(
            "cannot run `{}` on `{}`: the stage does not declare which model it evaluates",
            judged.stage.name, against.model
        ),
        n => format!(
            "`{}` evaluates {n} models, so it is ambiguous which one `{}` replaces",
            judged.stage.name, against.model
        ),
    };
    cx.error(Code::WrongStage, &stage.spot(&StagePart::Against), message);
    cx.also(&judged.span, "evaluation defined here");
    cx.help("declare exactly one model in that stage: `evaluates: { model: train.model }`");
}

fn input_spots(stage: &StageDraft) -> usize {
    stage.spans.keys().filter(|spot| matches!(spot, StagePart::Input(_))).count()
}

fn absolute(cx: &mut ReadContext<'_>, stage: &StageDraft, gate: &Gate, against: &Against) {
    let holds = |check: &Check| {
        let is_anchored = check.margin.is_some() && against.anchor.is_some();
        check.on_fail == OnFail::Reject
            && (check.min.is_some() || check.max.is_some() || is_anchored)
    };
    if against.if_none == IfNone::Absolute && !gate.checks.values().any(holds) {
        let message = format!(
            "if `{}` does not exist yet, the first model cannot be tested: no rejecting check has a `min` \
             or `max`",
            against.model
        );
        cx.warn(Code::NothingAbsolute, &stage.spot(&StagePart::Checks), message);
        cx.help("add a `min` or `max` to a check, or set `if-none: block`");
    }
}

fn promoted(cx: &mut ReadContext<'_>, stage: &StageDraft, judged: &StageDraft, gate: &Gate) {
    let Some(promote) = &gate.promote else { return };
    let is_it = |source: &Source| {
        matches!(source, Source::Output { stage, output } | Source::BestTrial { stage, output }
            if *stage == promote.stage && *output == promote.output)
    };
    let evaluates = &judged.stage.evaluates;
    let judged_it = judged.stage.inputs.iter().any(|(name, input)| {
        is_it(&input.source) && (evaluates.is_empty() || evaluates.contains(name))
    });
    // Inputs that failed to parse have already been reported.
    if judged_it || judged.stage.inputs.len() < input_spots(judged) {
        return;
    }
    let is_best = stage.links.iter().any(|l| l.kind == LinkKind::Promote && l.trials.is_some());
    let best = if is_best { ".best" } else { "" };
    let message = format!(
        "the gate promotes `{}{best}.{}`, but `{}` does not evaluate it",
        promote.stage, promote.output, judged.stage.name
    );
    cx.error(Code::WrongStage, &stage.spot(&StagePart::Promote), message);
    cx.also(&judged.span, "evaluation defined here");
    cx.help("a gate can only promote what was evaluated: promote an input of the evaluation");
}

/// Rejects gates that promote or compare the output of a matrix stage. A matrix produces one model
/// per task, and only the user's code knows which one was evaluated.
fn reject_matrix_model_gate(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    stage: &StageDraft,
    judged: &StageDraft,
    gate: &Gate,
) {
    let promoted = gate.promote.as_ref().map(|promote| (&promote.stage, StagePart::Promote));
    let compared = judged.stage.evaluates.iter().filter_map(|name| {
        match &judged.stage.inputs.get(name)?.source {
            Source::Output { stage, .. } if gate.against.is_some() => {
                Some((stage, StagePart::Against))
            }
            _ => None,
        }
    });
    let many = promoted.into_iter().chain(compared).find_map(|(name, spot)| {
        let from = draft.stages.iter().find(|s| s.stage.name == *name)?;
        from.stage.matrix.is_some().then_some((from, spot))
    });
    let Some((from, spot)) = many else { return };
    let message = format!("`{}` has a matrix, so it produces multiple models", from.stage.name);
    cx.error(Code::WrongStage, &stage.spot(&spot), message);
    cx.also(&from.span, "stage defined here");
    cx.help("select one model in a separate stage, then evaluate and promote that stage's output");
}
