//! Checks that a holdout gate reveals no examples, and has a test of its own.

use crate::codes::Code;
use crate::model::{Gate, StageKind};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in &draft.stages {
        let Some(holdout) = stage.stage.holdout() else { continue };
        let keys = [
            ("promote", holdout.promote.is_some()),
            ("show", !holdout.show.is_empty()),
            ("by", holdout.checks.values().any(|check| check.by.is_some())),
        ];
        for (key, _) in keys.into_iter().filter(|(_, is_used)| *is_used) {
            cx.error(Code::BadHoldout, &stage.span, format!("a holdout gate cannot have `{key}`"));
            cx.help(format!("move `{key}` to the gate that pull requests take"));
        }

        for other in &draft.stages {
            if let StageKind::Gate(gate) = &other.stage.kind
                && !gate.is_holdout
            {
                check_other_gate(cx, (stage, holdout), (other, gate));
            }
        }
    }
}

fn check_other_gate(
    cx: &mut ReadContext<'_>,
    (stage, holdout): (&StageDraft, &Gate),
    (other, gate): (&StageDraft, &Gate),
) {
    let other_name = &other.stage.name;
    if let Some(shared) = holdout.evaluations().find(|it| gate.evaluations().any(|own| own == *it))
    {
        let message =
            format!("`{other_name}` also reads `{shared}`, which only releases would run");
        cx.error(Code::BadHoldout, &stage.span_of(&StagePart::GateResults), message);
        cx.help("give the holdout an evaluation of its own, on other examples");
    }
}
