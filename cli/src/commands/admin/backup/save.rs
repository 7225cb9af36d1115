//! Fetching a backup: whole under its name, or not at all.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_client::{Client, CommandContext, is_retryable, retry};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_proto::v1::BackupRequest;
use runyard_server::BackupSummary;
use tonic::Status;
use ulid::Ulid;

/// How long the coordinator may take for the next bytes.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Tries of which each is cut off in the middle.
const TRIES: u32 = 3;

/// The file while it is written; gone with this, unless it got its name.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        // It is not there any more once it has its name.
        let _ = fs_err::remove_file(&self.0);
    }
}

/// Saves the state to `file`, which only its owner can read.
pub(super) async fn save(file: &Path, env: &CommandContext) -> Result<BackupSummary> {
    let failed = || format!("cannot write `{}`", file.display());
    let name = file.file_name().ok_or_else(|| CliError::usage(failed()))?.to_string_lossy();
    // Of one that was killed, the file stays; and in a container, the next one has the same process id.
    let unique = Ulid::generate();
    let aside = PartialFile(file.with_file_name(format!(".{name}.{unique}.tmp")));
    // Before anything is asked for: the folder may not be there, or not be ours.
    let mut to = fs_err::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&aside.0)
        .context(CliErrorKind::Failed, failed)?;
    let client = env.client().await?;
    let mut tries = 0;
    while let Err(status) = fetch(&client, &mut to).await? {
        tries += 1;
        if tries == TRIES || !is_retryable(&status) {
            return Err(status.into());
        }
        tracing::info!(%status, "the backup was cut off; beginning anew");
    }
    to.sync_all().context(CliErrorKind::Failed, failed)?;
    let summary = runyard_server::check_whole(&aside.0).map_err(super::explain)?;
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    fs_err::rename(&aside.0, file)
        .and_then(|()| fs_err::File::open(folder)?.sync_all())
        .context(CliErrorKind::Failed, failed)?;
    Ok(summary)
}

/// Fetches one from the beginning; the inner error is how it was cut off.
async fn fetch(client: &Client, to: &mut fs_err::File) -> Result<Result<(), Status>> {
    use std::io::Seek as _;
    let written =
        |error: std::io::Error| CliError::failed("cannot write the backup").because(error);
    to.set_len(0).and_then(|()| to.rewind()).map_err(written)?;
    let mut chunks = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.backup(BackupRequest {}).await }
    })
    .await?;
    loop {
        let next = tokio::time::timeout(READ_TIMEOUT, chunks.message()).await;
        match next.unwrap_or_else(|_| Err(Status::deadline_exceeded("the backup came to a halt"))) {
            Ok(Some(chunk)) => to.write_all(&chunk.data).map_err(written)?,
            Ok(None) => return Ok(Ok(())),
            Err(status) => return Ok(Err(status)),
        }
    }
}
