//! Rewrites a file in a newer version. Only the version's digit changes, so comments,
//! formatting and line endings stay as they are.

use std::ops::Range;

use super::changes::{StageChange, stage_changes};
use crate::bundle::main_file_text;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, SourceFile};
use crate::model::Pipeline;
use crate::parse::{Parsed, parse};
use crate::read::ReadContext;
use crate::yaml::{self, YamlNode, YamlValue};

/// A pipeline file after an upgrade.
#[derive(Debug, Clone, PartialEq)]
pub struct UpgradedFile {
    /// The version before the upgrade.
    pub from_version: u32,
    /// The new text, which is the old one if the file needed no upgrade.
    pub text: String,
    pub parsed: Parsed,
    pub changes: Vec<StageChange>,
}

/// Upgrades `source` to version 2 of the file format.
///
/// # Errors
/// Fails like [`upgrade_to`].
pub fn upgrade(file_name: &str, source: &str) -> Result<UpgradedFile, Vec<Diagnostic>> {
    upgrade_to(file_name, source, 2)
}

/// Upgrades `source` to `version` of the file format, unless it has that version or a later one.
///
/// # Errors
/// Returns the diagnostics of the result if it is invalid. Their locations also apply to `source`.
pub fn upgrade_to(
    file_name: &str,
    source: &str,
    version: u32,
) -> Result<UpgradedFile, Vec<Diagnostic>> {
    let root = yaml::read(main_file_text(source)).ok();
    let older = root.as_ref().and_then(written_version).filter(|(written, _)| *written < version);
    let Some((root, (from_version, span))) = root.zip(older) else {
        let parsed = parse(file_name, source)?;
        let from_version = parsed.pipeline.version;
        return Ok(UpgradedFile { from_version, text: source.into(), parsed, changes: Vec::new() });
    };

    let is_aliased = count_scalars_at(&root, &span) != 1;
    let digit_offset = source.get(span.clone()).and_then(|it| it.find(&from_version.to_string()));
    let Some(digit_offset) = digit_offset.filter(|_| !is_aliased) else {
        let mut cx = ReadContext::new(SourceFile::new(file_name, source));
        let message = "`version` cannot be rewritten, because an alias uses the same value";
        cx.error(Code::UnsupportedVersion, &span, message);
        cx.help(format!(
            "write `version: {from_version}` without an anchor or alias, and upgrade again"
        ));
        return Err(cx.finish());
    };

    let mut text = source.to_owned();
    text.replace_range(span.start + digit_offset..=span.start + digit_offset, &version.to_string());
    let parsed = parse(file_name, &text)?;
    let changes = stage_changes(&parsed.pipeline, from_version);
    Ok(UpgradedFile { from_version, text, parsed, changes })
}

/// Returns the top-level `version` and the location of its value, if it is a supported one.
fn written_version(root: &YamlNode) -> Option<(u32, Range<usize>)> {
    let YamlValue::Map(entries) = &root.value else { return None };
    let node = &entries.iter().find(|entry| entry.key == "version")?.node;
    let (YamlValue::Number(text) | YamlValue::Text(text)) = &node.value else { return None };
    let version = (1..=Pipeline::LATEST_VERSION).find(|version| version.to_string() == *text)?;
    Some((version, node.span.clone()))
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
