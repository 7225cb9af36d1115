//! The output formats, and the `Printable` trait that renders a value in each of them.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use prost_reflect::prost::Message;
use runyard_errors::Result;
use serde_json::Value;

use crate::render_options::RenderOptions;
use crate::table::Table;
use crate::template::Template;

/// The output format selected with `-o`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputFormat {
    Table,
    Wide,
    Json,
    Yaml,
    Name,
    Csv,
    Jsonl,
    Markdown,
    Template(Template),
}

/// The named formats, with their help text.
const FORMATS: [(&str, Option<&str>, OutputFormat); 8] = [
    ("table", None, OutputFormat::Table),
    ("wide", Some("A table with all columns"), OutputFormat::Wide),
    ("json", None, OutputFormat::Json),
    ("yaml", None, OutputFormat::Yaml),
    ("name", Some("Names only"), OutputFormat::Name),
    ("csv", None, OutputFormat::Csv),
    ("jsonl", Some("One JSON value per line"), OutputFormat::Jsonl),
    ("markdown", None, OutputFormat::Markdown),
];
const TEMPLATE_PREFIX: &str = "template=";

/// The clap value parser for `-o`.
#[derive(Debug, Clone)]
pub struct FormatParser;

impl TypedValueParser for FormatParser {
    type Value = OutputFormat;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> std::result::Result<OutputFormat, clap::Error> {
        let text = value.to_str().unwrap_or_default();
        if let Some(template) = text.strip_prefix(TEMPLATE_PREFIX) {
            return Template::parse(template).map(OutputFormat::Template).map_err(|reason| {
                let text = format!("-o {TEMPLATE_PREFIX}…: {reason}\n");
                clap::Error::raw(clap::error::ErrorKind::ValueValidation, text).with_cmd(command)
            });
        }

        let name_parser: PossibleValuesParser = self.possible_values().into_iter().flatten().into();
        let name = name_parser.parse_ref(command, argument, value)?;
        let entry = FORMATS.into_iter().find(|(format_name, ..)| *format_name == name);
        entry.map(|(.., format)| format).ok_or_else(|| {
            clap::Error::raw(
                clap::error::ErrorKind::InvalidValue,
                "specify the fields to print: -o template='{name} {state}'\n",
            )
            .with_cmd(command)
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let named_formats = FORMATS.iter().map(|(name, help, _)| {
            let value = PossibleValue::new(*name);
            match help {
                Some(help) => value.help(*help),
                None => value,
            }
        });
        let template = PossibleValue::new("template=TEXT")
            .help("Selected JSON fields, one line per item: template='{name} {state}'");
        Some(Box::new(named_formats.chain([template])))
    }
}

/// The protobuf package that defines the JSON output. Every document names it as `api_version`.
pub(crate) const API_VERSION: &str = "runyard.v1";

/// A value that can be printed in every output format.
pub trait Printable {
    /// Returns the documented, stable JSON form.
    fn json(&self) -> Result<Value>;
    /// Returns the human-readable table.
    fn table(&self, options: &RenderOptions) -> Table;
    /// Returns the names for `-o name`, which other commands accept as arguments.
    fn names(&self) -> Vec<String>;
    /// Returns human-readable text to print instead of the table, if any.
    fn text(&self, _options: &RenderOptions) -> Option<String> {
        None
    }
    /// Returns Markdown to print instead of the table, if any.
    fn markdown(&self, _options: &RenderOptions) -> Option<String> {
        None
    }
}

/// Converts a `runyard.v1` protobuf message to JSON.
pub fn json_of(name: &str, message: &impl Message) -> Result<Value> {
    Ok(runyard_proto::to_json(&format!("runyard.v1.{name}"), message)?)
}
