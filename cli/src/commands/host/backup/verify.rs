//! `runyard backup verify`: checks a backup, and optionally its key and blobs.

use std::path::PathBuf;

use runyard_client::CommandContext;
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{bytes, count};
use runyard_server::VerifiedBackup;
use serde_json::json;

use super::{COLLECTION_NOTICE, backup_error, summary_text};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Backup file, or its s3:// URL
    file: PathBuf,
    /// The cluster's encryption key (a copy of a coordinator's sealing.key); also checks that
    /// the key matches the backup and that the backup was not tampered with
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Blob directory or s3://BUCKET/PREFIX (it may be in use), or a copy of it; also checks
    /// that every blob referenced by the state exists
    #[arg(long, value_name = "DIR")]
    blobs: Option<PathBuf>,
}

/// Runs `runyard backup verify`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { file, key, blobs } = args;
    let verified = runyard_server::verify(&file, key.as_deref(), blobs.as_deref());
    show_verification(&verified.map_err(backup_error)?, env)
}

/// Prints the result of `backup verify`. The exit code is 1 if blobs are missing.
fn show_verification(verified: &VerifiedBackup, env: &CommandContext) -> Result<ExitOutcome> {
    let missing = verified.blobs.as_ref().map_or(0, |blobs| blobs.missing);
    if env.printer.is_structured_format() {
        env.printer.show_if_structured(&json!(verified))?;
    } else {
        env.printer.write_stdout(summary_text(&verified.summary).as_bytes())?;

        let key_note = if verified.is_authenticated {
            "it has not been tampered with, and the sealing key decrypts it"
        } else {
            "use --key FILE to check for tampering"
        };
        env.printer.note(&format!(
            "the backup is intact and its state ({}) loads; {key_note}",
            bytes(verified.state_bytes)
        ));

        if let Some(blobs) = &verified.blobs {
            let verb = if missing == 1 { "is" } else { "are" };
            env.printer
                .note(&format!("{missing} of {} {verb} missing", count(blobs.needed, "blob")));
            blobs.examples.iter().for_each(|example| env.printer.note(&format!("  {example}")));
            if missing > 0 {
                env.printer.note(&format!(
                    "a backup's blobs are kept while it is in `runyard backup ls`, or for 7 days after \
                     `backup save`; after that, {COLLECTION_NOTICE}"
                ));
            }
        }
    }

    Ok(if missing == 0 { ExitOutcome::OK } else { ExitOutcome::of(CliErrorKind::Failed) })
}
