//! `runyard validate`: checks a pipeline file without contacting a cluster.

mod triggers;

use std::collections::BTreeSet;
use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{OutputFormat, count, escape_controls};
use runyard_pipeline::{Diagnostic, Severity, untrusted_label_warnings};

use super::pipeline_file::{self, DiagnosticFormat};
use crate::commands::runs::run::snapshot_warnings;

/// Arguments of `runyard validate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pipeline file; `-` reads from stdin
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Treat warnings as errors, except RY0124, RY0513, those from RY0518 on, and those without a code
    #[arg(long)]
    strict: bool,
    /// Output format for errors and warnings
    #[arg(long, value_name = "FORMAT", value_enum)]
    format: Option<DiagnosticFormat>,
}

/// Runs `runyard validate`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let wants_json = env.printer.format == Some(OutputFormat::Json);
    let format = args.format.unwrap_or(if wants_json {
        DiagnosticFormat::Json
    } else {
        DiagnosticFormat::Human
    });
    let file = pipeline_file::load(env, args.file.as_deref(), format)?;

    let no_stage_filter: &[String] = &[];
    let missing_input_severity = Severity::Warning;
    let (advisory_findings, findings): (Vec<_>, Vec<_>) = file
        .findings(no_stage_filter, missing_input_severity)
        .into_iter()
        .partition(|finding| finding.severity == Severity::Warning && !finding.code.fails_strict());
    let strict_warnings = if args.strict { findings.len() } else { 0 };
    file.report_findings(env, format, &findings)?;

    // These go to stderr in every format: the files next to the pipeline differ between checkouts,
    // and a file that earlier releases found clean must keep its empty `items`.
    let mut advisories = snapshot_warnings(&file, no_stage_filter).map_err(CliError::usage)?;
    advisories.extend(untrusted_label_warnings(&file.pipeline, &BTreeSet::new()));
    advisories.extend(advisory_findings.iter().map(|Diagnostic { message, code, .. }| {
        format!("{message}; see `runyard explain {code}`")
    }));
    let trigger_findings = triggers::inspect(&file).await;
    advisories.extend(trigger_findings.warnings);
    if let Some(note) = trigger_findings.note {
        env.printer.note(&escape_controls(&note));
    }
    for warning in &advisories {
        env.printer.warn(&format!("warning: {}", escape_controls(warning)));
    }

    if strict_warnings > 0 {
        let warnings = count(strict_warnings as u64, "warning");
        return Err(CliError::usage(format!("`{}` has {warnings}", file.name()))
            .help("--strict treats warnings as errors"));
    }

    let stages = count(file.pipeline.stages.len() as u64, "stage");
    let warnings = count((findings.len() + advisories.len()) as u64, "warning");
    env.printer.note(&format!("✓ {} is valid: {stages}, {warnings}", file.name()));
    env.printer.suggest_command(&file.command_line("plan"));
    Ok(ExitOutcome::OK)
}
