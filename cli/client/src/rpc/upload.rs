//! Uploads code and inputs, and downloads outputs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use runyard_blobs::files::FileError;
use runyard_blobs::{
    Downloader, PublishedTree, RelPath, RemoteStore, TransferError, TransferProgress, Uploader,
};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{ByteProgress, Progress};
use runyard_proto::PROGRAMS_PROJECT;
use runyard_types::{Digest, ProjectName};
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;

use super::Client;
use crate::paths::CliPaths;

/// The number of chunks that are requested at once when a tree is read into memory.
const CONCURRENT_READS: usize = 8;

/// A tree that has been uploaded to the blob store.
#[derive(Debug, Clone)]
pub struct UploadedTree {
    /// The digest of the tree's root.
    pub root: String,
    pub files: u64,
    pub bytes: u64,
    /// Bytes actually sent. The store already had the rest.
    pub sent_bytes: u64,
}

impl From<PublishedTree> for UploadedTree {
    fn from(published: PublishedTree) -> Self {
        Self {
            root: published.root.to_string(),
            files: published.files,
            bytes: published.bytes,
            sent_bytes: published.uploaded_bytes,
        }
    }
}

impl Client {
    /// Uploads the code in `folder`, except ignored files and untracked credentials.
    pub async fn upload_code_snapshot(
        &self,
        folder: &Path,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<UploadedTree> {
        let folder = canonical_folder(folder)?;
        let (bar, uploader) =
            self.uploader_with_bar("uploading", "code", &folder, "code", paths, progress)?;
        let upload_result = uploader.snapshot_code(&folder).await;
        bar.finish();
        let published = upload_result.map_err(|error| {
            transfer_error(error, &format!("failed to upload the code in `{}`", folder.display()))
        })?;

        for skipped in &published.skipped {
            progress.print_line(&format!(
                "excluded from the code snapshot: {} ({})",
                skipped.path, skipped.reason
            ));
        }
        Ok(published.into())
    }

    /// Uploads a `file:` input, even if git ignores it. The input is a file or directory under
    /// `folder`, or a symlink there that points anywhere on this host.
    pub async fn upload_input(
        &self,
        folder: &Path,
        path: &str,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<UploadedTree> {
        let folder = canonical_folder(folder)?;
        let input_path = checked_input_path(&folder, path)?;
        if let Ok(link_target) = fs_err::canonicalize(&input_path)
            && link_target != input_path
        {
            progress
                .print_line(&format!("● file:{path} is a symlink to {}", link_target.display()));
        }

        let (bar, uploader) =
            self.uploader_with_bar("uploading", "input", &folder, path, paths, progress)?;
        let upload_result = uploader.publish_user_path(&input_path).await;
        bar.finish();
        let published = upload_result
            .map_err(|error| transfer_error(error, &format!("failed to upload `file:{path}`")))?;
        Ok(published.into())
    }

    /// Uploads a binary for agents to upgrade to.
    pub async fn upload_agent_binary(
        &self,
        file: &Path,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<UploadedTree> {
        let client = Self { project: PROGRAMS_PROJECT.to_owned(), ..self.clone() };
        let file = fs_err::canonicalize(file)
            .context(CliErrorKind::NotFound, || format!("file `{}` not found", file.display()))?;

        let (bar, uploader) =
            client.uploader_with_bar("uploading", "program", &file, "", paths, progress)?;
        let upload_result = uploader.publish_user_path(&file).await;
        bar.finish();
        let published = upload_result.map_err(|error| {
            transfer_error(error, &format!("failed to upload `{}`", file.display()))
        })?;
        Ok(published.into())
    }

    /// Downloads a tree into the directory `destination`, which appears only once it is complete.
    pub async fn fetch_tree(
        &self,
        root: &str,
        destination: &Path,
        replace: bool,
        progress: &Progress,
    ) -> Result<()> {
        let root = parse_root_digest(root)?;
        let partial_dir = partial_dir_for(destination);

        let bar = progress.byte_bar("downloading");
        let downloader = Downloader::new(self.remote_store()?).with_progress(bar_updater(&bar));
        let fetched = downloader.fetch(root, &partial_dir).await;
        bar.finish();

        let result = match fetched {
            Ok(_) => move_download_into_place(&partial_dir, destination, replace),
            Err(error) => Err(transfer_error(
                error,
                &format!("failed to download `{}`", destination.display()),
            )),
        };
        if result.is_err() {
            // Remove the partial download. If that fails too, the original error is the more useful
            // one.
            let _ = fs_err::remove_dir_all(&partial_dir);
        }
        result
    }

    /// Tries to download several small trees at once, each into its destination as [`Self::fetch_tree`]
    /// does. Returns how many of the first ones are in place. The caller must fetch the others singly,
    /// which also tells which tree has failed, and why.
    pub async fn try_fetch_small_trees(
        &self,
        trees: &[(&str, &Path)],
        replace: bool,
        progress: &Progress,
    ) -> Result<usize> {
        let [(_, first), _, ..] = trees else { return Ok(0) };
        let roots: Vec<Digest> =
            trees.iter().map(|(root, _)| parse_root_digest(root)).collect::<Result<_>>()?;
        let partial_dir = partial_dir_for(first);

        let bar = progress.byte_bar("downloading");
        let downloader = Downloader::new(self.remote_store()?).with_progress(bar_updater(&bar));
        let fetched = downloader.fetch_numbered(&roots, &partial_dir).await;
        bar.finish();

        let mut placed = 0_usize;
        if let Err(error) = fetched {
            tracing::info!(%error, "failed to download trees together");
        } else {
            for (_, destination) in trees {
                // This also fails for a destination on another disk than the first.
                let from = partial_dir.join(placed.to_string());
                if move_download_into_place(&from, destination, replace).is_err() {
                    break;
                }
                placed += 1;
            }
        }
        // It may not exist.
        let _ = fs_err::remove_dir_all(&partial_dir);
        Ok(placed)
    }

    /// Reads a tree into memory, as pairs of path and contents. `description` names it in errors.
    ///
    /// # Errors
    /// Fails before it downloads any file if the tree is larger than `bytes_max`.
    pub async fn read_tree(
        &self,
        root: &str,
        description: &str,
        bytes_max: u64,
    ) -> Result<Vec<(String, Vec<u8>)>> {
        let remote = &self.remote_store()?;
        let failure_message = format!("failed to download {description}");
        let to_cli_error = |error| transfer_error(error, &failure_message);
        let downloader = Downloader::new(remote.clone());
        let tree = downloader.listing(parse_root_digest(root)?).await.map_err(to_cli_error)?;
        if tree.bytes() > bytes_max {
            let limit = runyard_output::bytes(bytes_max);
            return Err(CliError::failed(format!(
                "{failure_message}: at most {limit} are read into memory"
            ))
            .help("`runyard artifacts get` downloads to a directory"));
        }

        let mut files = Vec::new();
        for file in downloader.expand_files(&tree.files).await.map_err(to_cli_error)? {
            let ids: Vec<Digest> = file.chunks.iter().map(|chunk| chunk.id).collect();
            let chunks = stream::iter(ids).map(|id| async move { remote.get_blob(&id).await });
            let mut chunks = chunks.buffered(CONCURRENT_READS);
            let mut contents = Vec::new();
            while let Some(chunk) = chunks.next().await {
                contents.extend_from_slice(&chunk.map_err(to_cli_error)?);
            }
            files.push((file.path.to_string(), contents));
        }
        Ok(files)
    }

    /// Creates an uploader and its progress bar. `kind`, `folder` and `input_name` select its stat cache.
    pub(super) fn uploader_with_bar(
        &self,
        progress_label: &'static str,
        kind: &str,
        folder: &Path,
        input_name: &str,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<(ByteProgress, Uploader)> {
        let bar = progress.byte_bar(progress_label);
        let uploader = Uploader::new(self.remote_store()?)
            .with_stat_cache(stat_cache_file(paths, kind, folder, input_name))
            .with_progress(bar_updater(&bar));
        Ok((bar, uploader))
    }

    /// Returns the project's blob store. It allows stale reads if this client fell back to them.
    pub(super) fn remote_store(&self) -> Result<RemoteStore> {
        let project =
            ProjectName::new(&self.project).map_err(|error| CliError::usage(error.to_string()))?;
        let request = self.stale_if_leaderless().auth.call(tonic::Request::new(()))?;
        let metadata: MetadataMap = request.metadata().clone();
        Ok(RemoteStore::new(self.channel.clone(), project).with_metadata(metadata))
    }
}

/// Returns a callback that shows a transfer's progress on `bar`.
pub(super) fn bar_updater(bar: &ByteProgress) -> Arc<dyn Fn(TransferProgress) + Send + Sync> {
    let bar = bar.clone();
    Arc::new(move |progress| bar.set(progress.bytes, progress.bytes_total))
}

/// Each directory and input has its own stat cache, which records the files already read.
pub(super) fn stat_cache_file(
    paths: &CliPaths,
    kind: &str,
    folder: &Path,
    input_name: &str,
) -> PathBuf {
    let key = Digest::of(format!("{kind}\0{}\0{input_name}", folder.display()).as_bytes());
    paths.cache.join("stat").join(key.short())
}

/// Canonicalizes `folder`, so that each directory has exactly one name.
pub(super) fn canonical_folder(folder: &Path) -> Result<PathBuf> {
    fs_err::canonicalize(folder)
        .context(CliErrorKind::NotFound, || format!("directory `{}` not found", folder.display()))
}

/// Returns the path of a `file:` input. Rejects a symlink that leads out of `folder` and may have
/// been committed to git.
pub(super) fn checked_input_path(folder: &Path, path: &str) -> Result<PathBuf> {
    let relative_path = RelPath::parse(path).context(CliErrorKind::Usage, || {
        format!("`file:{path}` is not a valid path inside the pipeline file's directory")
    })?;
    let input_path = folder.join(relative_path.as_str());

    // Cloning a repository must not let its symlinks upload arbitrary files from the user's host.
    if let Ok(link_target) = fs_err::canonicalize(&input_path)
        && !link_target.starts_with(folder)
        && let Some(reason) = tracked_symlink_reason(folder, relative_path.as_str())
    {
        let error =
            format!("`file:{path}` is a symlink to {}, and {reason}", link_target.display());
        let help =
            "if the symlink is intended, untrack it with `git rm --cached`, which keeps it on disk";
        return Err(CliError::new(CliErrorKind::Usage, error).help(help));
    }
    Ok(input_path)
}

/// Returns why a symlink in `path` may have come from a git repository, or `None` if all its
/// symlinks were created locally.
fn tracked_symlink_reason(folder: &Path, path: &str) -> Option<&'static str> {
    let ends = path.match_indices('/').map(|(slash, _)| slash).chain([path.len()]);
    let links = ends.map(|end| folder.join(&path[..end])).filter(|prefix| prefix.is_symlink());
    links.into_iter().find_map(|link| {
        // Run git in the link's directory, which may belong to a nested repository.
        let (parent, name) = (link.parent()?, link.file_name()?);
        parent.ancestors().find(|ancestor| ancestor.join(".git").exists())?;

        let mut git = std::process::Command::new("git");
        git.arg("--literal-pathspecs").arg("-C").arg(parent);
        git.args(["ls-files", "--error-unmatch", "--"]).arg(name);
        match git.output().ok().and_then(|output| output.status.code()) {
            Some(0) => Some("the symlink is tracked by git"),
            Some(1) => None,
            _ => Some("`git ls-files` could not determine whether the symlink is tracked by git"),
        }
    })
}

fn partial_dir_for(destination: &Path) -> PathBuf {
    let name = destination.file_name().unwrap_or_default().to_string_lossy();
    destination.with_file_name(format!(".{name}.{}.part", std::process::id()))
}

fn move_download_into_place(partial_dir: &Path, destination: &Path, replace: bool) -> Result<()> {
    if let Ok(existing) = destination.symlink_metadata() {
        if !replace {
            let error = format!("`{}` already exists", destination.display());
            return Err(
                CliError::new(CliErrorKind::Conflict, error).help("use --force to overwrite it")
            );
        }
        let removed = if existing.is_dir() {
            fs_err::remove_dir_all(destination)
        } else {
            fs_err::remove_file(destination)
        };
        removed.context(CliErrorKind::Failed, || {
            format!("failed to replace `{}`", destination.display())
        })?;
    }

    fs_err::rename(partial_dir, destination).context(CliErrorKind::Failed, || {
        format!("failed to move the download to `{}`", destination.display())
    })
}

pub(super) fn parse_root_digest(root: &str) -> Result<Digest> {
    Digest::parse(root).context(CliErrorKind::Internal, || {
        format!("the coordinator returned an invalid digest: `{root}`")
    })
}

/// Converts a transfer error into a `CliError`.
pub(super) fn transfer_error(error: TransferError, failure_message: &str) -> CliError {
    match error {
        TransferError::Remote { source, .. } => {
            let error = CliError::from(source);
            let message = format!("{failure_message}: {}", error.message());
            match error.kind {
                CliErrorKind::NotFound => error.with_message(message).help(
                    "the store may have lost data; an admin's `runyard storage check` shows what is \
                     missing and what it affects",
                ),
                _ => error.with_message(message),
            }
        }
        TransferError::File(FileError::NameClash { .. }) => {
            let help =
                "rename or leave out one of them, or use a directory on a case-sensitive volume";
            CliError::new(CliErrorKind::Conflict, failure_message).because(error).help(help)
        }
        TransferError::File(_) | TransferError::Tree(_) => {
            let help = "use `mount:` for data that is symlinked from elsewhere, or .runyardignore to exclude files \
                 from the code snapshot";
            CliError::usage(failure_message).because(error).help(help)
        }
        other => CliError::failed(failure_message).because(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_out_of_repository_is_followed_only_if_uncommitted() {
        let (elsewhere, dir) =
            (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let folder = canonical_folder(dir.path()).expect("it is there");
        let within = folder.join("vendor/lib");
        fs_err::create_dir_all(&within).expect("made");
        fs_err::create_dir_all(elsewhere.path().join("sub")).expect("made");
        let git = |at: &Path, args: &[&str]| {
            let mut git = std::process::Command::new("git");
            git.arg("-C").arg(at).args(args).output().is_ok_and(|output| output.status.success())
        };
        // Without `--literal-pathspecs`, git would read `:x` as a pattern.
        for link in ["data", ":x", "vendor/lib/data"] {
            let place = folder.join(link);
            std::os::unix::fs::symlink(elsewhere.path(), &place).expect("linked");
            assert_eq!(checked_input_path(&folder, link).expect("ours"), place);
        }
        assert!(git(&folder, &["init"]), "git is needed to build this, too");
        assert_eq!(
            checked_input_path(&folder, "data").expect("not committed"),
            folder.join("data")
        );
        assert!(git(&within, &["init"]) && git(&within, &["add", "data"]));
        assert!(git(&folder, &["--literal-pathspecs", "add", "data", ":x"]));
        for path in ["data", "data/sub", ":x", "vendor/lib/data"] {
            let error = checked_input_path(&folder, path).expect_err("refused").to_string();
            assert!(error.contains(", and the symlink is tracked by git"), "{error}");
        }
        let newer = "[core]\nrepositoryformatversion = 99\n";
        fs_err::write(within.join(".git/config"), newer).expect("written");
        let error =
            checked_input_path(&folder, "vendor/lib/data").expect_err("refused").to_string();
        assert!(error.contains("could not determine"), "{error}");
    }
}
