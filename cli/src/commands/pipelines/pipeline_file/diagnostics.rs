//! Renders a pipeline file's diagnostics as annotated source, JSON, GitHub annotations or SARIF.

use miette::{GraphicalReportHandler, GraphicalTheme, LabeledSpan, MietteDiagnostic, Report};
use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::escape_controls;
use runyard_pipeline::{Diagnostic, Severity};
use serde_json::{Value, json};

use super::clip::ClippedSource;

/// Output format for diagnostics, selected with `--format`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DiagnosticFormat {
    /// Annotated source, on stderr
    #[default]
    Human,
    /// A JSON list, on stdout
    Json,
    /// GitHub Actions workflow commands that annotate a pull request
    Github,
    /// SARIF 2.1.0
    Sarif,
}

/// Prints the diagnostics of the file `name`, whose source is `text`, in the given format.
pub(super) fn print(
    env: &CommandContext,
    format: DiagnosticFormat,
    name: &str,
    text: &str,
    diagnostics: &[Diagnostic],
) -> Result<()> {
    match format {
        DiagnosticFormat::Human => {
            for diagnostic in diagnostics {
                let printer = &env.printer;
                let width = usize::from(printer.stderr_width.unwrap_or(WIDTH)).max(WIDTH_MIN);
                printer.warn(
                    render_annotated(name, text, diagnostic, printer.stderr_color, width)
                        .trim_end(),
                );
            }
            Ok(())
        }
        DiagnosticFormat::Json => {
            env.printer.write_stdout(format!("{:#}\n", diagnostics_json(diagnostics)).as_bytes())
        }
        DiagnosticFormat::Github => {
            let lines: String = diagnostics
                .iter()
                .map(|diagnostic| format_github_annotation(name, diagnostic))
                .collect();
            env.printer.write_stdout(lines.as_bytes())
        }
        DiagnosticFormat::Sarif => env
            .printer
            .write_stdout(format!("{:#}\n", build_sarif_report(name, diagnostics)).as_bytes()),
    }
}

/// Returns the JSON document that lists diagnostics.
fn diagnostics_json(diagnostics: &[Diagnostic]) -> Value {
    // Other lists give their Raft index here. This one does not come from the cluster.
    json!({ "api_version": "runyard.v1", "index": 0, "items": diagnostics })
}

/// Report width in columns when stderr is not a terminal. `WIDTH_MIN` is the minimum width.
const WIDTH: u16 = 100;
const WIDTH_MIN: usize = 40;

/// Renders a diagnostic with its source location underlined, `width` columns wide.
fn render_annotated(
    name: &str,
    text: &str,
    diagnostic: &Diagnostic,
    color: bool,
    width: usize,
) -> String {
    // The graphical report can show only one file.
    let is_in_one_file = diagnostic.labels.windows(2).all(|pair| pair[0].file == pair[1].file);
    if !diagnostic.shows_source() || !is_in_one_file {
        return diagnostic.render(text);
    }

    let name = file_name(name, diagnostic);
    let file_text = diagnostic.labels.first().map_or(text, |label| label.file_text(text));
    let spans: Vec<_> = diagnostic.labels.iter().map(|label| label.span.clone()).collect();
    let last_line_number = diagnostic.labels.iter().map(|label| label.line + 1).max().unwrap_or(1);
    // Leave space for the gutter: the line number, a vertical rule and padding.
    let columns = width.saturating_sub(last_line_number.to_string().len() + 6);
    let source =
        ClippedSource::new(&escape_controls(name), &mask_control_chars(file_text), &spans, columns);
    let labels: Vec<LabeledSpan> = diagnostic
        .labels
        .iter()
        .zip(&source.spans)
        .map(|(label, span)| {
            let text = (!label.text.is_empty()).then(|| escape_controls(&label.text));
            LabeledSpan::new(text, span.start, span.len())
        })
        .collect();

    let mut annotated = MietteDiagnostic::new(escape_controls(&diagnostic.message))
        .with_code(diagnostic.code.to_string())
        .with_severity(match diagnostic.severity {
            Severity::Error => miette::Severity::Error,
            Severity::Warning => miette::Severity::Warning,
        })
        .with_labels(labels);
    if let Some(help) = &diagnostic.help {
        annotated = annotated.with_help(escape_controls(help));
    }
    let report = Report::new(annotated).with_source_code(source);

    let theme = if color { GraphicalTheme::unicode() } else { GraphicalTheme::unicode_nocolor() };
    let mut out = String::new();
    let handler = GraphicalReportHandler::new_themed(theme)
        .with_links(false)
        .with_context_lines(1)
        .with_width(width)
        .without_syntax_highlighting();
    match handler.render_report(&mut out, report.as_ref()) {
        Ok(()) => out,
        // Fall back to plain text if the graphical report cannot be rendered.
        Err(_) => diagnostic.render(text),
    }
}

/// Replaces terminal control characters in the source with `?`. Byte offsets are preserved, so
/// spans stay valid.
fn mask_control_chars(text: &str) -> String {
    text.chars()
        .flat_map(|c| {
            // The escaping function leaves every other character unchanged.
            let is_control = c != '\n'
                && c != '\t'
                && !escape_controls(c.encode_utf8(&mut [0; 4])).starts_with(c);
            let width = if is_control { c.len_utf8() } else { 1 };
            std::iter::repeat_n(if is_control { '?' } else { c }, width)
        })
        .collect()
}

/// Formats a diagnostic as a GitHub workflow command:
/// `::error file=…,line=…,col=…,title=…::message`.
fn format_github_annotation(name: &str, diagnostic: &Diagnostic) -> String {
    let level = match diagnostic.severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
    };
    let (line, column) = line_and_column(diagnostic);
    let message = match &diagnostic.help {
        Some(help) => format!("{}. {help}", diagnostic.message),
        None => diagnostic.message.clone(),
    };

    let escaped = |text: &str| text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A");
    let property = |text: &str| escaped(text).replace(':', "%3A").replace(',', "%2C");
    format!(
        "::{level} file={},line={line},col={column},title={}::{}\n",
        property(file_name(name, diagnostic)),
        diagnostic.code,
        escaped(&message)
    )
}

/// Returns the name of the file that a diagnostic is about: `main_file`, or an imported one.
fn file_name<'a>(main_file: &'a str, diagnostic: &'a Diagnostic) -> &'a str {
    diagnostic.labels.first().and_then(|label| label.file.as_deref()).unwrap_or(main_file)
}

fn line_and_column(diagnostic: &Diagnostic) -> (u32, u32) {
    diagnostic.labels.first().map_or((1, 1), |label| (label.line, label.column))
}

fn build_sarif_report(name: &str, diagnostics: &[Diagnostic]) -> Value {
    let results: Vec<Value> = diagnostics
        .iter()
        .map(|diagnostic| {
            let (line, column) = line_and_column(diagnostic);
            json!({
                "ruleId": diagnostic.code.to_string(),
                "level": match diagnostic.severity {
                    Severity::Error => "error",
                    Severity::Warning => "warning",
                },
                "message": { "text": diagnostic.message },
                "locations": [{ "physicalLocation": {
                    "artifactLocation": { "uri": file_name(name, diagnostic) },
                    "region": { "startLine": line, "startColumn": column },
                }}],
            })
        })
        .collect();

    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": { "driver": { "name": "runyard", "version": env!("CARGO_PKG_VERSION") } },
            "results": results,
        }],
    })
}

#[cfg(test)]
mod tests;
