//! Rejects `fetch: false` on the inputs that must be files.

use crate::codes::Code;
use crate::model::StageKind;
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, pipeline: &PipelineDraft) {
    for draft in &pipeline.stages {
        for (name, _) in draft.stage.inputs.iter().filter(|(_, input)| input.streamed) {
            let reason = if draft.stage.evaluates.contains(name) {
                "a gate replaces an entry of `evaluates` with the files of another model"
            } else if matches!(draft.stage.kind, StageKind::Deploy(_)) {
                "every replica of a revision must get the same files, also after a rollback"
            } else {
                continue;
            };
            let message = format!("input `{name}` cannot have `fetch: false`");
            cx.error(Code::KeyOutOfPlace, &draft.span_of(&StagePart::Input(name.clone())), message);
            cx.help(format!("remove it; {reason}"));
        }
    }
}
