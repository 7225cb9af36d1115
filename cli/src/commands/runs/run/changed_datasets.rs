//! Warns of edits to git-ignored data that a dataset replaces in the run, as after `init` made one.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_user_path};
use runyard_client::{Client, CommandContext};
use runyard_output::{Progress, escape_controls};
use runyard_pipeline::{DatasetAt, DatasetRef, Source};

use super::git;
use crate::commands::data::datasets::fetch_page;
use crate::commands::pipelines::pipeline_file::PipelineFile;

pub(super) async fn warn(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: &PipelineFile,
) {
    let mut places = BTreeSet::new();
    for input in file.pipeline.stages.iter().flat_map(|stage| stage.required_inputs()) {
        if let Source::Dataset(DatasetRef { name, at: DatasetAt::Latest }) = &input.source {
            places.extend(input.at.clone().map(|place| (name.to_string(), place)));
        }
    }

    let folder = file.folder();
    for (name, place) in places {
        let path = folder.join(&place);
        if !path.exists() || !git::is_ignored(&folder, &place).await {
            continue;
        }
        let dataset = fetch_page(client, &name, "latest", 0).await;
        let Some(latest) = dataset.ok().and_then(|mut it| it.versions.pop()) else { continue };
        let changed_ms = tokio::task::block_in_place(|| last_change_ms(&path));
        if !latest.in_place.is_empty() || changed_ms.is_none_or(|it| it < latest.created_ms) {
            continue;
        }

        let measured = client.measure_input(&folder, &place, &env.paths, progress).await;
        if measured.is_ok_and(|tree| tree.root.to_string() != latest.root) {
            env.printer.warn(&escape_controls(&format!(
                "warning: `{place}` has changed, but the run reads {name}@{} instead; to use your \
                 files, first run `runyard datasets add {name} {}`",
                latest.version,
                runyard_text::shell_quote_if_needed(&place)
            )));
        }
    }
}

/// Returns when a file at `path` was last edited, added or removed. Blocks.
fn last_change_ms(path: &Path) -> Option<u64> {
    let listing = scan_user_path(path, ScanLimits::default()).ok()?;
    let folders = listing.dirs.iter().map(|dir| path.join(dir.as_str())).chain([path.to_owned()]);
    let folders = folders.filter_map(|dir| dir.metadata().ok());
    let folders = folders.map(|it| it.ctime().saturating_mul(1000) + it.ctime_nsec() / 1_000_000);
    let files = listing.files.iter().map(|file| file.stat.changed_ns / 1_000_000);
    u64::try_from(folders.chain(files).max()?).ok()
}
