//! Takes the unchanged files of a bucket prefix or a hub repository from the cluster, so that adding it
//! again downloads only the others.
//!
//! The CLI's cache has the manifest and the tree of the last download from each source. Losing that
//! record costs one full download.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use runyard_blobs::{FileEntry, PublishedTree, TreeListing};
use runyard_client::Client;
use runyard_errors::Result;
use runyard_remote::RemoteManifest;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::edited_tree::edited_tree;

/// The variables that choose the server. An ETag means nothing on another one.
const SERVER_VARIABLES: [&str; 5] =
    ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_PROFILE", "AWS_CONFIG_FILE", "HF_ENDPOINT"];

#[derive(Serialize, Deserialize)]
struct DownloadRecord {
    manifest: RemoteManifest,
    /// The stored tree with the manifest's files.
    root: String,
}

/// A pinned source, divided into the files that the cluster has and those to download.
pub(super) struct IncrementalDownload {
    pinned: RemoteManifest,
    /// `None` for a single file.
    record_path: Option<PathBuf>,
    /// The files of the last download that are unchanged and still stored.
    unchanged: Option<TreeListing>,
}

impl IncrementalDownload {
    /// Compares `pinned` with the last download that is recorded in the directory `cache`.
    pub(super) async fn plan(client: &Client, pinned: RemoteManifest, cache: &Path) -> Self {
        let server = SERVER_VARIABLES.map(|name| std::env::var(name).ok());
        let name = Digest::of(format!("{} {server:?}", pinned.location()).as_bytes());
        let record_path = (!pinned.is_file).then(|| cache.join(format!("sources/{name}.json")));

        let unchanged = match &record_path {
            Some(path) => find_unchanged(client, &pinned, path).await,
            None => None,
        };
        Self { pinned, record_path, unchanged }
    }

    pub(super) fn unchanged_files(&self) -> &[FileEntry] {
        self.unchanged.as_ref().map_or(&[], |tree| &tree.files)
    }

    /// Returns the manifest of the files to download.
    pub(super) fn changed_files(&self) -> RemoteManifest {
        let unchanged: BTreeSet<_> =
            self.unchanged_files().iter().map(|file| file.path.as_str()).collect();
        let mut manifest = self.pinned.clone();
        manifest.files.retain(|file| !unchanged.contains(file.path.as_str()));
        manifest
    }

    /// Stores the tree of the whole source, given that of the `changed` files.
    pub(super) async fn add_unchanged_files(
        &self,
        client: &Client,
        changed: PublishedTree,
    ) -> Result<PublishedTree> {
        let Some(unchanged) = &self.unchanged else { return Ok(changed) };
        let listing = client.tree_listing(&changed.root.to_string()).await?;
        let whole = edited_tree(unchanged, &|_| false, Some(&listing))?;
        client.upload_tree_nodes(&whole).await?;

        let (files, bytes) = (self.pinned.files.len() as u64, self.pinned.total_bytes());
        Ok(PublishedTree { root: whole.root, files, bytes, ..changed })
    }

    /// Records that the stored tree `root` has the whole source.
    pub(super) fn record(&self, root: Digest) -> io::Result<()> {
        let Some(path) = &self.record_path else { return Ok(()) };
        let record = DownloadRecord { manifest: self.pinned.clone(), root: root.to_string() };
        path.parent().map(fs_err::create_dir_all).transpose()?;
        runyard_support::replace_file(path, 0o600, &serde_json::to_vec(&record)?)
    }
}

async fn find_unchanged(
    client: &Client,
    pinned: &RemoteManifest,
    record: &Path,
) -> Option<TreeListing> {
    let record: DownloadRecord = serde_json::from_slice(&fs_err::read(record).ok()?).ok()?;
    let previous: BTreeMap<_, _> =
        record.manifest.files.iter().map(|file| (&file.path, file)).collect();
    let unchanged = pinned.files.iter().filter(|file| previous.get(&file.path) == Some(file));
    let unchanged: BTreeSet<_> = unchanged.map(|file| file.path.as_str()).collect();

    // The version may have been removed since, or belong to another project or cluster.
    let mut tree = client.tree_listing(&record.root).await.ok()?;
    tree.files.retain(|file| unchanged.contains(file.path.as_str()));
    tree.files = client.stored_files(&tree.files).await.ok()?;

    // Each file brings its directories back.
    tree.dirs.clear();
    Some(tree)
}
