//! `runyard validate`: checks a pipeline file without contacting a cluster.

mod triggers;
mod upgrade;

use std::collections::BTreeSet;
use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{OutputFormat, count, escape_controls};
use runyard_pipeline::{Diagnostic, Pipeline, Severity, untrusted_label_warnings};

use super::pipeline_file::{self, DiagnosticFormat, PipelineFile};
use super::ungated_deploys::ungated_deploy_warnings;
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
    /// Rewrite an older file as version 2, or that of --to, and list what changes in each stage
    #[arg(long)]
    upgrade: bool,
    /// Version that --upgrade writes: 2 or 3 [default: 2]
    #[arg(long, value_name = "N", requires = "upgrade",
          value_parser = clap::value_parser!(u32).range(2..=i64::from(Pipeline::LATEST_VERSION)))]
    to: Option<u32>,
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
    let (file, upgrade) = if args.upgrade {
        upgrade::load(env, args.file.as_deref(), args.to.unwrap_or(2), format)
            .map(|(file, upgrade)| (file, Some(upgrade)))?
    } else {
        (pipeline_file::load(env, args.file.as_deref(), format)?, None)
    };

    let no_stage_filter: &[String] = &[];
    let missing_input_severity = Severity::Warning;
    let (advisory_findings, mut findings): (Vec<_>, Vec<_>) = file
        .findings(no_stage_filter, missing_input_severity)
        .into_iter()
        .partition(|finding| finding.severity == Severity::Warning && !finding.code.fails_strict());
    // `--strict` does not count the warnings about format version 1, so that it keeps accepting the
    // files that it accepted before there was a version 2.
    let strict_warnings = if args.strict { findings.len() } else { 0 };
    let version_1_warnings = file.version_1_warnings();
    let next_verb = if version_1_warnings.is_empty() { "plan" } else { "validate --upgrade" };
    let file_warnings = findings.len() + version_1_warnings.len();

    let passes =
        strict_warnings == 0 && findings.iter().all(|finding| finding.severity != Severity::Error);
    match upgrade {
        Some(upgrade) if passes => write_and_report(env, format, &file, &findings, &upgrade)?,
        // The version warnings get their own field, because programs take an empty `items` to mean
        // a clean file.
        _ if format == DiagnosticFormat::Json && !version_1_warnings.is_empty() => {
            let mut document = pipeline_file::diagnostics_json(&findings);
            document["version_warnings"] = serde_json::json!(version_1_warnings);
            env.printer.write_stdout(format!("{document:#}\n").as_bytes())?;
            file.reject_missing_files(&findings)?;
        }
        _ => {
            findings.extend(version_1_warnings);
            findings.sort_by_key(Diagnostic::position);
            file.report_findings(env, format, &findings)?;
        }
    }

    // These go to stderr in every format: the files next to the pipeline differ between checkouts,
    // and a file that earlier releases found clean must keep its empty `items`.
    let mut advisories =
        snapshot_warnings(&file, no_stage_filter, &file.command_line("validate --upgrade"));
    advisories.extend(ungated_deploy_warnings(&file.pipeline, no_stage_filter));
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
    let warnings = count((file_warnings + advisories.len()) as u64, "warning");
    env.printer.note(&format!("✓ {} is valid: {stages}, {warnings}", file.name()));
    env.printer.suggest_command(&file.command_line(next_verb));
    Ok(ExitOutcome::OK)
}

/// Writes the upgraded file, and prints its warnings and changes. Stdout holds only one format.
fn write_and_report(
    env: &CommandContext,
    format: DiagnosticFormat,
    file: &PipelineFile,
    warnings: &[Diagnostic],
    upgrade: &upgrade::PendingUpgrade,
) -> Result<()> {
    upgrade.write(file)?;
    match format {
        DiagnosticFormat::Json => {
            let mut document = pipeline_file::diagnostics_json(warnings);
            document["upgrade"] = upgrade.report_json(file);
            env.printer.write_stdout(format!("{document:#}\n").as_bytes())
        }
        DiagnosticFormat::Human => {
            file.report_findings(env, format, warnings)?;
            env.printer.write_stdout(upgrade.report_text(file).as_bytes())
        }
        DiagnosticFormat::Github | DiagnosticFormat::Sarif => {
            env.printer.note(upgrade.report_text(file).trim_end());
            file.report_findings(env, format, warnings)
        }
    }
}
