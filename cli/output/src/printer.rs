//! The `Printer`, through which commands write to stdout and stderr.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_errors::{CliError, CliErrorKind, Result};
use serde_json::Value;

use crate::color;
use crate::color::ColorChoice;
use crate::items::StreamingList;
use crate::progress_choice::ProgressChoice;
use crate::render_options::RenderOptions;
use crate::table::Table;
use crate::view::API_VERSION;
use crate::{OutputFormat, Printable, yaml};

/// Prints data to stdout and notes to stderr.
#[derive(Debug, Clone)]
pub struct Printer {
    pub format: Option<OutputFormat>,
    pub quiet: bool,
    /// Whether escape sequences in untrusted text are passed through.
    pub keeps_escapes: bool,
    pub stdout_tty: bool,
    pub stderr_tty: bool,
    pub stderr_color: bool,
    /// The terminal's width, or `None` if stderr is not a terminal.
    pub stderr_width: Option<u16>,
    pub progress: ProgressChoice,
    render_options: RenderOptions,
    /// Maximum staleness of the data shown, in milliseconds; 0 if it is current.
    age_ms: Arc<AtomicU64>,
    /// The staleness warning, until it has been printed.
    staleness_note: Arc<Mutex<Option<String>>>,
}

/// The user's output settings.
#[derive(Debug, Clone, Default)]
pub struct PrinterOptions {
    pub format: Option<OutputFormat>,
    pub quiet: bool,
    /// Whether to pass escape sequences in untrusted text through.
    pub raw: bool,
    pub color: ColorChoice,
    pub progress: ProgressChoice,
}

impl Printer {
    /// Creates a printer for this process's stdout and stderr.
    pub fn new(options: PrinterOptions) -> Self {
        let var = |name: &str| std::env::var(name).ok();
        let stdout_tty = std::io::stdout().is_terminal();
        let stderr_tty = std::io::stderr().is_terminal();
        let is_wide = matches!(options.format, Some(OutputFormat::Wide | OutputFormat::Csv));
        let columns = var("COLUMNS").and_then(|text| text.parse().ok()).or_else(terminal_columns);

        Self {
            format: options.format,
            quiet: options.quiet,
            keeps_escapes: options.raw,
            stdout_tty,
            stderr_tty,
            stderr_width: if stderr_tty { columns } else { None },
            stderr_color: color::enabled(options.color, stderr_tty, var),
            progress: options.progress,
            render_options: RenderOptions {
                now_ms: now_ms(),
                wide: is_wide,
                width: if stdout_tty && !is_wide { columns } else { None },
                color: color::enabled(options.color, stdout_tty, var),
            },
            age_ms: Arc::default(),
            staleness_note: Arc::default(),
        }
    }

    /// Marks later output as up to `age_ms` old. `reason_prefix` starts the warning about it.
    /// Structured documents get an `age_ms` field.
    ///
    /// The warning is deferred until the first output, because there may be none.
    pub fn set_staleness(&self, reason_prefix: &str, age_ms: u64) {
        self.age_ms.store(age_ms, Ordering::Relaxed);
        let seconds = age_ms.div_ceil(1_000);
        let note = format!("{reason_prefix}this output may be up to {seconds} s old");
        *self.staleness_note.lock().unwrap_or_else(PoisonError::into_inner) = Some(note);
    }

    fn print_staleness_note(&self) {
        let note = self.staleness_note.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(note) = note {
            self.warn(&note);
        }
    }

    /// Adds `api_version` to a document, and `age_ms` if the data is stale.
    fn document(&self, mut value: Value) -> Value {
        if let Some(map) = value.as_object_mut() {
            map.entry("api_version").or_insert_with(|| API_VERSION.into());
            match self.age_ms.load(Ordering::Relaxed) {
                0 => {}
                age_ms => drop(map.insert("age_ms".into(), age_ms.into())),
            }
        }
        value
    }

    /// Returns the render options, with the current time.
    pub fn render_options(&self) -> RenderOptions {
        RenderOptions { now_ms: now_ms(), ..self.render_options.clone() }
    }

    /// Prints a value in the selected format.
    pub fn show(&self, printable: &dyn Printable) -> Result<()> {
        self.print_staleness_note();
        let options = self.render_options();
        let format = match &self.format {
            None if self.quiet => &OutputFormat::Name,
            None => &OutputFormat::Table,
            Some(format) => format,
        };

        let text = match format {
            OutputFormat::Table | OutputFormat::Wide => match printable.text(&options) {
                Some(text) => text,
                None => self.table(&printable.table(&options), &options),
            },
            OutputFormat::Json => pretty_json(&self.document(printable.json()?)),
            OutputFormat::Yaml => yaml::document(&self.document(printable.json()?)),
            OutputFormat::Jsonl => json_lines(&self.document(printable.json()?)),
            OutputFormat::Name => printable
                .names()
                .iter()
                .map(|name| format!("{}\n", super::escape_controls(name)))
                .collect(),
            OutputFormat::Csv => printable.table(&options).csv(),
            OutputFormat::Template(template) => {
                template.render(&self.document(printable.json()?))?
            }
            OutputFormat::Markdown => match printable.markdown(&options) {
                Some(text) => text,
                None => printable.table(&options).markdown(&options),
            },
        };

        self.write_stdout(text.as_bytes())
    }

    /// Prints `value` only if a structured format was selected. For commands whose human-readable
    /// output is just a note.
    pub fn show_if_structured(&self, value: &Value) -> Result<()> {
        let value = || self.document(value.clone());
        match &self.format {
            Some(OutputFormat::Json) => self.write_stdout(pretty_json(&value()).as_bytes()),
            Some(OutputFormat::Yaml) => self.write_stdout(yaml::document(&value()).as_bytes()),
            Some(OutputFormat::Jsonl) => self.write_stdout(json_lines(&value()).as_bytes()),
            Some(OutputFormat::Template(template)) => {
                self.write_stdout(template.render(&value())?.as_bytes())
            }
            _ => Ok(()),
        }
    }

    fn table(&self, table: &Table, options: &RenderOptions) -> String {
        if let Some(note) = table.empty_note() {
            self.note(note);
        }
        table.render(options)
    }

    /// Writes bytes to stdout.
    pub fn write_stdout(&self, bytes: &[u8]) -> Result<()> {
        self.print_staleness_note();
        let mut out = std::io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
            std::io::ErrorKind::BrokenPipe => {
                CliError::new(CliErrorKind::OutputClosed, "output closed")
            }
            _ => CliError::failed("failed to write to stdout").because(error),
        })
    }

    /// Prints a note to stderr, unless `-q` is set.
    pub fn note(&self, text: &str) {
        if !self.quiet {
            self.warn(text);
        }
    }

    /// Prints a message to stderr, even with `-q`.
    pub fn warn(&self, text: &str) {
        // If stderr is closed, there is nowhere to report the failure.
        let _ = writeln!(std::io::stderr().lock(), "{text}");
    }

    /// Suggests the next command to run.
    pub fn suggest_command(&self, command: &str) {
        self.note(&format!("→ {command}"));
    }

    /// Prints related parts one after another, or as one document in a structured format. In the
    /// document, each part appears under its key; a part with an empty key is merged into the top
    /// level.
    pub fn show_parts(&self, parts: &[(&str, &dyn Printable)]) -> Result<()> {
        if !self.is_structured_format() {
            return parts.iter().try_for_each(|(_, part)| self.show(*part));
        }

        let mut document = serde_json::Map::new();
        for (key, part) in parts {
            match part.json()? {
                Value::Object(fields) if key.is_empty() => document.extend(fields),
                value => drop(document.insert((*key).to_owned(), value)),
            }
        }
        self.show_if_structured(&Value::Object(document))
    }

    /// Starts a streaming list in the selected format.
    pub fn streaming_list(&self) -> StreamingList {
        StreamingList::new(self.format.clone(), self.age_ms.load(Ordering::Relaxed))
    }

    /// Checks that the format works with `--watch`. JSON and YAML do not, because repeated output
    /// is not a single document.
    pub fn check_watch_format(&self) -> Result<()> {
        match self.format {
            Some(OutputFormat::Json | OutputFormat::Yaml) => Err(CliError::usage(
                "--watch cannot be used with -o json or -o yaml, which print a single document",
            )
            .help("use -o jsonl to print one line per update")),
            _ => Ok(()),
        }
    }

    /// Returns whether the format is JSON, JSON Lines, YAML or a template.
    pub fn is_structured_format(&self) -> bool {
        matches!(
            self.format,
            Some(
                OutputFormat::Json
                    | OutputFormat::Yaml
                    | OutputFormat::Jsonl
                    | OutputFormat::Template(_)
            )
        )
    }

    /// Returns whether the format is anything other than a table for humans.
    pub fn is_machine_readable(&self) -> bool {
        !matches!(self.format, None | Some(OutputFormat::Table | OutputFormat::Wide))
    }

    /// Returns a list's default limit if a person reads the output. A program gets no limit, because
    /// it would mistake a truncated list for the complete one.
    pub fn default_limit<T>(&self, limit: T) -> Option<T> {
        let is_for_people = match &self.format {
            None => !self.quiet,
            Some(OutputFormat::Markdown) => true,
            Some(_) => !self.is_machine_readable(),
        };
        is_for_people.then_some(limit)
    }
}

fn pretty_json(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Formats a value as JSON Lines: one line per item of a list, or a single line otherwise.
fn json_lines(value: &Value) -> String {
    match value.get("items").and_then(|items| items.as_array()) {
        Some(items) => items.iter().map(|item| format!("{item}\n")).collect(),
        None => format!("{value}\n"),
    }
}

/// Returns the wall clock in milliseconds. In debug builds, tests can fix it with `RUNYARD_NOW_MS`.
pub fn now_ms() -> u64 {
    #[cfg(debug_assertions)]
    if let Some(fixed) = std::env::var("RUNYARD_NOW_MS").ok().and_then(|text| text.parse().ok()) {
        return fixed;
    }
    runyard_support::wall_ms()
}

/// Returns the width of the terminal on stderr or stdout.
fn terminal_columns() -> Option<u16> {
    use comfy_table::Table;
    Table::new().width()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printer(format: Option<OutputFormat>, quiet: bool) -> Printer {
        Printer::new(PrinterOptions { format, quiet, ..PrinterOptions::default() })
    }

    #[test]
    fn only_output_for_people_has_a_default_limit() {
        use OutputFormat::{Csv, Json, Jsonl, Markdown, Name, Wide, Yaml};
        for format in [None, Some(OutputFormat::Table), Some(Wide), Some(Markdown)] {
            assert_eq!(printer(format, false).default_limit(10), Some(10));
        }
        for format in [Csv, Json, Jsonl, Name, Yaml] {
            assert_eq!(printer(Some(format), false).default_limit(10), None);
        }
        assert_eq!(printer(None, true).default_limit(10), None);
    }

    #[test]
    fn csv_has_what_a_wide_table_has() {
        let options = printer(Some(OutputFormat::Csv), false).render_options();
        assert_eq!((options.wide, options.width), (true, None));
    }
}
