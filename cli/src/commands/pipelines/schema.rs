//! `runyard schema`: the JSON Schema of the pipeline file.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

/// Flags of `schema`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Does what the verb says.
pub(crate) async fn run(_args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let schema = runyard_pipeline::schema();
    env.printer.data(format!("{schema:#}\n").as_bytes())?;
    Ok(ExitOutcome::OK)
}
