//! `runyard validate`: checks a pipeline file without contacting a cluster.

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{OutputFormat, count};
use runyard_pipeline::Severity;

use super::pipeline_file::{self, DiagnosticFormat};

/// Arguments of `runyard validate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pipeline file; `-` reads from stdin
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Treat warnings as errors
    #[arg(long)]
    strict: bool,
    /// Output format for errors and warnings
    #[arg(long, value_name = "FORMAT", value_enum)]
    format: Option<DiagnosticFormat>,
}

/// Runs `runyard validate`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let json = env.printer.format == Some(OutputFormat::Json);
    let format = args.format.unwrap_or(match json {
        true => DiagnosticFormat::Json,
        false => DiagnosticFormat::Human,
    });
    let file = pipeline_file::load(env, args.file.as_deref(), format)?;
    let warnings = file.report(env, format, &[], Severity::Warning)?;
    if args.strict && warnings > 0 {
        let warnings = count(warnings as u64, "warning");
        return Err(CliError::usage(format!("`{}` has {warnings}", file.name()))
            .help("--strict treats warnings as errors"));
    }
    let stages = file.pipeline.stages.len();
    let plural = |n: usize| if n == 1 { "" } else { "s" };
    env.printer.note(&format!(
        "✓ {} is valid: {stages} stage{}, {warnings} warning{}",
        file.name(),
        plural(stages),
        plural(warnings)
    ));
    env.printer.next(&file.next("plan"));
    Ok(ExitOutcome::OK)
}
