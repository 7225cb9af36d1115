//! Checks that every referenced stage and output exists.

use std::collections::BTreeMap;

use runyard_types::Name;

use crate::codes::Code;
use crate::read::{LinkKind, PipelineDraft, ReadContext, StageDraft};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let stages: BTreeMap<&str, &StageDraft> =
        draft.stages.iter().map(|stage| (stage.stage.name.as_str(), stage)).collect();

    for stage in &draft.stages {
        for link in &stage.links {
            let Some(target) = stages.get(link.to.as_str()) else {
                let message = format!("unknown stage `{}`", link.to);
                cx.error(Code::UnknownStage, &link.span, message);
                cx.note(format!("`{}` {} it", stage.stage.name, link.kind.verb()));
                if !cx.suggest(link.to.as_str(), stages.keys().copied())
                    && link.kind == LinkKind::Input
                {
                    cx.help("to refer to a file, use `file:PATH`");
                }
                continue;
            };

            if link.kind == LinkKind::Expression && target.stage.fan_out().is_shards() {
                let message = format!("each shard of `{}` has its own metrics and values", link.to);
                cx.error(Code::UnknownName, &link.span, message);
                cx.help("write them to an output, and combine those in a later stage");
                continue;
            }

            let should_check_output = super::sweeps::check_link(cx, link, target);
            if should_check_output && let Some(output) = &link.output {
                check_output_declared(cx, target, output, &link.span);
            }
        }
    }
}

fn check_output_declared(
    cx: &mut ReadContext<'_>,
    target: &StageDraft,
    output: &Name,
    span: &std::ops::Range<usize>,
) {
    if target.declares_output(output) {
        return;
    }

    let message = format!("stage `{}` has no output `{output}`", target.stage.name);
    cx.error(Code::UnknownOutput, span, message);
    cx.related(&target.span, "stage defined here");

    let outputs: Vec<_> = target.stage.outputs.keys().map(Name::as_str).collect();
    if !cx.suggest(output.as_str(), outputs.iter().copied()) {
        cx.help(match outputs.as_slice() {
            [] => format!("declare it: `outputs: {{ {output}: PATH }}`"),
            names => format!("available outputs: {}", names.join(", ")),
        });
    }
}
