//! Checks outputs with `register:`.

use std::collections::BTreeMap;

use crate::codes::Code;
use crate::read::{PipelineDraft, ReadContext, StagePart};

/// Reports outputs that would register several versions of one dataset or model in a run, which
/// would leave it to chance which version is the latest.
pub(super) fn check(cx: &mut ReadContext<'_>, pipeline: &PipelineDraft) {
    let mut first = BTreeMap::new();
    for draft in &pipeline.stages {
        for (name, output) in &draft.stage.outputs {
            let Some(target) = &output.register else { continue };
            let span = draft.spans.get(&StagePart::Output(name.clone())).unwrap_or(&draft.span);
            if draft.stage.matrix.is_some() || draft.is_sweep() {
                let message = "`register` is not allowed in a stage with `matrix` or `tune`";
                cx.error(Code::KeyOutOfPlace, span, message);
                cx.help(
                    "register the output of a later stage that selects or combines the results",
                );
            } else if let Some(earlier) = first.insert(target, span) {
                cx.error(Code::NamesCollide, span, format!("two outputs register the {target}"));
                cx.also(earlier, "also registered here");
            }
        }
    }
}
