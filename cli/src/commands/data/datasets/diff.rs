//! `runyard datasets diff`: compares two versions, and reads the tables that have changed.

use std::path::Path;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliErrorKind, Result};
use runyard_output::{Progress, bytes, count};
use runyard_pipeline::{DatasetAt, DatasetRef, IncludeFilter};
use runyard_remote::RemoteManifest;
use runyard_tables::{TableFormat, summarize};
use runyard_types::ByteSize;

use super::changes::{FileChange, ListedFile, VersionListing, changes};
use super::diff_view::DiffView;
use crate::commands::data::remote::{fetch_remote_files, temporary_dir};

/// Arguments of `runyard datasets diff`.
#[derive(Debug, clap::Args)]
pub(super) struct DiffArgs {
    /// The old version: NAME@VERSION or NAME@ALIAS
    old: DatasetRef,
    /// The new version, also of another dataset [default: the latest one]
    new: Option<DatasetRef>,
    /// Compare only the matching files; repeatable, and `!GLOB` excludes
    #[arg(long, value_name = "GLOB")]
    include: Vec<String>,
    /// Download at most this much of changed tables to count their rows
    #[arg(long, value_name = "SIZE", default_value = "1GB", value_parser = ByteSize::parse)]
    max_download: ByteSize,
}

pub(super) async fn run(args: DiffArgs, env: &CommandContext) -> Result<()> {
    let filter = IncludeFilter::new(&args.include).map_err(runyard_errors::CliError::usage)?;
    let client = env.read_only_client().await?;
    let latest = DatasetRef { name: args.old.name.clone(), at: DatasetAt::Latest };
    let (old_name, old) = fetch_listing(&client, &args.old).await?;
    let (new_name, new) = fetch_listing(&client, &args.new.unwrap_or(latest)).await?;
    old.paths().chain(new.paths()).for_each(|path| _ = filter.matches(path));
    if let Some(warning) = filter.unmatched_warning("--include", "file of either version") {
        env.printer.warn(&format!("warning: {warning}"));
    }

    let mut changes = changes(&old, &new);
    changes.retain(|change| filter.matches(change.path));

    let (mut tables, skipped) = tables_within(&mut changes, args.max_download.0);
    let progress = Progress::new(&env.printer);
    // `side` indexes the `[old, new]` pairs in a `FileChange`.
    for (side, (name, listing)) in [(&old_name, &old), (&new_name, &new)].into_iter().enumerate() {
        let dir = temporary_dir()?;
        match listing {
            VersionListing::Stored(_) => {
                let files = tables.iter().filter_map(|change| match change.files[side] {
                    Some(ListedFile::Stored(file)) => Some(file),
                    _ => None,
                });
                client.fetch_files(&files.collect::<Vec<_>>(), dir.path(), &progress).await?;
            }
            VersionListing::InPlace(manifest) => {
                fetch_in_place(manifest, &mut tables, side, dir.path(), &progress).await
            }
        }

        for change in tables
            .iter_mut()
            .filter(|change| change.files[side].is_some() && change.skip_reason.is_empty())
        {
            let Some(format) = TableFormat::of_path(change.path) else { continue };
            match tokio::task::block_in_place(|| summarize(&dir.path().join(change.path), format)) {
                Ok(summary) => change.table_summaries[side] = Some(summary),
                Err(error) => change.skip_reason = format!("unreadable in {name}: {error}"),
            }
        }
    }

    let view = DiffView { old: old_name, new: new_name, changes };
    env.printer.show(&view)?;
    if !view.changes.is_empty() && !env.printer.is_structured_format() {
        env.printer.note(&view.summary());
    }
    if skipped > 0 {
        let (tables, limit) = (count(skipped, "table"), bytes(args.max_download.0));
        env.printer.note(&format!(
            "did not read {tables} beyond {limit}; raise --max-download, or use --include"
        ));
    }
    Ok(())
}

/// Returns `NAME@NUMBER` and the version's files.
async fn fetch_listing(
    client: &Client,
    reference: &DatasetRef,
) -> Result<(String, VersionListing)> {
    let version = super::resolve_version(client, reference).await?;
    let listing = VersionListing::fetch(client, &version.root, &version.in_place).await?;
    Ok((format!("{}@{}", reference.name, version.version), listing))
}

/// Returns the changed tables that fit in `bytes_left` together, and the number of the others.
fn tables_within<'c, 'l>(
    changes: &'c mut [FileChange<'l>],
    mut bytes_left: u64,
) -> (Vec<&'c mut FileChange<'l>>, u64) {
    let (mut tables, mut skipped) = (Vec::new(), 0);
    for change in changes {
        let files = || change.files.iter().flatten();
        if TableFormat::of_path(change.path).is_none()
            || files().any(|file| matches!(file, ListedFile::Link(_)))
        {
            continue;
        }

        match bytes_left.checked_sub(files().fold(0, |sum, file| file.size().saturating_add(sum))) {
            Some(remaining) => {
                bytes_left = remaining;
                tables.push(change);
            }
            None => {
                change.skip_reason = "not read: over --max-download".to_owned();
                skipped += 1;
            }
        }
    }
    (tables, skipped)
}

/// Copies the old or new `side` of `tables` from the bucket or mount of an in-place version. A failure
/// only skips the table, because the data of an old version has usually been overwritten.
async fn fetch_in_place(
    manifest: &RemoteManifest,
    tables: &mut [&mut FileChange<'_>],
    side: usize,
    dir: &Path,
    progress: &Progress,
) {
    // A failure that every further file would have too, such as missing credentials.
    let mut common_failure = None::<String>;
    for change in tables.iter_mut().filter(|change| change.skip_reason.is_empty()) {
        let Some(ListedFile::InPlace(file)) = change.files[side] else { continue };
        if let Some(note) = &common_failure {
            change.skip_reason.clone_from(note);
            continue;
        }

        let (source, is_file) = (manifest.source.clone(), manifest.is_file);
        let single_file =
            RemoteManifest { source, is_file, revision: None, files: vec![file.clone()] };
        if let Err(error) = fetch_remote_files(&single_file, dir, progress).await {
            change.skip_reason = format!("not read: {}", error.message());
            let is_common = !matches!(error.kind, CliErrorKind::Conflict | CliErrorKind::NotFound);
            common_failure = is_common.then(|| change.skip_reason.clone());
        }
    }
}
