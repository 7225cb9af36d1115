//! Fetches the list of files of a dataset version that is in place on a mount.

use std::path::PathBuf;
use std::sync::Arc;

use runyard_blobs::Downloader;
use runyard_remote::{ListedFiles, RemoteManifest};
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use crate::fault::WorkerFailure;
use crate::worker_blobs::{fetch_failure, parse_root_digest};

const LABEL: &str = "the list of an in-place version's files";

/// Returns the files in the manifest of the tree `root`, or `None` if `root` is empty. The manifest is
/// downloaded into a temporary directory inside `scratch`.
pub(crate) async fn fetch_listing(
    downloader: Downloader,
    root: &str,
    scratch: PathBuf,
) -> Result<Option<Arc<ListedFiles>>, WorkerFailure> {
    if root.is_empty() {
        return Ok(None);
    }

    let host_error = |error: std::io::Error| WorkerFailure::system_error_from(&error);
    let folder =
        tempfile::Builder::new().prefix(".listing-").tempdir_in(scratch).map_err(host_error)?;
    let fetched = downloader.fetch(parse_root_digest(LABEL, root)?, folder.path()).await;
    fetched.map_err(|error| fetch_failure(LABEL, &error))?;
    blocking(move || {
        let bytes =
            fs_err::read(folder.path().join(RemoteManifest::FILE_NAME)).map_err(host_error)?;
        let listed =
            RemoteManifest::from_bytes(&bytes).and_then(|manifest| ListedFiles::of(&manifest));
        let listed = listed.map_err(|error| WorkerFailure::system_error(error_chain(&error)))?;
        Ok(Some(Arc::new(listed)))
    })
    .await?
}
