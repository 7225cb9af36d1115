//! Parses a stage's `seeds:`.

use crate::codes::Code;
use crate::read::context::{MapFields, ReadContext};
use crate::read::draft::{StageDraft, StagePart};

/// Maximum number of seeds. Each is a whole training run, and the gate holds the results of all.
const SEEDS_MAX: u32 = 10;

/// Parses `seeds:`, and rejects keys that conflict with it. Call it after the rest of the stage has
/// been parsed.
pub(super) fn read_seeds(cx: &mut ReadContext<'_>, fields: MapFields<'_>, draft: &mut StageDraft) {
    let Some(entry) = fields.entry("seeds") else { return };
    draft.spans.insert(StagePart::Seeds, entry.key_span.clone());

    const EVALUATION_HELP: &str =
        "put `seeds` on the stage that trains the model; its evaluation follows for each seed";
    let is_exclusive = draft.stage.lease.is_some();
    let conflicts = [
        (
            "tune",
            true,
            "put `seeds` on a later stage that trains with `SWEEP.best.params.NAME`, or set the \
             sweep's `confirm`",
        ),
        ("matrix", true, "put `seeds` on a stage that trains one model, or add an axis of seeds"),
        ("for-each", true, "put `seeds` on a stage that trains one model"),
        ("exclusive", is_exclusive, "do the external writes in a later stage"),
        ("evaluates", true, EVALUATION_HELP),
        ("results", true, EVALUATION_HELP),
    ];
    let conflict = conflicts.into_iter().find_map(|(key, is_conflict, help)| {
        Some((fields.entry(key).filter(|_| is_conflict)?, help))
    });
    if let Some((conflicting, help)) = conflict {
        let message = format!("a stage cannot have both `seeds` and `{}`", conflicting.key);
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help(help);
        return;
    }

    draft.seeds = cx.integer_between(&entry.node, "`seeds`", 1, SEEDS_MAX);
    draft.stage.seed = draft.seeds.map(|_| 1);
}
