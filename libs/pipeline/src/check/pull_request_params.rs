//! Warns if a gate compares the champion with a model that a pull request trains with other
//! parameters than a release.

use std::collections::BTreeSet;

use runyard_types::StageName;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Gate, StageKind};
use crate::read::{PipelineDraft, ReadContext, StagePart};
use crate::release_params::{names_param, release_value, triggered_value};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let Some(trigger) = &draft.triggers.pull_request else { return };
    let stages = || draft.stages.iter().map(|draft| &draft.stage);
    let comparisons = draft.stages.iter().filter_map(|gate_draft| {
        let StageKind::Gate(gate) = &gate_draft.stage.kind else { return None };
        // Such a condition usually keeps the gate from pull requests.
        let condition = gate_draft.stage.condition.as_deref().unwrap_or_default();
        let compares = gate.against.is_some() && !condition.contains("trigger.");
        compares.then(|| (gate_draft, training_stages(draft, gate)))
    });
    let comparisons = Vec::from_iter(comparisons);

    for (name, (param, span)) in &draft.params {
        let own = triggered_value(&trigger.params, name, param);
        let values = own.zip(release_value(&draft.triggers, name, param));
        let Some((own, released)) = values.filter(|(own, released)| own != released) else {
            continue;
        };

        // Every stage receives a parameter that no stage names.
        let readers = Vec::from_iter(stages().filter(|stage| names_param(stage, name)));
        let Some((gate, _)) = comparisons.iter().find(|(_, training)| {
            readers.is_empty() && !training.is_empty()
                || readers.iter().any(|stage| training.contains(&stage.name))
        }) else {
            continue;
        };

        let [own, released] = [own, released].map(|value| excerpt(&value.to_string()));
        let message = format!(
            "pull requests train with `{name}: {own}` and releases with `{released}`, so their \
             models are not comparable"
        );
        cx.warn(Code::ParamsNotComparable, span, message);
        cx.related(&gate.span_of(&StagePart::Against), "this gate compares them");
        cx.help(
            "use the same value for both; to save GPU time, set `start: label` under \
             `pull_request`",
        );
    }
}

/// Returns the stage that makes the gate's model, and the stages whose outputs go into it.
fn training_stages<'a>(draft: &'a PipelineDraft, gate: &'a Gate) -> BTreeSet<&'a StageName> {
    let stage = |name: &StageName| {
        draft.stages.iter().map(|draft| &draft.stage).find(|stage| stage.name == *name)
    };
    let evaluated = stage(&gate.results).into_iter().flat_map(|evaluation| {
        evaluation.evaluates.iter().filter_map(|name| evaluation.inputs.get(name)?.source.stage())
    });

    let mut pending = Vec::from_iter(evaluated.chain(gate.promote.iter().map(|it| &it.stage)));
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if found.insert(name) {
            let inputs = stage(name).into_iter().flat_map(|stage| stage.inputs.values());
            pending.extend(inputs.filter_map(|input| input.source.stage()));
        }
    }
    found
}
