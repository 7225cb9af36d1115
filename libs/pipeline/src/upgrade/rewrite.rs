//! Rewrites a version 1 file as version 2. Only the version's digit changes, so comments,
//! formatting and line endings stay as they are.

use std::ops::Range;

use super::changes::{StageChange, stage_changes};
use crate::bundle::main_file_text;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, SourceFile};
use crate::parse::{Parsed, parse};
use crate::read::ReadContext;
use crate::yaml::{self, YamlNode, YamlValue};

/// A pipeline file in the latest version.
#[derive(Debug, Clone, PartialEq)]
pub struct UpgradedFile {
    /// The version before the upgrade.
    pub from_version: u32,
    /// The new text, which is the old one if the file already had the latest version.
    pub text: String,
    pub parsed: Parsed,
    pub changes: Vec<StageChange>,
}

/// Upgrades `source` to the latest version of the file format.
///
/// # Errors
/// Returns the diagnostics of the result if it is invalid. Their locations also apply to `source`.
pub fn upgrade(file_name: &str, source: &str) -> Result<UpgradedFile, Vec<Diagnostic>> {
    let root = yaml::read(main_file_text(source)).ok();
    let Some((root, span)) = root.and_then(|root| version_1_span(&root).map(|span| (root, span)))
    else {
        let parsed = parse(file_name, source)?;
        let from_version = parsed.pipeline.version;
        return Ok(UpgradedFile { from_version, text: source.into(), parsed, changes: Vec::new() });
    };

    let is_aliased = count_scalars_at(&root, &span) != 1;
    let digit_offset =
        if is_aliased { None } else { source.get(span.clone()).and_then(|text| text.find('1')) };
    let Some(digit_offset) = digit_offset else {
        let mut cx = ReadContext::new(SourceFile::new(file_name, source));
        let message = "`version` cannot be rewritten, because an alias uses the same value";
        cx.error(Code::UnsupportedVersion, &span, message);
        cx.help("write `version: 1` without an anchor or alias, and upgrade again");
        return Err(cx.finish());
    };

    let mut text = source.to_owned();
    text.replace_range(span.start + digit_offset..=span.start + digit_offset, "2");
    let parsed = parse(file_name, &text)?;
    let changes = stage_changes(&parsed.pipeline);
    Ok(UpgradedFile { from_version: 1, text, parsed, changes })
}

/// Returns the location of the top-level `version`'s value, if that is 1.
fn version_1_span(root: &YamlNode) -> Option<Range<usize>> {
    let YamlValue::Map(entries) = &root.value else { return None };
    let node = &entries.iter().find(|entry| entry.key == "version")?.node;
    matches!(&node.value, YamlValue::Number(text) | YamlValue::Text(text) if text == "1")
        .then(|| node.span.clone())
}

/// Counts the values that are written at `span`. An alias has the span of its anchor's value.
fn count_scalars_at(node: &YamlNode, span: &Range<usize>) -> usize {
    match &node.value {
        YamlValue::List(items) => items.iter().map(|item| count_scalars_at(item, span)).sum(),
        YamlValue::Map(entries) => {
            entries.iter().map(|entry| count_scalars_at(&entry.node, span)).sum()
        }
        _ => usize::from(node.span == *span),
    }
}
