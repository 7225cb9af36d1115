//! Parses a stage's `hang-after:` key, the policy for a stage that stops making progress.

use runyard_types::DurationMs;

use crate::codes::Code;
use crate::model::{Hang, WhenHung};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const HANG: MapShape = MapShape::new("`hang-after`", schema::Hang::KEYS);

const ACTIONS: &[(&str, WhenHung)] =
    &[("allow", WhenHung::Allow), ("warn", WhenHung::Warn), ("retry", WhenHung::Retry)];

/// Parses `hang-after:`, which is a duration or a map.
pub(super) fn read_hang(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Hang> {
    let default = Hang::default();
    if !matches!(node.value, YamlValue::Map(_)) {
        return Some(Hang { after: read_timeout(cx, node, "`hang-after`")?, ..default });
    }

    let fields = cx.fields(node, &HANG)?;
    let after = fields.get("after").and_then(|node| read_timeout(cx, node, "`after`"));
    let action = fields.get("then").and_then(|node| cx.choice(node, "`then`", ACTIONS));
    Some(Hang { after: after.unwrap_or(default.after), then: action.unwrap_or(default.then) })
}

fn read_timeout(cx: &mut ReadContext<'_>, node: &YamlNode, subject: &str) -> Option<DurationMs> {
    match cx.quantity(node, subject, DurationMs::parse) {
        Some(timeout) if timeout >= Hang::AFTER_MIN => return Some(timeout),
        Some(_) => cx.error(
            Code::OutOfRange,
            &node.span,
            format!("{subject} must be at least {}", Hang::AFTER_MIN),
        ),
        None => {}
    }

    cx.help(
        "write a duration such as `10m`, or `hang-after: { then: allow }` to turn detection off",
    );
    None
}
