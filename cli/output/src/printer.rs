//! The one place that writes to stdout and stderr.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use runyard_errors::{CliError, CliErrorKind, Result};
use serde_json::Value;

use crate::color;
use crate::color::ColorChoice;
use crate::items::StreamingList;
use crate::look::RenderOptions;
use crate::progress_choice::ProgressChoice;
use crate::table::Table;
use crate::view::API_VERSION;
use crate::{OutputFormat, Printable, yaml};

/// Prints data and notes.
#[derive(Debug, Clone)]
pub struct Printer {
    pub format: Option<OutputFormat>,
    pub quiet: bool,
    /// Escape sequences of others are left alone.
    pub raw: bool,
    pub stdout_tty: bool,
    pub stderr_tty: bool,
    pub stderr_color: bool,
    /// Columns of the terminal; `None` where stderr is none.
    pub stderr_width: Option<u16>,
    pub progress: ProgressChoice,
    look: RenderOptions,
    /// How old the answers may be that are shown, in milliseconds; 0 if they are not.
    age_ms: Arc<AtomicU64>,
    /// The words for that, until they are said.
    age_note: Arc<Mutex<Option<String>>>,
}

/// What decides how to print, besides the terminal itself.
#[derive(Debug, Clone, Default)]
pub struct PrinterOptions {
    pub format: Option<OutputFormat>,
    pub quiet: bool,
    pub raw: bool,
    pub color: ColorChoice,
    pub progress: ProgressChoice,
}

impl Printer {
    /// A printer for this process's stdout and stderr.
    pub fn new(choices: PrinterOptions) -> Self {
        let var = |name: &str| std::env::var(name).ok();
        let stdout_tty = std::io::stdout().is_terminal();
        let stderr_tty = std::io::stderr().is_terminal();
        let wide = choices.format == Some(OutputFormat::Wide);
        let columns = var("COLUMNS").and_then(|text| text.parse().ok()).or_else(terminal_columns);
        Self {
            format: choices.format,
            quiet: choices.quiet,
            raw: choices.raw,
            stdout_tty,
            stderr_tty,
            stderr_width: columns.filter(|_| stderr_tty),
            stderr_color: color::enabled(choices.color, stderr_tty, var),
            progress: choices.progress,
            look: RenderOptions {
                now_ms: now_ms(),
                wide,
                width: columns.filter(|_| stdout_tty && !wide),
                color: color::enabled(choices.color, stdout_tty, var),
            },
            age_ms: Arc::default(),
            age_note: Arc::default(),
        }
    }

    /// What is shown from now on may be so old, because of `why`; documents say so, too. It is said before the first of it
    /// is shown: there may be nothing that follows.
    pub fn set_staleness(&self, why: &str, age_ms: u64) {
        self.age_ms.store(age_ms, Ordering::Relaxed);
        let seconds = age_ms.div_ceil(1_000);
        let note = format!("{why}what follows may be up to {seconds} s old");
        *self.age_note.lock().unwrap_or_else(PoisonError::into_inner) = Some(note);
    }

    fn print_staleness_note(&self) {
        let note = self.age_note.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(note) = note {
            self.warn(&note);
        }
    }

    /// Each document says what it is a document of, and how old that may be if it is not of now.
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

    /// How things look now.
    pub fn look(&self) -> RenderOptions {
        RenderOptions { now_ms: now_ms(), ..self.look.clone() }
    }

    /// Prints a thing in the format asked for.
    pub fn show(&self, thing: &dyn Printable) -> Result<()> {
        self.print_staleness_note();
        let look = self.look();
        let format = match &self.format {
            None if self.quiet => &OutputFormat::Name,
            None => &OutputFormat::Table,
            Some(format) => format,
        };
        let text = match format {
            OutputFormat::Table | OutputFormat::Wide => match thing.text(&look) {
                Some(text) => text,
                None => self.table(&thing.table(&look), &look),
            },
            OutputFormat::Json => pretty(&self.document(thing.json()?)),
            OutputFormat::Yaml => yaml::document(&self.document(thing.json()?)),
            OutputFormat::Jsonl => lines(&self.document(thing.json()?)),
            OutputFormat::Name => {
                thing.names().iter().map(|n| format!("{}\n", super::plain(n))).collect()
            }
            OutputFormat::Csv => thing.table(&look).csv(),
            OutputFormat::Template(template) => template.render(&self.document(thing.json()?))?,
            OutputFormat::Markdown => match thing.markdown(&look) {
                Some(text) => text,
                None => thing.table(&look).markdown(&look),
            },
        };
        self.data(text.as_bytes())
    }

    /// The answer of a verb that has nothing to show people beyond a note: one document for programs.
    pub fn answer(&self, value: &Value) -> Result<()> {
        let value = || self.document(value.clone());
        match &self.format {
            Some(OutputFormat::Json) => self.data(pretty(&value()).as_bytes()),
            Some(OutputFormat::Yaml) => self.data(yaml::document(&value()).as_bytes()),
            Some(OutputFormat::Jsonl) => self.data(lines(&value()).as_bytes()),
            Some(OutputFormat::Template(template)) => {
                self.data(template.render(&value())?.as_bytes())
            }
            _ => Ok(()),
        }
    }

    fn table(&self, table: &Table, look: &RenderOptions) -> String {
        if let Some(note) = table.empty_note() {
            self.note(note);
        }
        table.render(look)
    }

    /// Writes data.
    pub fn data(&self, bytes: &[u8]) -> Result<()> {
        self.print_staleness_note();
        let mut out = std::io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
            std::io::ErrorKind::BrokenPipe => {
                CliError::new(CliErrorKind::OutputClosed, "output closed")
            }
            _ => CliError::failed("cannot write to stdout").because(error),
        })
    }

    /// Says something that is not data; silent with `-q`.
    pub fn note(&self, text: &str) {
        if !self.quiet {
            self.warn(text);
        }
    }

    /// Says something that must not be missed.
    pub fn warn(&self, text: &str) {
        // Nobody is left to be told if stderr is closed.
        let _ = writeln!(std::io::stderr().lock(), "{text}");
    }

    /// The next useful command.
    pub fn next(&self, command: &str) {
        self.note(&format!("→ {command}"));
    }

    /// Shows parts that belong together: for programs one document, the first part's fields (or those
    /// under its key) and each further part under its own; for people one after another.
    pub fn show_parts(&self, parts: &[(&str, &dyn Printable)]) -> Result<()> {
        if !self.structured() {
            return parts.iter().try_for_each(|(_, part)| self.show(*part));
        }
        let mut document = serde_json::Map::new();
        for (key, part) in parts {
            match (key.is_empty(), part.json()?) {
                (true, Value::Object(fields)) => document.extend(fields),
                (_, value) => drop(document.insert((*key).to_owned(), value)),
            }
        }
        self.answer(&Value::Object(document))
    }

    /// Items that come one after another.
    pub fn items(&self) -> StreamingList {
        StreamingList::new(self.format.clone(), self.age_ms.load(Ordering::Relaxed))
    }

    /// For `-w`: what is printed again and again is no single document.
    pub fn may_repeat(&self) -> Result<()> {
        match self.format {
            Some(OutputFormat::Json | OutputFormat::Yaml) => {
                Err(CliError::usage("--watch prints again and again, which is no single document")
                    .help("-o jsonl prints a line each time"))
            }
            _ => Ok(()),
        }
    }

    /// Whether the format is one that is read as a value, not as a table or names.
    pub fn structured(&self) -> bool {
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

    /// Whether the format is one for programs.
    pub fn for_programs(&self) -> bool {
        !matches!(self.format, None | Some(OutputFormat::Table | OutputFormat::Wide))
    }
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Items of a list, or the thing itself, one a line.
fn lines(value: &Value) -> String {
    match value.get("items").and_then(|items| items.as_array()) {
        Some(items) => items.iter().map(|item| format!("{item}\n")).collect(),
        None => format!("{value}\n"),
    }
}

/// Returns the wall clock in milliseconds. In debug builds, tests can fix it with RUNYARD_NOW_MS.
pub fn now_ms() -> u64 {
    #[cfg(debug_assertions)]
    if let Some(fixed) = std::env::var("RUNYARD_NOW_MS").ok().and_then(|text| text.parse().ok()) {
        return fixed;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The width of the terminal on stderr or stdout.
fn terminal_columns() -> Option<u16> {
    use comfy_table::Table;
    Table::new().width()
}
