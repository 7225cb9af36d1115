//! `runyard backup inspect`: shows a backup's summary.

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use serde_json::json;

use super::{backup_error, show_summary};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Backup file, or its s3:// URL
    file: PathBuf,
}

/// Runs `runyard backup inspect`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { file } = args;
    let summary = runyard_server::inspect(&file).map_err(backup_error)?;
    let size = runyard_server::backup_size(&file).unwrap_or(0);
    show_summary(&summary, json!({ "file": file, "bytes": size }), env)?;
    Ok(ExitOutcome::OK)
}
