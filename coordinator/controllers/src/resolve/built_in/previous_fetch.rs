//! Gives a fetch the result of the last one from the same source, so that it downloads only what has
//! changed.
//!
//! The stage cache holds a pointer to that result. It keeps no blob, and losing it costs one download.

use runyard_blobs::BlobStore;
use runyard_pipeline::{Preparation, RemoteSource, Source};
use runyard_state::entity::{OutputRoot, ResolvedInput, ResolvedSource};
use runyard_types::{Digest, ProjectName, decode, encode};
use serde::{Deserialize, Serialize};

/// A project's fetches from one source, with the same `include` and credentials.
pub(super) struct FetchSeries<'a> {
    pub(super) store: &'a BlobStore,
    pub(super) project: &'a ProjectName,
    pub(super) key: Digest,
}

/// A fetch that was queued. It has succeeded if the cache has a result for it.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct QueuedFetch {
    manifest: Digest,
    content_key: Digest,
}

impl FetchSeries<'_> {
    /// Adds the last successful fetch to the `inputs` of the one with `content_key`, and records the
    /// latter as the newest. The caller must hold a guard against collection.
    pub(super) fn add_previous_fetch(
        &self,
        source: &Source,
        content_key: Digest,
        inputs: &mut Vec<ResolvedInput>,
    ) {
        let Some(manifest_input) = inputs.first().cloned() else { return };
        let ResolvedSource::Tree(manifest) = manifest_input.source else { return };
        let previous = self.last_success();

        // The new fetch may fail, so the last success stays on the list.
        let mut fetches = vec![QueuedFetch { manifest, content_key }];
        fetches.extend(previous.as_ref().map(|(fetch, _)| *fetch));
        let _ = self.store.put_stage_cache_entry(self.project, &self.key, &encode(&fetches));

        let Some((fetch, files)) = previous else { return };
        // If a single object has changed, its old copy would only fill the node's disk.
        let may_be_object = matches!(source, Source::Remote(RemoteSource::S3 { key, .. })
            if !key.is_empty() && !key.ends_with('/'));
        if may_be_object && files.files == 1 {
            return;
        }

        let trees = [
            (Preparation::PREVIOUS_MANIFEST, fetch.manifest),
            (Preparation::PREVIOUS_FILES, files.root),
        ];
        inputs.extend(trees.map(|(name, root)| ResolvedInput {
            name: name.to_owned(),
            source: ResolvedSource::Tree(root),
            ..manifest_input.clone()
        }));
    }

    /// Returns the newest fetch whose manifest and files are both in the store, with its files.
    fn last_success(&self) -> Option<(QueuedFetch, OutputRoot)> {
        let bytes = self.store.get_stage_cache_entry(self.project, &self.key)?;
        let fetches: Vec<QueuedFetch> = decode("a series of fetches", &bytes).ok()?;

        fetches.into_iter().find_map(|fetch| {
            let entry = runyard_stage_cache::find(self.store, self.project, &fetch.content_key)?;
            let files = entry.result.outputs.get(Preparation::FILES)?.clone();
            let has_manifest = self.store.has_tree(self.project, fetch.manifest).unwrap_or(false);
            has_manifest.then_some((fetch, files))
        })
    }
}
