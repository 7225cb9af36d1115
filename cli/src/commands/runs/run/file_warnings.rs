//! Warns about local files that would make a run differ from what its author expects.

mod lost_params;

use std::cell::LazyCell;
use std::collections::BTreeSet;

use runyard_blobs::RelPath;
use runyard_blobs::files::{FileOrigin, ScanLimits, scan_code, scan_user_path};
use runyard_client::files;
use runyard_pipeline::needed_content::{input_files, test_files};

use self::lost_params::untagged_notebook;
use crate::commands::pipelines::pipeline_file::PipelineFile;

/// Returns the warnings about the code snapshot for the stages in `only` (all if it is empty).
/// Needs no cluster and hashes nothing.
///
/// Files that cannot be listed give no warning, because the upload fails with the cause.
///
/// # Errors
/// Returns the cause and the remedy if a test has Git LFS pointers, or a notebook would ignore its parameters.
pub(crate) fn snapshot_warnings(
    file: &PipelineFile,
    only: &[String],
) -> Result<Vec<String>, String> {
    let Ok(folder) = fs_err::canonicalize(file.folder()) else { return Ok(Vec::new()) };
    let Ok(listing) = scan_code(&folder, ScanLimits::default()) else { return Ok(Vec::new()) };
    let paths = listing.tree_paths();
    let paths: Vec<&str> = paths.iter().map(RelPath::as_str).collect();

    let (subject, origin) = ("the code snapshot", FileOrigin::WorkTree);
    let mut warnings = listing.missing_content_warnings(subject, origin);
    warnings.extend(listing.check_lfs_pointers(
        subject,
        origin,
        test_files(&file.pipeline, only),
    )?);
    warnings.extend(runyard_pipeline::snapshot_warnings(&file.pipeline, only, &paths));

    let read_file =
        |path: &str| paths.contains(&path).then(|| files::read_text(&folder.join(path)).ok())?;
    let helpers = runyard_pipeline::test_helper_warnings(&file.pipeline, &paths, &read_file);
    warnings.extend(file.pipeline.shown_warnings(&helpers, only));
    for stage in file.pipeline.stages.iter().filter(|stage| stage.sibling.is_none()) {
        if only.is_empty() || only.iter().any(|name| name == stage.name.as_str()) {
            untagged_notebook(stage, &read_file).map_or(Ok(()), Err)?;
        }
    }
    Ok(warnings)
}

/// Checks the `file:` inputs at `paths`.
///
/// # Errors
/// Returns the cause and the remedy if a stage in `only` would get Git LFS pointers or an empty submodule,
/// or if a folder has credentials that the code snapshot does not publish too.
pub(super) fn check_inputs(
    file: &PipelineFile,
    only: &[String],
    paths: &BTreeSet<String>,
) -> Result<(), String> {
    let Ok(folder) = fs_err::canonicalize(file.folder()) else { return Ok(()) };
    let code = LazyCell::new(|| {
        let listing = scan_code(&folder, ScanLimits::default());
        let files = listing.map(|listing| listing.files).unwrap_or_default();
        BTreeSet::from_iter(files.iter().map(|file| folder.join(file.path.as_str())))
    });
    for path in paths {
        let input = folder.join(path);
        let Ok(listing) = scan_user_path(&input, ScanLimits::default()) else { continue };
        let (subject, origin) = (format!("`file:{path}`"), FileOrigin::WorkTree);
        listing.check_input(&subject, origin, input_files(&file.pipeline, only, path))?;

        let is_public = |it: &RelPath| input.is_file() || code.contains(&input.join(it.as_str()));
        if let Some(found) = listing.listed_credentials(is_public) {
            return Err(runyard_output::escape_controls(&format!(
                "{subject} has {found}; move each out of the folder, or upload it for all of the \
                 project's viewers with `runyard run --include {}/FILE`",
                path.trim_end_matches('/')
            )));
        }
    }
    Ok(())
}
