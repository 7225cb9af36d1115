//! `runyard backup save`: downloads a backup and writes it atomically, so the destination never
//! holds a partial file.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_client::{Client, CommandContext, is_retryable, retry};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::{bytes, time};
use runyard_proto::v1::BackupRequest;
use runyard_server::BackupSummary;
use serde_json::json;
use tonic::Status;
use ulid::Ulid;

use super::{COLLECTION_NOTICE, backup_error, show_summary};

/// Timeout for receiving the next chunk from the coordinator.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of attempts when the download is interrupted.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Destination file; an existing file is replaced only once the new backup is complete
    file: PathBuf,
}

/// Runs `runyard backup save`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { file } = args;
    let (summary, blobs_kept_until) = save(&file, env).await?;
    let size = fs_err::metadata(&file).map_or(0, |meta| meta.len());
    let age = match summary.staleness_ms {
        0 => String::new(),
        ms => format!("; its contents may be {} s out of date", ms.div_ceil(1_000)),
    };

    env.printer.note(&format!("saved {} to {}{age}", bytes(size), file.display()));
    match &blobs_kept_until {
        Ok(until) => env.printer.note(&format!(
            "the blobs that it names are kept until {}; after that, {COLLECTION_NOTICE}",
            time(*until)
        )),
        Err(reason) => env.printer.warn(&format!(
            "the blobs that it names are not kept for it ({reason}): {COLLECTION_NOTICE}"
        )),
    }

    let extra_fields =
        json!({ "file": file, "bytes": size, "blobs_kept_until_ms": blobs_kept_until.ok() });
    show_summary(&summary, extra_fields, env)?;
    Ok(ExitOutcome::OK)
}

/// A temporary file that is removed on drop, unless it has been renamed to its destination.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The file no longer exists if it was renamed.
        let _ = fs_err::remove_file(&self.0);
    }
}

/// Until when (Unix ms) garbage collection spares a backup's blobs, or why that is not promised.
type BlobsKeptUntil = std::result::Result<u64, String>;

/// Saves a backup of the cluster state to `file`, readable only by its owner.
async fn save(file: &Path, env: &CommandContext) -> Result<(BackupSummary, BlobsKeptUntil)> {
    if file.to_string_lossy().starts_with("s3://") {
        return Err(CliError::usage("`backup save` writes only local files")
            .help("save to a file and upload it; scheduled backups are stored beside the blobs"));
    }

    let error_message = || format!("failed to write `{}`", file.display());
    let name = file.file_name().ok_or_else(|| CliError::usage(error_message()))?.to_string_lossy();
    // The PID is not unique enough: a killed process leaves its file behind, and in a container the
    // next process gets the same PID.
    let unique_id = Ulid::generate();
    let partial = PartialFile(file.with_file_name(format!(".{name}.{unique_id}.tmp")));
    // Create the file before sending any request: the directory may be missing or not writable.
    let mut writer = fs_err::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial.0)
        .context(CliErrorKind::Failed, error_message)?;

    let client = env.client().await?;
    let mut attempts = 0;
    let blobs_kept_until = loop {
        let status = match fetch(&client, &mut writer).await? {
            Ok(blobs_kept_until) => break blobs_kept_until,
            Err(status) => status,
        };
        attempts += 1;
        if attempts == MAX_ATTEMPTS || !is_retryable(&status) {
            return Err(status.into());
        }
        tracing::info!(%status, "backup download interrupted; restarting");
    };

    writer.sync_all().context(CliErrorKind::Failed, error_message)?;
    let summary = runyard_server::verify_backup_file(&partial.0).map_err(backup_error)?;

    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    fs_err::rename(&partial.0, file)
        .and_then(|()| fs_err::File::open(folder)?.sync_all())
        .context(CliErrorKind::Failed, error_message)?;
    Ok((summary, blobs_kept_until))
}

/// Downloads a backup into `writer`, starting from the beginning. The inner error is the status
/// that interrupted the stream.
async fn fetch(
    client: &Client,
    writer: &mut fs_err::File,
) -> Result<Result<BlobsKeptUntil, Status>> {
    use std::io::Seek as _;
    let write_error =
        |error: std::io::Error| CliError::failed("failed to write the backup").because(error);
    writer.set_len(0).and_then(|()| writer.rewind()).map_err(write_error)?;

    let mut chunks = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.backup(BackupRequest {}).await }
    })
    .await?;

    let mut blobs_kept_until = Err("the coordinator did not confirm a copy".to_owned());
    loop {
        let next = tokio::time::timeout(READ_TIMEOUT, chunks.message()).await;
        match next
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out waiting for backup data")))
        {
            Ok(Some(chunk)) => {
                writer.write_all(&chunk.data).map_err(write_error)?;
                if chunk.blobs_kept_until_ms > 0 {
                    blobs_kept_until = Ok(chunk.blobs_kept_until_ms);
                } else if !chunk.blobs_not_kept.is_empty() {
                    blobs_kept_until = Err(chunk.blobs_not_kept);
                }
            }
            Ok(None) => return Ok(Ok(blobs_kept_until)),
            Err(status) => return Ok(Err(status)),
        }
    }
}
