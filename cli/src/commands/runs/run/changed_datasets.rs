//! Refuses a run that would miss the changes in a dataset's `local:` copy.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use runyard_blobs::files::{FileListing, ScanLimits, scan_user_path_excluding};
use runyard_client::{Client, CommandContext, data_transfer_error};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{Progress, escape_controls};
use runyard_pipeline::Source;

use crate::commands::data::datasets::fetch_page;
use crate::commands::data::source::DEFAULT_EXCLUDES;
use crate::commands::pipelines::pipeline_file::PipelineFile;

/// Checks the copies of the datasets whose latest version the stages in `only` read (all if it is empty).
pub(super) async fn check(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: &PipelineFile,
    only: &[String],
) -> Result<()> {
    for (name, path) in &file.local_copies {
        let latest = format!("{name}@latest");
        let is_read = (file.pipeline.stages.iter())
            .filter(|stage| only.is_empty() || only.contains(&stage.name.to_string()))
            .flat_map(|stage| stage.required_inputs())
            .any(|input| matches!(&input.source, Source::Dataset(it) if it.to_string() == latest));
        let path = file.folder().join(path);
        if is_read && let Ok(canonical) = path.canonicalize() {
            let shown = path.strip_prefix(".").unwrap_or(&path).display().to_string();
            check_copy(client, env, progress, name, &shown, &canonical).await?;
        }
    }
    Ok(())
}

async fn check_copy(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    name: &str,
    shown: &str,
    canonical: &Path,
) -> Result<()> {
    let dataset = fetch_page(client, name, /* selector */ "", 0).await?;
    let latest = dataset.versions.iter().find(|it| it.version == dataset.latest);
    let Some(latest) = latest.filter(|it| it.in_place.is_empty()) else { return Ok(()) };
    let (path, exclude) = (Path::new(shown), DEFAULT_EXCLUDES.map(String::from));
    let scan = || scan_user_path_excluding(path, ScanLimits::default(), &exclude);
    let listing = tokio::task::block_in_place(scan)
        .map_err(|error| data_transfer_error(error.into(), "failed to read a `local` copy"))?;
    let changed_ms = last_change_ms(path, &listing);
    let root = client.measure_version(listing, canonical, &env.paths, progress).await?;

    // An earlier version is only behind, unless the user has gone back to it since the latest.
    let is_behind = changed_ms.is_some_and(|it| it < latest.created_ms)
        && dataset.versions.iter().any(|it| it.root == root);
    if root == latest.root || is_behind {
        return Ok(());
    }
    let (version, path) = (latest.version, runyard_text::shell_quote_if_needed(shown));
    let problem = format!("`{shown}` differs from {name}@{version}, which the run would read");
    Err(CliError::new(CliErrorKind::Conflict, escape_controls(&problem)).help(escape_controls(
        &format!(
            "to make your files the next version, run `runyard datasets add {name} {path}`; to run on the \
             stored one, move them away or write `dataset://{name}@{version}` in the pipeline"
        ),
    )))
}

/// Returns when a file at `path` was last edited, added or removed.
fn last_change_ms(path: &Path, listing: &FileListing) -> Option<u64> {
    let folders = listing.dirs.iter().map(|dir| path.join(dir.as_str())).chain([path.to_owned()]);
    let folders = folders.filter_map(|dir| dir.metadata().ok());
    let folders = folders.map(|it| it.ctime().saturating_mul(1000) + it.ctime_nsec() / 1_000_000);
    let files = listing.files.iter().map(|file| file.stat.changed_ns / 1_000_000);
    u64::try_from(folders.chain(files).max()?).ok()
}
