//! Parses `args:`, which appends the parameters to a stage's command.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_text::shell_quote_if_needed;
use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Args, TuneParameter};
use crate::read::context::{MapShape, ReadContext};
use crate::read::draft::StagePart;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const ARGS: MapShape = MapShape::new("`args`", schema::ArgsSettings::KEYS);

const STYLES: &[(&str, Option<Args>)] =
    &[("flags", Some(Args::Flags)), ("hydra", Some(Args::Hydra)), ("none", None)];

/// Maximum length of the text for one false value, in bytes.
const ARGUMENT_BYTES_MAX: usize = 256;

/// The `args:` of a stage or of `defaults`.
#[derive(Debug, Clone, Default)]
pub(super) struct DeclaredArgs {
    /// `None` for `args: none`.
    pub(super) style: Option<Args>,
    pub(super) if_false: BTreeMap<Name, String>,
}

/// Parses `args:`, which is a style or a map. The second pass checks the names under `if-false`.
pub(super) fn read_args(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    spans: &mut BTreeMap<StagePart, Range<usize>>,
) -> Option<DeclaredArgs> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let style = cx.choice(node, "`args`", STYLES)?;
        return Some(DeclaredArgs { style, if_false: BTreeMap::new() });
    }

    let fields = cx.fields(node, &ARGS)?;
    let style = fields.require(cx, "style").and_then(|node| cx.choice(node, "`style`", STYLES))?;
    let mut args = DeclaredArgs { style, if_false: BTreeMap::new() };
    let Some(entry) = fields.entry("if-false") else { return Some(args) };

    if style != Some(Args::Flags) {
        let message = "`if-false` is only allowed with `style: flags`";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("`hydra` already passes `name=false`");
    } else {
        args.if_false = read_if_false(cx, &entry.node, spans);
    }
    Some(args)
}

fn read_if_false(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    spans: &mut BTreeMap<StagePart, Range<usize>>,
) -> BTreeMap<Name, String> {
    let mut arguments = BTreeMap::new();
    let mut written_names = BTreeMap::new();
    for entry in cx.entries(node, "`if-false`").unwrap_or_default() {
        let Some(name) = TuneParameter::normalize_name(&entry.key) else {
            let message = format!("invalid parameter name `{}`", excerpt(&entry.key));
            cx.error(Code::BadName, &entry.key_span, message);
            continue;
        };
        if written_names.insert(name.clone(), &entry.key).is_some_and(|first| *first != entry.key) {
            let message = format!("`if-false` names `{name}` twice");
            cx.error(Code::DuplicateKey, &entry.key_span, message);
        }

        if let Some(argument) = read_argument(cx, &entry.node) {
            spans.insert(StagePart::IfFalse(name.clone()), entry.key_span.clone());
            arguments.insert(name, argument);
        }
    }
    arguments
}

/// Parses the words that stand for one false value. Quotes and variables are rejected, because they
/// would reach the program as they are written.
fn read_argument(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let YamlValue::Text(text) = &node.value else {
        cx.report_wrong_type(node, "an argument in `if-false`", "a string");
        cx.help("write the whole argument, such as `--no-amp` or `--amp=False`, or \"\" for none");
        return None;
    };

    let words: Vec<&str> = text.split_whitespace().collect();
    let is_plain = |word: &&str| shell_quote_if_needed(word) == *word;
    if text.len() > ARGUMENT_BYTES_MAX || !words.iter().all(is_plain) {
        let message = format!("`{}` in `if-false` is not a plain argument", excerpt(text));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help(format!(
            "write up to {ARGUMENT_BYTES_MAX} bytes without quotes or variables, such as `--no-amp` or \
             `--amp False`"
        ));
        return None;
    }
    Some(words.join(" "))
}
