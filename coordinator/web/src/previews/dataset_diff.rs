//! The job that compares two versions of a dataset, as `runyard datasets diff` does.

use runyard_blobs::tree::{ChunkSource, TreeLimits, read_listing};
use runyard_checks::summarize_bytes;
use runyard_dataset_diff::{
    DiffBuilder, FileChange, FileGroup, ListedFile, VersionListing, column_cells,
};
use runyard_remote::RemoteManifest;
use runyard_requests::http_error::API_VERSION;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::job::PreviewFailure;

/// How much of tables is parsed. It leaves part of the job's limit on reads for the listings.
const TABLE_BYTES_MAX: u64 = 256_000_000;
const FILES_LISTED_MAX: usize = 1_000;

/// The query parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DatasetDiffQuery {
    pub(super) project: String,
    /// The new version, as `dataset:NAME@N`.
    pub(super) source: String,
    /// The number of the old version. Without one, every file counts as added.
    pub(super) against: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DatasetDiffJob {
    pub(super) old: Option<ComparedVersion>,
    pub(super) new: ComparedVersion,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ComparedVersion {
    /// Such as `reviews@3`.
    pub(super) name: String,
    pub(super) root: Digest,
    /// Whether the tree holds only a manifest.
    pub(super) is_in_place: bool,
}

impl DatasetDiffJob {
    pub(super) fn run(
        &self,
        store: &impl ChunkSource<Error = PreviewFailure>,
    ) -> Result<Value, PreviewFailure> {
        let (old_name, old) = match &self.old {
            Some(old) => (old.name.clone(), old.listing(store)?),
            None => ("nothing".to_owned(), VersionListing::InPlace(RemoteManifest::default())),
        };
        let new = self.new.listing(store)?;

        let names = [old_name, self.new.name.clone()];
        let mut builder = DiffBuilder::new(names, [&old, &new], |_| true, TABLE_BYTES_MAX);
        for group in FileGroup::IN_ORDER {
            // The coordinator has no credentials for a user's bucket, and not the nodes' mounts.
            for table in builder.select(group) {
                if table.files.iter().flatten().any(|it| matches!(it, ListedFile::InPlace(_))) {
                    table.skip_reason = "not read: only the CLI reads data in place".to_owned();
                }
            }
            builder.read(group, |side, table| {
                let Some(ListedFile::Stored(file)) = table.files[side] else {
                    return Err("it is not in the blob store".to_owned());
                };
                let bytes = file.read(store, TABLE_BYTES_MAX).map_err(|failure| failure.0)?;
                summarize_bytes(table.path, bytes).map_err(|error| error.to_string())
            });
        }

        let diff = builder.finish();
        let mut notes = diff.column_summary();
        notes.extend(diff.limit_note());
        let files: Vec<_> =
            diff.changes.iter().take(FILES_LISTED_MAX).map(FileChange::cells).collect();
        let columns: Vec<_> = diff.ranked_columns().map(column_cells).collect();
        Ok(json!({
            "api_version": API_VERSION,
            "summary": diff.summary(),
            "notes": notes,
            "files": files,
            "files_total": diff.changes.len(),
            "columns": columns,
        }))
    }
}

impl ComparedVersion {
    fn listing(
        &self,
        store: &impl ChunkSource<Error = PreviewFailure>,
    ) -> Result<VersionListing, PreviewFailure> {
        let tree = read_listing(store, self.root, TreeLimits::default())?;
        if !self.is_in_place {
            return Ok(VersionListing::Stored(tree));
        }

        let manifest = tree.files.first().map(|file| file.read(store, RemoteManifest::BYTES_MAX));
        RemoteManifest::from_bytes(&manifest.transpose()?.unwrap_or_default())
            .map(VersionListing::InPlace)
            .map_err(|error| PreviewFailure(format!("failed to list {}: {error}", self.name)))
    }
}
