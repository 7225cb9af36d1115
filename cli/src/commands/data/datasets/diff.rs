//! `runyard datasets diff`: compares the files of two versions, and the columns of their tables.

use std::path::Path;

use runyard_checks::summarize;
use runyard_client::{Client, CommandContext};
use runyard_dataset_diff::{DiffBuilder, FileChange, FileGroup, ListedFile, VersionListing};
use runyard_errors::{CliErrorKind, Result};
use runyard_output::{Progress, escape_controls};
use runyard_pipeline::{DatasetAt, DatasetRef, IncludeFilter};
use runyard_remote::RemoteManifest;
use runyard_types::ByteSize;

use super::diff_view::DiffView;
use crate::commands::data::remote::{fetch_remote_files, temporary_dir, version_listing};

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
    /// Download at most this much of tables to count their rows and compare their columns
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

    let progress = Progress::new(&env.printer);
    let (names, listings) = ([old_name, new_name], [&old, &new]);
    let mut builder =
        DiffBuilder::new(names, listings, |path| filter.matches(path), args.max_download.0);
    for group in FileGroup::IN_ORDER {
        let dirs = [temporary_dir()?, temporary_dir()?];
        let mut tables = builder.select(group);
        for (side, (listing, dir)) in listings.into_iter().zip(&dirs).enumerate() {
            download(&client, listing, &mut tables, side, dir.path(), &progress).await?;
        }
        tokio::task::block_in_place(|| {
            builder.read(group, |side, file| {
                summarize(dirs[side].path(), file.path).map_err(|error| error.to_string())
            });
        });
    }

    let diff = builder.finish();
    env.printer.show(&DiffView(&diff))?;
    if !diff.changes.is_empty() && !env.printer.is_structured_format() {
        env.printer.note(&diff.summary());
        diff.column_summary().iter().for_each(|line| env.printer.note(&escape_controls(line)));
    }
    if let Some(note) = diff.limit_note() {
        env.printer.note(&note);
    }
    Ok(())
}

/// Returns `NAME@NUMBER` and the version's files.
async fn fetch_listing(
    client: &Client,
    reference: &DatasetRef,
) -> Result<(String, VersionListing)> {
    let version = super::resolve_version(client, reference).await?;
    let listing = version_listing(client, &version.root, &version.in_place).await?;
    Ok((format!("{}@{}", reference.name, version.version), listing))
}

/// Writes the old or new `side` of `tables` below `dir`.
async fn download(
    client: &Client,
    listing: &VersionListing,
    tables: &mut [&mut FileChange<'_>],
    side: usize,
    dir: &Path,
    progress: &Progress,
) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    if let VersionListing::InPlace(manifest) = listing {
        fetch_in_place(manifest, tables, side, dir, progress).await;
        return Ok(());
    }

    let files = tables.iter().filter_map(|change| match change.files[side] {
        Some(ListedFile::Stored(file)) => Some(file.clone()),
        _ => None,
    });
    client.fetch_files(&files.collect::<Vec<_>>(), dir, progress).await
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
