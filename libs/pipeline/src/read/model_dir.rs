//! Parses the `model-dir:` of an evaluation or a deploy stage.

use crate::codes::Code;
use crate::model::ModelPlace;
use crate::read::context::{MapFields, ReadContext};
use crate::read::draft::{StageDraft, StagePart};

/// Parses the `model-dir:` among a stage's `fields`, after its inputs.
pub(super) fn read_model_dir(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &mut StageDraft,
) {
    let Some(entry) = fields.entry("model-dir") else { return };
    // A gate has reported the key already.
    if fields.get("gate").is_some() {
        return;
    }
    if fields.get("deploy").is_none() && fields.get("evaluates").is_none() {
        let message = "`model-dir` needs a stage with `evaluates` or `deploy`";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("to place another input, write `{ from: SOURCE, at: PATH }`");
        return;
    }

    let path = match cx.text(&entry.node, "`model-dir`") {
        Some("." | "./") => Some(String::new()),
        Some(_) => cx.workspace_path(&entry.node, "`model-dir`"),
        None => None,
    };
    let input = draft.stage.evaluates.first().cloned();
    draft.spans.insert(StagePart::ModelDir, entry.node.span.clone());
    draft.stage.model_places.extend(path.map(|path| ModelPlace { input, path, is_declared: true }));
}
