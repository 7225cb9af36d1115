//! `runyard datasets diff`: compares the files of two versions, and the columns of their tables.

mod tables;

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::{Progress, bytes, count};
use runyard_pipeline::{DatasetAt, DatasetRef, IncludeFilter};
use runyard_types::ByteSize;

use self::tables::TableReader;
use super::changes::{VersionListing, changes, unchanged_files};
use super::diff_view::DiffView;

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

    let mut changes = changes(&old, &new);
    changes.retain(|change| filter.matches(change.path));

    let mut unchanged = unchanged_files(&new, &changes);
    unchanged.retain(|file| filter.matches(file.path));

    let progress = Progress::new(&env.printer);
    let versions = [(old_name.as_str(), &old), (new_name.as_str(), &new)];
    let mut reader = TableReader::new(&client, versions, args.max_download.0, &progress);
    let skipped = reader.read_changed(&mut changes).await?;
    let (comparison, comparison_notes) = reader.compare(&changes, &mut unchanged).await?;

    let view = DiffView { old: old_name, new: new_name, changes, comparison, comparison_notes };
    env.printer.show(&view)?;
    if !view.changes.is_empty() && !env.printer.is_structured_format() {
        env.printer.note(&view.summary());
        view.column_summary().iter().for_each(|line| env.printer.note(line));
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
