//! Lists the objects of a remote or in-place input from its stored manifest.

use runyard_blobs::BlobStore;
use runyard_blobs::tree::read_file;
use runyard_pipeline::{IncludeFilter, Input, Stage};
use runyard_remote::{RemoteFile, RemoteManifest};
use runyard_state::State;
use runyard_state::entity::Run;

use super::inputs::manifest_root;

/// Maximum size of a manifest that the leader reads.
const MANIFEST_BYTES_MAX: u64 = 32 << 20;

/// Returns the pinned objects of an input of `stage`, or `None` if it has no manifest, or that is too
/// large or no longer stored.
pub fn pinned_objects(
    store: &BlobStore,
    (state, run, stage): (&State, &Run, &Stage),
    input: &Input,
) -> Option<Vec<RemoteFile>> {
    let tree = store.tree(&run.project, manifest_root(state, run, stage, input)?).ok()?;
    let source = store.chunk_source(&run.project);
    let bytes = read_file(&source, tree.files.first()?, MANIFEST_BYTES_MAX).ok()?;

    let filter = IncludeFilter::new(&input.include).ok()?;
    let mut files = RemoteManifest::from_bytes(&bytes).ok()?.files;
    files.retain(|file| filter.matches(&file.path));
    Some(files)
}
