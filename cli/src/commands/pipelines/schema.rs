//! `runyard schema`: prints the JSON Schema of the pipeline file.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

/// Arguments of `runyard schema`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Runs `runyard schema`.
pub(crate) async fn run(_args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let schema = runyard_pipeline::schema();
    env.printer.write_stdout(format!("{schema:#}\n").as_bytes())?;
    Ok(ExitOutcome::OK)
}
