//! Parses `concurrency:`. The second pass checks the expressions in the group's name.

use std::ops::Range;

use crate::codes::Code;
use crate::model::{Concurrency, IfRunning};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::YamlNode;

const CONCURRENCY: MapShape = MapShape::new("`concurrency`", schema::Concurrency::KEYS);

/// Maximum length of `group` before its expressions are substituted, in bytes.
const GROUP_BYTES_MAX: usize = 512;

const IF_RUNNING: &[(&str, IfRunning)] =
    &[("queue", IfRunning::Queue), ("skip", IfRunning::Skip), ("replace", IfRunning::Replace)];

/// Parses `concurrency:` and returns it with the span of its `group`.
pub(super) fn read_concurrency(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> Option<(Concurrency, Range<usize>)> {
    let Some(fields) = cx.fields(node, &CONCURRENCY) else {
        cx.help("for example, `concurrency: { group: nightly, if-running: queue }`");
        return None;
    };

    let if_running =
        fields.get("if-running").and_then(|node| cx.choice(node, "`if-running`", IF_RUNNING));

    let node = fields.require(cx, "group")?;
    let group = cx.non_blank(node, "`group`")?.to_owned();
    if group.len() > GROUP_BYTES_MAX {
        let message = format!("`group` is longer than {GROUP_BYTES_MAX} bytes");
        cx.error(Code::OutOfRange, &node.span, message);
        return None;
    }

    Some((Concurrency { group, if_running: if_running.unwrap_or_default() }, node.span.clone()))
}
