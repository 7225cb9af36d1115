//! Prints the demo's narration: explanations, and events stamped with the elapsed time.

use std::sync::Arc;
use std::time::Instant;

use anstyle::{AnsiColor, Style};
use runyard_errors::Result;
use runyard_output::{Printer, Tone, escape_controls};

/// Prints the narration. It goes to stdout because it is the command's main output.
#[derive(Debug, Clone)]
pub(super) struct Narrator {
    printer: Printer,
    started_at: Arc<Instant>,
    color: bool,
}

impl Narrator {
    pub(super) fn new(printer: &Printer) -> Self {
        Self {
            printer: printer.clone(),
            started_at: Arc::new(Instant::now()),
            color: printer.render_options().color,
        }
    }

    /// Returns the seconds since the demo started.
    pub(super) fn elapsed_seconds(&self) -> f64 {
        self.started_at.elapsed().as_secs_f64()
    }

    pub(super) fn heading(&self, text: &str) -> Result<()> {
        self.print_verbatim(&format!("\n{}\n", self.styled(text, Style::new().bold())))
    }

    /// Prints explanatory text.
    pub(super) fn say(&self, text: &str) -> Result<()> {
        let lines = text.lines().map(|line| format!("  {line}\n"));
        self.print_verbatim(&lines.collect::<String>())
    }

    /// Prints an event with the elapsed time and the glyph for `tone`.
    pub(super) fn event(&self, tone: Tone, text: &str) -> Result<()> {
        let style = if self.color { tone.style() } else { Style::new() };
        let timestamp = self.dim(&format!("{:6.1} s", self.elapsed_seconds()));
        self.print_verbatim(&format!("{timestamp}  {style}{}{style:#} {text}\n", tone.glyph()))
    }

    /// Prints a line of output from a stage or a node.
    pub(super) fn quote(&self, source: &str, line: &str) -> Result<()> {
        let timestamp = format!("{:6.1} s", self.elapsed_seconds());
        self.print_verbatim(&format!(
            "{}\n",
            self.dim(&format!("{timestamp}    {source} │ {}", escape_controls(line)))
        ))
    }

    /// Prints an indented block of text.
    pub(super) fn block(&self, text: &str) -> Result<()> {
        let lines =
            text.trim_end().lines().map(|line| format!("      {}\n", escape_controls(line)));
        self.print_verbatim(&lines.collect::<String>())
    }

    pub(super) fn print_verbatim(&self, text: &str) -> Result<()> {
        self.printer.write_stdout(text.as_bytes())
    }

    pub(super) fn dim(&self, text: &str) -> String {
        self.styled(text, Style::new().fg_color(Some(AnsiColor::BrightBlack.into())))
    }

    fn styled(&self, text: &str, style: Style) -> String {
        if self.color { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }
}
