//! Measures the inputs whose sizes placement needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_blobs::tree::{DirEntryKind, TreeBrowser};
use runyard_leader::input_sizes::InputFiles;
use runyard_pipeline::IncludeFilter;
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use runyard_types::ProjectName;

use crate::context::ControllerContext;

/// How long all placement waits for the store. After that, only the tasks with these inputs do.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Records the sizes of `inputs` in the soft state. Slow measurements continue in the background.
pub(super) async fn measure(ctx: &ControllerContext, inputs: Vec<InputFiles>) {
    // A project's input must not wait behind the thousands of another's shards.
    let mut by_project = BTreeMap::<ProjectName, Vec<InputFiles>>::new();
    for input in inputs {
        by_project.entry(input.project.clone()).or_default().push(input);
    }

    let mut measurements = Vec::new();
    for inputs in by_project.into_values() {
        let (store, soft_state) = (Arc::clone(&ctx.store), Arc::clone(&ctx.soft_state));
        measurements.push(blocking(move || {
            for input in inputs {
                let bytes = size(&store, &input).inspect_err(|error| {
                    tracing::debug!(root = %input.root, error, "failed to measure an input");
                });
                soft_state.record_input_size(&input, bytes.ok());
            }
            soft_state.wake_controllers();
        }));
    }
    let _ = tokio::time::timeout(PAUSE_MAX, futures::future::join_all(measurements)).await;
}

/// Sums the sizes of the selected files. Reads only directories, and one at a time, because a whole
/// listing with its chunks can take gigabytes.
pub fn size(store: &BlobStore, input: &InputFiles) -> Result<u64, String> {
    let filter = (!input.include.is_empty()).then(|| IncludeFilter::new(&input.include));
    let filter = filter.transpose()?;
    let source = store.chunk_source(&input.project);

    let mut bytes: u64 = 0;
    let mut pending_dirs = vec![(String::new(), input.root)];
    while let Some((prefix, node)) = pending_dirs.pop() {
        let entries = TreeBrowser::new(&source, input.root).entries(node);
        for entry in entries.map_err(|error| error_chain(&error))?.iter() {
            let path = format!("{prefix}{}", entry.name);
            match &entry.kind {
                DirEntryKind::File { content, .. }
                    if filter.as_ref().is_none_or(|filter| filter.matches(&path)) =>
                {
                    bytes = bytes.saturating_add(content.size);
                }
                DirEntryKind::Dir(node) => pending_dirs.push((path + "/", *node)),
                DirEntryKind::File { .. } | DirEntryKind::Link(_) => {}
            }
        }
    }
    Ok(bytes)
}
