//! Moves snapshots of a checkpoint directory to and from the blob store.
//!
//! Only changed files are read. The snapshot's tree takes the others from the previous snapshot.

use std::collections::BTreeMap;
use std::fs::{File, FileTimes};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use runyard_blobs::files::{FileListing, RootDir};
use runyard_blobs::tree::{TreeBuilder, TreeError, TreeFile, TreeListing};
use runyard_blobs::{
    Downloader, PublishedTree, RelPath, RemoteStore, TransferError, Tree, Uploader,
};
use runyard_proto::agent::WorkerSpec;
use runyard_transport::task::blocking;
use runyard_types::Digest;

use super::first_state::keep_own_files;
use super::manifest::{FolderManifest, MANIFEST_FILE, SavedOutputs, ancestors, stored_output_path};
use super::shards::{SelectedFiles, ShardRule};

/// The directory into which manifests are downloaded, within the worker's directory.
const SCRATCH: &str = "checkpoint-manifest";

/// A snapshot in the store, merged from the parts of all workers.
#[derive(Debug)]
pub(super) struct StoredSnapshot {
    pub(super) tree: Tree,
    pub(super) manifest: FolderManifest,
    /// See [`SelectedFiles::conflict`].
    pub(super) conflict: Option<String>,
}

/// Fetches and merges the trees and manifests of a snapshot. `roots` has one tree for each worker
/// that saved a part. Returns `None` if `roots` is empty.
pub(super) async fn load(
    downloader: &Downloader,
    roots: &[Digest],
    shards: &ShardRule,
    spec: &WorkerSpec,
    worker_dir: &Path,
) -> Result<Option<StoredSnapshot>, TransferError> {
    let mut trees = Vec::new();
    let mut parts: Vec<(String, FolderManifest)> = Vec::new();
    for root in roots {
        let (tree, manifest) = load_part(downloader, *root, worker_dir).await?;
        parts.push((root.to_string(), manifest));
        trees.push(tree);
    }

    // A worker continues its own outputs, and those of ranks that a smaller gang lacks.
    let is_own = |rank: u32| rank % spec.nnodes.max(1) == spec.rank;
    keep_own_files(&mut parts, is_own);
    let content = |index: usize, path: &str| Some(trees[index].file(&relative(path).ok()?)?.chunks);
    let SelectedFiles { mut manifest, mut sources, conflict } = shards.select(&parts, content);

    // For equal paths, the lowest rank wins.
    let mut outputs: Vec<_> = parts.iter().map(|(_, part)| &part.outputs).enumerate().collect();
    outputs.retain(|(_, saved)| is_own(saved.rank));
    outputs.sort_by_key(|(_, saved)| std::cmp::Reverse(saved.rank));
    for (index, saved) in outputs {
        sources.extend(saved.files.keys().map(|path| (stored_output_path(path), index)));
        manifest.outputs.files.extend(saved.files.clone());
        manifest.outputs.links.extend(saved.links.clone());
    }

    let mut files = Vec::new();
    for (path, index) in sources {
        let file = trees[index].file(&relative(&path)?);
        files.push(file.ok_or_else(|| malformed(roots[index]))?.clone());
    }

    let Some(mut tree) = trees.pop() else { return Ok(None) };
    tree.files = files;
    Ok(Some(StoredSnapshot { tree: downloader.expand(tree).await?, manifest, conflict }))
}

/// Fetches the listing and the manifest of one worker's part.
pub(super) async fn load_part(
    downloader: &Downloader,
    root: Digest,
    worker_dir: &Path,
) -> Result<(TreeListing, FolderManifest), TransferError> {
    // A listing has no chunk lists, which the other workers' shards would mostly account for.
    let tree = downloader.listing(root).await?;
    let mut manifest_only = tree.clone();
    manifest_only.retain_files(|path| path == MANIFEST_FILE);
    let manifest_only = downloader.expand(manifest_only).await?;

    let scratch = worker_dir.join(SCRATCH);
    // Remove the previous part's manifest, if any.
    let _ = std::fs::remove_file(scratch.join(MANIFEST_FILE));
    downloader.fetch_tree(&manifest_only, &relative(MANIFEST_FILE)?, &scratch).await?;
    let bytes = fs_err::read(scratch.join(MANIFEST_FILE)).map_err(|source| TransferError::Io {
        operation: "read the checkpoint's manifest",
        source,
    })?;
    Ok((tree, serde_json::from_slice(&bytes).map_err(|_| malformed(root))?))
}

/// Uploads the files in `listing`, and stores a tree that has them and the other files of
/// `manifest`, which are taken from `previous`.
pub(super) async fn store(
    remote: &RemoteStore,
    uploader: Uploader,
    downloader: &Downloader,
    listing: FileListing,
    manifest: &FolderManifest,
    previous: Option<&Tree>,
) -> Result<PublishedTree, TransferError> {
    let mut published = uploader.publish(listing).await?;
    let uploaded = downloader.tree(published.root).await?;

    let mut builder = TreeBuilder::new();
    let mut reused = Vec::new();
    published.bytes = 0;
    let outputs = manifest.outputs.files.keys().map(|path| stored_output_path(path));
    for path in manifest.files.keys().cloned().chain(outputs).chain([MANIFEST_FILE.to_owned()]) {
        let path = relative(&path)?;
        let unchanged = if uploaded.file(&path).is_none() {
            previous.and_then(|tree| tree.file(&path))
        } else {
            None
        };
        reused.extend(unchanged.iter().flat_map(|file| &file.chunks).map(|chunk| chunk.id));
        let file = unchanged.or(uploaded.file(&path)).ok_or_else(|| malformed(uploaded.root))?;
        builder.add_file(&path, file.executable, &file.chunks)?;
        published.bytes += file.size;
    }
    if let Some(chunk) = remote.find_missing(&reused).await?.pop() {
        return Err(TransferError::Corrupt { chunk, path: "the previous checkpoint".into() });
    }

    let built = builder.finish()?;
    let ids: Vec<Digest> = built.chunks.iter().map(|chunk| chunk.id).collect();
    let missing = remote.find_missing(&ids).await?;
    for chunk in &built.chunks {
        if missing.contains(&chunk.id) {
            remote.put_blob(chunk.data.clone()).await?;
        }
    }
    published.root = built.root;
    Ok(published)
}

/// Downloads the entries of `manifest` into `folder`. `stored_path` gives a file's path in `tree`.
pub(super) async fn download(
    downloader: &Downloader,
    tree: &Tree,
    manifest: FolderManifest,
    stored_path: fn(&str) -> String,
    folder: &Path,
) -> Result<(), TransferError> {
    let mut files = Vec::new();
    for path in manifest.files.keys() {
        let file = tree.file(&relative(&stored_path(path))?).ok_or_else(|| malformed(tree.root))?;
        files.push(TreeFile { path: relative(path)?, ..file.clone() });
    }
    let dirs = manifest.dirs.iter().map(|dir| relative(dir)).collect::<Result<_, _>>()?;

    let destination = folder.to_owned();
    let clear = move || remove_replaced_files(&destination, &manifest).map(|()| manifest);
    let manifest = blocking(clear).await.map_err(|_| TransferError::Aborted)??;
    let files: Vec<&TreeFile> = files.iter().collect();
    downloader.fetch_files(&files, dirs, folder).await?;

    let folder = folder.to_owned();
    let finish = move || restore_metadata(&folder, &manifest);
    blocking(finish).await.map_err(|_| TransferError::Aborted)?
}

/// Downloads a snapshot's outputs into the working directory `work`.
pub(super) async fn download_outputs(
    downloader: &Downloader,
    tree: &Tree,
    outputs: &SavedOutputs,
    work: &Path,
) -> Result<(), TransferError> {
    let mut manifest = FolderManifest { files: outputs.files.clone(), ..Default::default() };
    manifest
        .dirs
        .extend(outputs.links.keys().flat_map(|path| ancestors(path).skip(1)).map(str::to_owned));
    manifest.normalize();
    download(downloader, tree, manifest, stored_output_path, work).await?;

    let root = RootDir::open(work)?;
    for (path, target) in &outputs.links {
        // This fails if the target is neither in the outputs nor in the checkpoint.
        let _ = root.create_link(&relative(path)?, &relative(target)?);
    }
    Ok(())
}

/// Removes the files in `folder` that a snapshot replaces. There are some if the directory holds an
/// input or the code.
fn remove_replaced_files(folder: &Path, manifest: &FolderManifest) -> Result<(), TransferError> {
    let Ok(root) = RootDir::open(folder) else { return Ok(()) };
    for path in manifest.files.keys().chain(manifest.links.keys()) {
        // Most do not exist. The download reports any that remains.
        let _ = root.remove_file(&relative(path)?);
    }
    Ok(())
}

/// Creates the links of a downloaded snapshot and sets its modification times. Frameworks use them
/// to find the newest checkpoint and to delete the oldest.
fn restore_metadata(folder: &Path, manifest: &FolderManifest) -> Result<(), TransferError> {
    let root = RootDir::open(folder)?;
    for (path, link) in &manifest.links {
        root.create_link(&relative(path)?, &relative(&link.target)?)?;
    }

    let set_mtime = |file: File, modified_ns: i64| {
        let time = UNIX_EPOCH + Duration::from_nanos(u64::try_from(modified_ns).unwrap_or(0));
        file.set_times(FileTimes::new().set_modified(time))
            .map_err(|source| TransferError::Io { operation: "set a modification time", source })
    };
    let mut dirs = BTreeMap::new();
    for (path, version) in &manifest.files {
        set_mtime(root.open_file(&relative(path)?)?, version.modified_ns)?;
        for dir in ancestors(path).skip(1) {
            let newest = dirs.entry(dir).or_insert(0);
            *newest = version.modified_ns.max(*newest);
        }
    }
    dirs.into_iter().try_for_each(|(dir, ns)| set_mtime(root.open_dir(&relative(dir)?)?.into(), ns))
}

/// Validates a path from a manifest, which another node may have written.
fn relative(path: &str) -> Result<RelPath, TransferError> {
    Ok(RelPath::parse(path).map_err(TreeError::from)?)
}

fn malformed(node: Digest) -> TransferError {
    TreeError::Malformed { node, reason: "the checkpoint does not match its manifest" }.into()
}

#[cfg(test)]
mod tests {
    use super::super::manifest::FileVersion;
    use super::*;

    #[test]
    fn snapshot_replaces_an_input_but_nothing_behind_a_link() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |path: &str| dir.path().join(path);
        for folder in ["ckpt", "host"] {
            fs_err::create_dir(at(folder)).expect("made");
        }
        for file in ["ckpt/last.pt", "ckpt/other", "host/data"] {
            fs_err::write(at(file), "old").expect("written");
        }
        std::os::unix::fs::symlink(at("host"), at("ckpt/mount")).expect("linked");
        let version = FileVersion { size: 1, modified_ns: 1 };
        let files = ["last.pt", "mount/data", "new/state"].map(|path| (path.to_owned(), version));
        let manifest = FolderManifest { files: files.into(), ..Default::default() };
        remove_replaced_files(&at("ckpt"), &manifest).expect("cleared");
        remove_replaced_files(&at("missing"), &manifest).expect("nothing to clear");
        assert!(!at("ckpt/last.pt").exists());
        assert!(at("ckpt/other").exists() && at("host/data").exists());
    }
}
