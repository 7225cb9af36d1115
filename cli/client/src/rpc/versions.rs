//! Uploads and downloads the files of dataset and model versions.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_blobs::files::{Checkout, ExcludedEntries, FileError, FileListing, check_name_clashes};
use runyard_blobs::tree::TreeError;
use runyard_blobs::{
    Downloader, FileEntry, PublishedTree, RelPath, TransferError, Tree, TreeListing,
};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{Progress, bytes, count};

use super::Client;
use super::upload::{bar_updater, parse_root_digest, stat_cache_file, transfer_error};
use crate::paths::CliPaths;

/// Part of the key of a data directory's stat cache, which lets its uploads and downloads skip
/// unchanged files.
const STAT_CACHE_KIND: &str = "data";

impl CliPaths {
    /// Returns the stat cache for the data at a canonical path.
    pub fn data_stat_cache(&self, path: &Path) -> PathBuf {
        stat_cache_file(self, STAT_CACHE_KIND, path, /* input_name */ "")
    }
}

impl Client {
    /// Uploads what `scan` lists, and fails if a second scan shows that any file has changed
    /// meanwhile. `path` is the canonical path of the data, and `None` for temporary files.
    ///
    /// # Panics
    /// Panics outside a multi-threaded runtime.
    pub async fn upload_rejecting_changes(
        &self,
        scan: &(dyn Fn() -> Result<FileListing, FileError> + Sync),
        path: Option<&Path>,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<(PublishedTree, ExcludedEntries)> {
        let to_cli_error =
            |error: TransferError| data_transfer_error(error, "no version was added");
        let scan = || tokio::task::block_in_place(scan).map_err(|error| to_cli_error(error.into()));
        let listing = Arc::new(scan()?);

        let mut uploader = runyard_blobs::Uploader::new(self.remote_store()?).rejecting_changes();
        if let Some(path) = path {
            let files = count(listing.files.len() as u64, "file");
            progress.print_line(&format!("● reading {files}, {}", bytes(listing.bytes())));
            uploader = uploader.with_stat_cache(paths.data_stat_cache(path));
        }

        // Only the compressed size of new data counts, and measuring it requires reading the files.
        if let Ok(Some(quota)) = self.storage_quota().await
            && listing.bytes() > quota.free_bytes()
        {
            let bar = progress.byte_bar("measuring");
            let measurer = uploader.clone().with_progress(bar_updater(&bar));
            let measured = Box::pin(measurer.measure(listing.clone())).await;
            bar.finish();
            let needed = measured.map_err(to_cli_error)?.packed_bytes;
            quota.check(needed, "this version", "leave out files with --exclude")?;
        }

        let bar = progress.byte_bar("uploading");
        let published = uploader.with_progress(bar_updater(&bar)).publish(listing.clone()).await;
        bar.finish();
        let published = published.map_err(to_cli_error)?;
        listing.check_unchanged(&scan()?).map_err(|error| to_cli_error(error.into()))?;
        Ok((published, listing.excluded.clone()))
    }

    /// Returns the root that a version of `listing`, the data at the canonical `path`, would have.
    pub async fn measure_version(
        &self,
        listing: FileListing,
        path: &Path,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<String> {
        let (bar, uploader) =
            self.uploader_with_bar("reading", STAT_CACHE_KIND, path, "", paths, progress)?;
        let measured = Box::pin(uploader.measure(Arc::new(listing))).await;
        bar.finish();
        let failure = format!("failed to read `{}`", path.display());
        Ok(measured.map_err(|error| data_transfer_error(error, &failure))?.root.to_string())
    }

    /// Uploads the structure of a tree whose files the store already has.
    pub async fn upload_tree_nodes(&self, tree: &runyard_blobs::tree::BuiltTree) -> Result<()> {
        let uploader = runyard_blobs::Uploader::new(self.remote_store()?);
        let uploaded = uploader.publish_nodes(tree).await;
        uploaded.map_err(|error| data_transfer_error(error, "no version was added"))
    }

    /// Fetches the listing of a tree.
    pub async fn tree_listing(&self, root: &str) -> Result<TreeListing> {
        let listing = Downloader::new(self.remote_store()?).listing(parse_root_digest(root)?).await;
        listing.map_err(|error| data_transfer_error(error, "failed to list the version's files"))
    }

    /// Fetches the chunk lists of the files in `listing`, for a download to `dest`.
    pub async fn expand_listing(&self, listing: TreeListing, dest: &Path) -> Result<Tree> {
        let tree = Downloader::new(self.remote_store()?).for_disk_of(dest).expand(listing).await;
        tree.map_err(|error| data_transfer_error(error, "failed to list the version's files"))
    }

    /// Returns those of `files` that the store has completely.
    pub async fn stored_files(&self, files: &[FileEntry]) -> Result<Vec<FileEntry>> {
        let stored = Downloader::new(self.remote_store()?).stored_files(files).await;
        stored.map_err(|error| data_transfer_error(error, "failed to look up the version's files"))
    }

    /// Writes `files` below the empty directory `dest`.
    pub async fn fetch_files(
        &self,
        files: &[FileEntry],
        dest: &Path,
        progress: &Progress,
    ) -> Result<()> {
        let mut dirs = BTreeSet::<RelPath>::new();
        for file in files {
            let parent = |path: &RelPath| path.parent_and_name().map(|(parent, _)| parent);
            dirs.extend(std::iter::successors(parent(&file.path), parent));
        }

        self.download(progress, "failed to download the files", async |downloader| {
            check_name_clashes(dest, files.iter().map(|file| file.path.as_str()))?;
            let files = downloader.expand_files(files).await?;
            downloader
                .fetch_files(&Vec::from_iter(&files), dirs.into_iter().collect(), dest)
                .await
                .map(drop)
        })
        .await
    }

    /// Downloads what `checkout` needs into its staging directory, and returns the number of bytes
    /// that were not there yet. `failure_message` starts the message of an error.
    ///
    /// # Panics
    /// Panics outside a multi-threaded runtime.
    pub async fn download_to_staging(
        &self,
        checkout: &Checkout,
        failure_message: &str,
        progress: &Progress,
    ) -> Result<u64> {
        self.download(progress, failure_message, async |downloader| {
            let pending = tokio::task::block_in_place(|| checkout.prepare())?;
            let staging = checkout.staging_path();
            let mut bytes = 0;
            for (file, present_chunks) in pending.partial {
                downloader.resume_file(file, present_chunks, &staging).await?;
                bytes += file.chunks[present_chunks..]
                    .iter()
                    .map(|chunk| u64::from(chunk.len))
                    .sum::<u64>();
            }
            let no_dirs = Vec::new();
            Ok(bytes + downloader.fetch_files(&pending.unstaged, no_dirs, &staging).await?.bytes)
        })
        .await
    }

    async fn download<T>(
        &self,
        progress: &Progress,
        failure_message: &str,
        work: impl AsyncFnOnce(Downloader) -> Result<T, TransferError>,
    ) -> Result<T> {
        let bar = progress.byte_bar("downloading");
        let downloader = Downloader::new(self.remote_store()?).with_progress(bar_updater(&bar));
        let result = work(downloader).await;
        bar.finish();
        result.map_err(|error| data_transfer_error(error, failure_message))
    }
}

/// Converts an error of a version's upload or download. `failure_message` starts its message.
pub fn data_transfer_error(error: TransferError, failure_message: &str) -> CliError {
    use CliErrorKind::{Conflict, Failed, Usage};

    let (kind, help) = match &error {
        TransferError::File(FileError::Changed { .. }) | TransferError::Growing(_) => (
            Conflict,
            "wait until the data is no longer being written, and repeat the command; it skips what was uploaded",
        ),
        TransferError::File(FileError::Io { source, .. }) => match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                (Failed, "the disk is full; free space and repeat the command, which resumes")
            }
            ErrorKind::FileTooLarge => {
                (Failed, "`ulimit -f` or the file system limits the size of a file")
            }
            _ => (Failed, "check the path and its permissions"),
        },
        TransferError::File(FileError::Missing(..)) => {
            (Conflict, "another program has removed it; repeat the command")
        }
        TransferError::File(FileError::WouldOverwrite { has_directory: true, .. }) => (
            Conflict,
            "a directory is in the place of a file; use --force with --delete to replace it, or another --into",
        ),
        TransferError::File(FileError::WouldOverwrite { .. }) => {
            (Conflict, "nothing was changed; use --force to overwrite, or another --into")
        }
        TransferError::File(FileError::Locked(_)) => (Conflict, "wait for it to finish"),
        TransferError::File(
            FileError::NotRegularFile { .. } | FileError::BadLink { .. } | FileError::HardLink(_),
        ) => (Usage, "replace it with a copy, or leave it out with --exclude"),
        TransferError::File(FileError::TooLarge { .. })
        | TransferError::Tree(TreeError::TooLarge { .. }) => (
            Usage,
            "select fewer files, split the data into several datasets, or pack small files into archives",
        ),
        TransferError::File(FileError::NameClash { .. }) => {
            return transfer_error(error, failure_message);
        }
        TransferError::File(_) | TransferError::Tree(_) => {
            return CliError::usage(failure_message).because(error);
        }
        _ => return transfer_error(error, failure_message),
    };
    CliError::new(kind, failure_message).because(error).help(help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_and_changing_file_have_a_cause_and_a_remedy() {
        let source = ErrorKind::StorageFull.into();
        let full = FileError::Io { operation: "write", path: "data/a".into(), source };
        let changed = FileError::Changed { path: "data/a".into(), change: "modified" };
        for (error, remedy) in [(full, "free space"), (changed, "no longer being written")] {
            let text = data_transfer_error(error.into(), "failed").render();
            assert!(text.contains("data/a") && text.contains(remedy), "{text}");
        }
    }
}
