//! Checks that a holdout gate reveals no examples, has a test of its own, and can stop the promotion.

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
                check_other_gate(cx, draft, (stage, holdout), (other, gate));
            }
        }
    }
}

fn check_other_gate(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    (stage, holdout): (&StageDraft, &Gate),
    (other, gate): (&StageDraft, &Gate),
) {
    let (name, other_name) = (&stage.stage.name, &other.stage.name);
    if let Some(shared) = holdout.evaluations().find(|it| gate.evaluations().any(|own| own == *it))
    {
        let message =
            format!("`{other_name}` also reads `{shared}`, which only releases would run");
        cx.error(Code::BadHoldout, &stage.span_of(&StagePart::GateResults), message);
        cx.help("give the holdout an evaluation of its own, on other examples");
    }

    let Some(promote) = &gate.promote else { return };
    let evaluations = draft.stages.iter().filter(|it| it.stage.name == holdout.results);
    let mut inputs = evaluations.flat_map(|it| it.stage.inputs.values());
    let is_same_model = inputs.any(|input| input.source.stage() == Some(&promote.stage))
        || holdout.against.as_ref().is_some_and(|it| it.model.name == promote.model);
    if is_same_model && other.links.iter().all(|link| link.to != *name) {
        let message = format!("`{other_name}` promotes the model even if `{name}` rejects it");
        cx.error(Code::BadHoldout, &other.span, message);
        cx.help(format!("add `needs: {name}` to `{other_name}`"));
    }
}
