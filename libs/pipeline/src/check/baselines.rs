//! Fills in the keys under a gate's `against:` that depend on what the pipeline promotes.

use crate::model::{Anchor, IfNone, ModelAt, ModelRef, Promote, StageKind};
use crate::read::{PipelineDraft, StagePart};

pub(super) fn set_defaults(draft: &mut PipelineDraft) {
    let promotions = draft.stages.iter().filter_map(|it| match &it.stage.kind {
        StageKind::Gate(gate) => gate.promote.as_ref(),
        _ => None,
    });
    let promoted: Vec<ModelRef> = promotions.map(target).collect();

    for stage in &mut draft.stages {
        let [has_if_none, has_anchor] =
            ["if-none", "anchor"].map(|key| stage.spans.contains_key(&StagePart::AgainstKey(key)));
        let StageKind::Gate(gate) = &mut stage.stage.kind else { continue };
        let own_target = gate.promote.as_ref().map(target);
        let has_margin = gate.checks.values().any(|check| check.margin.is_some());
        let Some(against) = &mut gate.against else { continue };

        // Only a promoted alias can show whether a baseline is missing because the model is the first.
        if !has_if_none && (own_target.is_some() || promoted.contains(&against.model)) {
            against.if_none = IfNone::Absolute;
        }
        if !has_anchor && has_margin && own_target.as_ref() == Some(&against.model) {
            let model = against.model.clone();
            against.anchor = Some(Anchor { model, margin: Anchor::OF_EACH_CHECK });
        }
    }
}

fn target(promote: &Promote) -> ModelRef {
    ModelRef { name: promote.model.clone(), at: ModelAt::Alias(promote.alias.clone()) }
}
