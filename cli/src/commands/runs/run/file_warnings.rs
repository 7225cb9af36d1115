//! Warns about local files that would make a run differ from what its author expects.

mod lost_params;

use std::collections::BTreeSet;

use runyard_blobs::RelPath;
use runyard_blobs::files::{FileOrigin, ScanLimits, scan_code, scan_user_path};
use runyard_client::files;

use self::lost_params::lost_param_warnings;
use crate::commands::pipelines::pipeline_file::PipelineFile;

/// Returns the warnings about the code snapshot for the stages in `only` (all if it is empty).
/// Needs no cluster and hashes nothing.
///
/// Files that cannot be listed give no warning, because the upload fails with the cause.
pub(crate) fn snapshot_warnings(file: &PipelineFile, only: &[String]) -> Vec<String> {
    let Ok(folder) = fs_err::canonicalize(file.folder()) else { return Vec::new() };
    let Ok(listing) = scan_code(&folder, ScanLimits::default()) else { return Vec::new() };
    let paths = listing.tree_paths();
    let paths: Vec<&str> = paths.iter().map(RelPath::as_str).collect();

    let mut warnings = listing.missing_content_warnings("the code snapshot", FileOrigin::WorkTree);
    warnings.extend(runyard_pipeline::snapshot_warnings(&file.pipeline, only, &paths));

    let read_file =
        |path: &str| paths.contains(&path).then(|| files::read_text(&folder.join(path)).ok())?;
    let helpers = runyard_pipeline::test_helper_warnings(&file.pipeline, &paths, &read_file);
    warnings.extend(file.pipeline.shown_warnings(&helpers, only));
    for stage in file.pipeline.stages.iter().filter(|stage| stage.sibling.is_none()) {
        if only.is_empty() || only.iter().any(|name| name == stage.name.as_str()) {
            warnings.extend(lost_param_warnings(&file.pipeline, stage, &read_file));
        }
    }
    warnings
}

/// Returns the warnings about the `file:` inputs at `paths`.
pub(super) fn input_warnings(file: &PipelineFile, paths: &BTreeSet<String>) -> Vec<String> {
    let warnings_for = |path: &String| {
        let listing = scan_user_path(&file.folder().join(path), ScanLimits::default()).ok()?;
        Some(listing.missing_content_warnings(&format!("`file:{path}`"), FileOrigin::WorkTree))
    };
    paths.iter().filter_map(warnings_for).flatten().collect()
}
