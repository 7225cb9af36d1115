//! Converts a W&B sweep file into the command and the `tune:` block of a stage.
//!
//! The settings are rearranged as a YAML tree that keeps the W&B file's spans, and are checked by
//! the reader of `tune:`. An error therefore points into the W&B file.

mod command;
mod parameters;
mod settings;

use std::collections::BTreeMap;
use std::ops::Range;

use crate::codes::Code;
use crate::diagnostic::{Diagnostic, SourceFile, excerpt};
use crate::lookalikes;
use crate::model::{Args, Distribution, TuneMethod, TuneParameter};
use crate::read::{self, ReadContext};
use crate::yaml::{self, MapEntry, YamlNode, YamlValue};

/// The keys that are converted.
const CONVERTED_KEYS: &[&str] =
    &["program", "command", "method", "metric", "parameters", "early_terminate", "run_cap"];
/// The keys that only label a sweep in W&B.
const LABEL_KEYS: &[&str] = &["name", "description", "project", "entity", "kind", "apiVersion"];

/// A W&B sweep, as the parts of a stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WandbSweep {
    /// The training script, if the file names one.
    pub program: Option<String>,
    /// The shell command in pieces, to be joined with spaces. Empty if the file has none.
    pub run: Vec<String>,
    pub args: Option<Args>,
    /// The lines of the value of `tune:`, without indentation.
    pub tune: Vec<String>,
    /// What could not be carried over or must be checked, each with its remedy.
    pub gaps: Vec<String>,
    /// Differences that need no action.
    pub notes: Vec<String>,
}

/// The messages to the user about a conversion: the `gaps` and `notes` of [`WandbSweep`].
#[derive(Debug, Default)]
struct ConversionRemarks {
    action_items: Vec<String>,
    notes: Vec<String>,
}

/// Converts the text of a W&B sweep file. `file_name` is used only in diagnostics.
///
/// # Errors
/// Returns all diagnostics if the file is invalid, or describes a sweep that `tune:` would reject.
pub fn convert_wandb_sweep(file_name: &str, source: &str) -> Result<WandbSweep, Vec<Diagnostic>> {
    convert_verbatim(file_name, source).map_err(|diagnostics| {
        let diagnose = |text: &str| convert_verbatim(file_name, text).err().unwrap_or_default();
        let lookalike_errors =
            lookalikes::find_character_errors(file_name, source, &diagnostics, diagnose);
        if lookalike_errors.is_empty() { diagnostics } else { lookalike_errors }
    })
}

fn convert_verbatim(file_name: &str, source: &str) -> Result<WandbSweep, Vec<Diagnostic>> {
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    let sweep = match yaml::read(source) {
        Ok(root) => convert(&mut cx, &root),
        Err(error) => {
            cx.error(error.code, &error.span, error.message);
            None
        }
    };

    let mut sweep = match sweep {
        Some(sweep) if !cx.has_errors() => sweep,
        _ => return Err(cx.finish()),
    };
    for warning in cx.finish() {
        sweep.gaps.push(format!("{}: {}", warning.message, warning.help.unwrap_or_default()));
    }
    Ok(sweep)
}

fn convert(cx: &mut ReadContext<'_>, root: &YamlNode) -> Option<WandbSweep> {
    let root_entries = cx.entries(root, "a W&B sweep file")?;
    let mut remarks = ConversionRemarks::default();
    let Some(original_parameters) = field(root_entries, "parameters") else {
        cx.error(Code::MissingKey, &root.span, "the file has no `parameters` at its top level");
        cx.help("pass the file that you would give to `wandb sweep`");
        return None;
    };

    for entry in root_entries.iter().filter(|entry| !CONVERTED_KEYS.contains(&entry.key.as_str())) {
        let key = excerpt(&entry.key);
        if LABEL_KEYS.contains(&entry.key.as_str()) {
            remarks.notes.push(format!("`{key}` only labels the sweep in W&B, and is left out"));
        } else {
            remarks
                .action_items
                .push(format!("`{key}` was not carried over: check whether you need it"));
        }
    }

    let program = field(root_entries, "program").and_then(|node| cx.non_blank(node, "`program`"));
    let template = command::CommandTemplate::read(cx, root_entries, program, &mut remarks);
    let program = program.or_else(|| template.script()).map(str::to_owned);

    let mut tune = settings::settings(cx, root_entries, &root.span, &mut remarks);
    // The spelling is how the command expects values such as booleans to be written.
    let parameters =
        parameters::with_value_spelling(cx.source.text, original_parameters, template.spelling());
    tune.push(new_entry("parameters", &original_parameters.span, parameters.value.clone()));
    let node = YamlNode { span: root.span.clone(), value: YamlValue::Map(tune.clone()) };
    // Only `budget` needs GPUs, and W&B has no such key.
    let has_gpus = false;
    let mut unused_spans = BTreeMap::new();
    let validated_tune = read::read_tune(cx, &node, has_gpus, &mut unused_spans)?;

    let is_range =
        |parameter: &&TuneParameter| matches!(parameter.distribution, Distribution::Uniform { .. });
    if let Some(range_parameter) = validated_tune.parameters.iter().find(is_range)
        && validated_tune.method == TuneMethod::Grid
    {
        remarks.action_items.push(format!(
            "the grid tries each multiple of `q` in the range of `{}`, whereas W&B steps from `min` and \
             omits `max`: list its `values` if that matters",
            range_parameter.written_name()
        ));
    }
    if validated_tune.parameters.iter().any(|parameter| !parameter.when.is_empty()) {
        cx.error(Code::UnknownKey, &original_parameters.span, "`when` is not a key of a W&B sweep");
        cx.help("remove it, and add it to the generated pipeline");
    }

    let flat_parameters = parameters::flattened(&parameters, &mut remarks);
    let (run, args) = template.render(&validated_tune, &flat_parameters, &mut remarks);
    let settings = tune.iter().filter(|entry| entry.key != "parameters");
    let mut lines: Vec<_> = settings.map(|entry| format_entry(&entry.key, &entry.node)).collect();
    lines.push("parameters:".to_owned());
    lines.extend(
        flat_parameters.iter().map(|(name, node)| format!("  {}", format_entry(name, node))),
    );
    Some(WandbSweep {
        program,
        run,
        args,
        tune: lines,
        gaps: remarks.action_items,
        notes: remarks.notes,
    })
}

/// Returns the value of a key, treating an empty value as absent.
fn field<'n>(entries: &'n [MapEntry], key: &str) -> Option<&'n YamlNode> {
    let node = entries.iter().find(|entry| entry.key == key).map(|entry| &entry.node);
    node.filter(|node| !matches!(node.value, YamlValue::Null))
}

/// Builds a map entry that diagnostics attribute to `span`.
fn new_entry(key: &str, span: &Range<usize>, value: YamlValue) -> MapEntry {
    let node = YamlNode { span: span.clone(), value };
    MapEntry { key: key.to_owned(), key_span: span.clone(), node }
}

fn format_entry(key: &str, node: &YamlNode) -> String {
    format!("{}: {}", format_string(key), format_flow(node))
}

/// Formats a node as YAML on one line. Unlike a serializer, it keeps numbers as written.
fn format_flow(node: &YamlNode) -> String {
    match &node.value {
        YamlValue::Null => "null".to_owned(),
        YamlValue::Bool(value) => value.to_string(),
        YamlValue::Number(text) => text.clone(),
        YamlValue::Text(text) => format_string(text),
        YamlValue::List(items) => {
            format!("[{}]", items.iter().map(format_flow).collect::<Vec<_>>().join(", "))
        }
        YamlValue::Map(entries) => {
            let entries: Vec<_> =
                entries.iter().map(|entry| format_entry(&entry.key, &entry.node)).collect();
            format!("{{ {} }}", entries.join(", "))
        }
    }
}

/// Formats a string without quotes if YAML reads it back as that string.
fn format_string(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./".contains(&b))
        && !["true", "false", "null"].contains(&text.to_ascii_lowercase().as_str());
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}
