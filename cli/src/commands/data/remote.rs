//! Access to buckets, model hubs and mounts, with credentials from the user's environment and saved
//! logins.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_blobs::files::check_name_clashes;
use runyard_client::{Client, data_transfer_error};
use runyard_dataset_diff::VersionListing;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{Progress, escape_controls};
use runyard_remote::{RemoteClient, RemoteError, RemoteErrorKind, RemoteManifest};

/// The coordinator's limit on the size of a manifest.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

pub(super) fn remote_client(progress: &Progress) -> RemoteClient {
    // A command has several clients, and each of them finds the same fault in a login.
    static WARNINGS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let progress = progress.clone();
    let show = move |line: &str| {
        let is_repeated = line.starts_with("warning:")
            && WARNINGS.lock().is_ok_and(|mut shown| !shown.insert(line.to_owned()));
        if !is_repeated {
            progress.print_line(&escape_controls(line));
        }
    };
    RemoteClient::new(|name| std::env::var(name).ok()).with_saved_logins().with_notices(show)
}

pub(super) fn remote_error(error: &RemoteError) -> CliError {
    let kind = match error.kind() {
        RemoteErrorKind::Invalid => CliErrorKind::Usage,
        RemoteErrorKind::Denied => CliErrorKind::Auth,
        RemoteErrorKind::NotFound => CliErrorKind::NotFound,
        RemoteErrorKind::Changed => CliErrorKind::Conflict,
        RemoteErrorKind::Truncated | RemoteErrorKind::Unavailable | RemoteErrorKind::Disk => {
            CliErrorKind::Failed
        }
    };
    CliError::new(kind, error.cause()).help(error.remedy())
}

/// Writes the files of `manifest` below `dir`.
pub(super) async fn fetch_remote_files(
    manifest: &RemoteManifest,
    dir: &Path,
    progress: &Progress,
) -> Result<()> {
    if manifest.files.is_empty() {
        return Ok(());
    }

    check_name_clashes(dir, manifest.files.iter().map(|file| file.path.as_str()))
        .map_err(|error| data_transfer_error(error.into(), "failed to download the files"))?;

    let bar = progress.byte_bar("downloading");
    let done_bytes = AtomicU64::new(0);
    let total = manifest.total_bytes();
    let advance = |bytes_read| {
        bar.set(done_bytes.fetch_add(bytes_read, Ordering::Relaxed) + bytes_read, total)
    };
    let fetched = remote_client(progress).fetch(manifest, /* include */ &[], dir, advance).await;
    bar.finish();
    fetched.map_err(|error| remote_error(&error))
}

/// Fetches the listing of the tree `root`. `in_place_location` is the bucket or mount that holds the
/// data, or empty if the blob store does.
pub(super) async fn version_listing(
    client: &Client,
    root: &str,
    in_place_location: &str,
) -> Result<VersionListing> {
    Ok(match in_place_location {
        "" => VersionListing::Stored(client.tree_listing(root).await?),
        location => VersionListing::InPlace(read_manifest(client, root, location).await?),
    })
}

/// Reads the manifest of an in-place version, whose data stays at `location`. The stored tree `root`
/// holds only that manifest.
pub(super) async fn read_manifest(
    client: &Client,
    root: &str,
    location: &str,
) -> Result<RemoteManifest> {
    let files = client.read_tree(root, "the version's manifest", MANIFEST_BYTES_MAX).await?;
    let bytes = files.first().map(|(_, bytes)| bytes.as_slice()).unwrap_or_default();
    let manifest = RemoteManifest::from_bytes(bytes).map_err(|error| remote_error(&error))?;

    // Another user wrote the manifest, so it must not make this host read from any location other
    // than the one that the version shows.
    if manifest.source != location {
        let error = format!("the manifest of {location} names another location");
        return Err(CliError::failed(error).help("add the version again"));
    }
    Ok(manifest)
}

/// Creates a directory below `$TMPDIR` that is removed when it is dropped.
pub(super) fn temporary_dir() -> Result<tempfile::TempDir> {
    let created = tempfile::Builder::new().prefix("runyard-").tempdir();
    let created =
        created.context(CliErrorKind::Failed, || "failed to create a temporary directory".into());
    created.map_err(|error| error.help("set TMPDIR to a writable directory with free space"))
}
