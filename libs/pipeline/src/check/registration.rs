//! Checks outputs with `register:`.

use std::collections::BTreeMap;

use crate::codes::Code;
use crate::read::{PipelineDraft, ReadContext, StagePart};

/// Reports outputs that would register several versions of one dataset or model in a run, which
/// would leave it to chance which version is the latest.
pub(super) fn check(cx: &mut ReadContext<'_>, pipeline: &PipelineDraft) {
    let mut spans_by_target = BTreeMap::new();
    for draft in &pipeline.stages {
        for (name, output) in &draft.stage.outputs {
            let Some(target) = &output.register else { continue };
            let span = draft.spans.get(&StagePart::Output(name.clone())).unwrap_or(&draft.span);

            if draft.stage.matrix.is_some() || draft.is_sweep() {
                let message =
                    "`register` is not allowed in a stage with `for-each`, `matrix` or `tune`";
                cx.error(Code::KeyOutOfPlace, span, message);
                cx.help(
                    "register the output of a later stage that selects or combines the results",
                );
            } else if let Some(earlier_span) = spans_by_target.insert(target, span) {
                cx.error(Code::NamesCollide, span, format!("two outputs register the {target}"));
                cx.related(earlier_span, "also registered here");
            }
        }
    }
}
