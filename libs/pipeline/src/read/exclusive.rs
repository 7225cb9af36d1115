//! Parses the settings of exclusive stages, which never have two live attempts at once.

use runyard_types::{LEASE_DEFAULT, LEASE_MIN};

use crate::codes::Code;
use crate::model::Stage;
use crate::read::context::{MapFields, ReadContext};

/// Parses `exclusive:` and `lease:`, and rejects keys that conflict with them. Call it after the
/// rest of the stage has been parsed.
pub(super) fn exclusive(cx: &mut ReadContext<'_>, fields: MapFields<'_>, stage: &mut Stage) {
    let written = fields.get("exclusive").and_then(|node| cx.boolean(node, "`exclusive`"));
    let length = fields.get("lease").and_then(|node| Some((node, cx.duration(node, "`lease`")?)));
    if written != Some(true) {
        if let Some(entry) = fields.entry("lease") {
            cx.error(
                Code::ExclusiveStage,
                &entry.key_span,
                "only an exclusive stage has a `lease`",
            );
            cx.help("write `exclusive: true` beside it, or remove it");
        }
        return;
    }
    if let Some((node, _)) = length.filter(|(_, length)| *length < LEASE_MIN) {
        cx.error(Code::ExclusiveStage, &node.span, format!("`lease` is {LEASE_MIN} or more"));
        cx.help("a shorter one would end the stage for a moment's disturbance of the network");
    }
    stage.lease = Some(length.map_or(LEASE_DEFAULT, |(_, length)| length));
    // An exclusive stage's external side effects cannot be restored from the cache, so it is cached
    // only if it sets `cache` explicitly.
    stage.cache &= fields.get("cache").is_some();
    stage.lost_after = None;
    if let Some(entry) = fields.entry("lost-after") {
        let message = "an exclusive stage has no `lost-after` beside its lease";
        cx.error(Code::ExclusiveStage, &entry.key_span, message);
        cx.help("`lease` says how long its node is waited for");
    }
    if let Some(entry) = fields.entry("nodes").filter(|_| stage.nodes > 1) {
        cx.error(Code::ExclusiveStage, &entry.key_span, "an exclusive stage runs on one node");
        cx.help(
            "let the gang leave an output, and an exclusive stage after it write to the outside",
        );
    }
}
