//! Parses `served-name:` and `adapters:`, the names by which a server knows its models.

use runyard_types::Name;

use crate::codes::Code;
use crate::model::{Source, Stage};
use crate::read::context::{MapFields, ReadContext};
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

/// Parses the `adapters` of an HTTP server that runs `command`. `node` is the whole `deploy:`.
pub(super) fn read_adapters(
    cx: &mut ReadContext<'_>,
    (node, fields): (&YamlNode, MapFields<'_>),
    stage: &Stage,
    command: &str,
) -> Option<Vec<Name>> {
    if let Some(list) = fields.get("adapters") {
        if matches!(&list.value, YamlValue::List(items) if items.is_empty()) {
            return Some(Vec::new());
        }
        let items = cx.one_or_many(list, "`adapters`", ADAPTERS_MAX).iter();
        return Some(items.filter_map(|item| cx.name(item, "an adapter", Name::new)).collect());
    }

    // Without such an input, `None` means no adapters too.
    let (input, _) = stage.inputs.iter().find(|(_, it)| matches!(it.source, Source::Model(_)))?;
    // Release 0.6.0 took these inputs as adapters, and their callers must not get 404 unannounced.
    let command = command.replace('_', "-");
    if command.contains("--lora-modules") || command.contains("--enable-lora") {
        cx.error(Code::MissingKey, &node.span, "a server with LoRA flags needs `adapters`");
        cx.help(format!(
            "list the names that requests to /v1 may select, such as `adapters: [{input}]`, or \
             write `adapters: []`"
        ));
    }
    Some(Vec::new())
}
