//! Parses `served-name:` and `adapters:`, the names by which a server knows its models.

use runyard_types::Name;

use crate::codes::Code;
use crate::read::context::ReadContext;
use crate::yaml::{YamlNode, YamlValue};

const ADAPTERS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

/// Parses `served-name`, which gateways write into JSON without escapes.
pub(super) fn read_served_name(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let name = cx.non_blank(node, "`served-name`")?;
    if name.len() > NAME_BYTES_MAX
        || name.contains(|c: char| c.is_control() || c == '"' || c == '\\')
    {
        cx.error(Code::OutOfRange, &node.span, "invalid `served-name`");
        cx.help("write at most 256 bytes, without quotes, backslashes or control characters");
    }
    Some(name.to_owned())
}

/// Parses `adapters`, which may be empty.
pub(super) fn read_adapters(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<Name> {
    if matches!(&node.value, YamlValue::List(items) if items.is_empty()) {
        return Vec::new();
    }
    let items = cx.one_or_many(node, "`adapters`", ADAPTERS_MAX).iter();
    items.filter_map(|item| cx.name(item, "an adapter", Name::new)).collect()
}
