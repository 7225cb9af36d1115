//! Downloads outputs, kept files and code into their directories.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use futures::{StreamExt as _, stream};
use runyard_blobs::files::check_name_clashes;
use runyard_client::{Client, CommandContext, data_transfer_error};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{Progress, bytes, count, escape_controls, json_of};
use runyard_proto::v1;
use serde_json::json;

use super::kept_list;
use super::outputs::ArtifactEntry;

/// Default download directory. Each run gets a subdirectory.
const DEFAULT_DIR: &str = "artifacts";
/// The number of batches that are downloaded at once.
const CONCURRENT_DOWNLOADS: usize = 8;
/// A small output costs mostly round trips, so consecutive ones share their requests, up to these totals.
const BATCH_OUTPUTS_MAX: usize = 128;
const BATCH_FILES_MAX: u64 = 1_024;
const BATCH_BYTES_MAX: u64 = 4 << 20;

pub(super) async fn download(
    client: &Client,
    env: &CommandContext,
    items: &[ArtifactEntry],
    into: &Path,
    force: bool,
) -> Result<()> {
    let destinations = prepare_destinations(items, into, force)?;
    let mut fetched = Vec::new();
    let progress = Progress::new(&env.printer);
    // After a failure, the started downloads must still end, or their partial folders would stay.
    let failure = OnceLock::new();
    let fetch =
        |batch: Range<usize>| fetch_batch(client, items, &destinations, batch, force, &progress);
    let batches = batches(items).into_iter().take_while(|_| failure.get().is_none());
    let mut downloads =
        stream::iter(batches).map(fetch).buffered(CONCURRENT_DOWNLOADS).flat_map(stream::iter);
    while let Some((index, result)) = downloads.next().await {
        if let Err(error) = result {
            failure.get_or_init(|| error);
            continue;
        }
        let (item, destination) = (&items[index], &destinations[index]);
        let root = &item.output.root;
        let size = match &item.kept {
            Some(files) => {
                format!("{}, from {}", kept_list::describe_size(files), kept_list::origin(files))
            }
            None => format!("{}, {}", bytes(item.output.bytes), count(item.output.files, "file")),
        };
        progress.print_line(&escape_controls(&format!("✓ {} ({size})", destination.display())));
        if !env.printer.is_machine_readable() {
            progress.write_stdout(format!("{}\n", destination.display()).as_bytes())?;
        }

        let mut value = json!({
            "task": item.task,
            "name": item.name(),
            "root": root,
            "path": destination.display().to_string(),
        });
        if let Some(files) = &item.kept {
            value["kept"] = json_of("KeptFiles", files)?;
        }
        fetched.push(value);
    }
    drop(downloads);
    if let Some(error) = failure.into_inner() {
        return Err(error);
    }
    env.printer.show_if_structured(&json!({ "index": 0, "items": fetched }))
}

/// Splits `items` into the ranges that are downloaded together. A large output is alone in its range.
fn batches(items: &[ArtifactEntry]) -> Vec<Range<usize>> {
    let mut batches: Vec<Range<usize>> = Vec::new();
    let (mut total_files, mut total_bytes) = (0_u64, 0_u64);
    for (index, item) in items.iter().enumerate() {
        let (files, bytes) = match &item.kept {
            Some(kept) => (kept.files, kept.bytes),
            None => (item.output.files, item.output.bytes),
        };
        total_files = total_files.saturating_add(files);
        total_bytes = total_bytes.saturating_add(bytes);
        let fits = total_files <= BATCH_FILES_MAX && total_bytes <= BATCH_BYTES_MAX;
        match batches.last_mut() {
            Some(batch) if fits && batch.end - batch.start < BATCH_OUTPUTS_MAX => batch.end += 1,
            _ => {
                batches.push(index..index + 1);
                (total_files, total_bytes) = (files, bytes);
            }
        }
    }
    batches
}

/// Downloads the items in `batch`. Returns the index and result of each, up to the first failure.
async fn fetch_batch(
    client: &Client,
    items: &[ArtifactEntry],
    destinations: &[PathBuf],
    batch: Range<usize>,
    force: bool,
    progress: &Progress,
) -> Vec<(usize, Result<()>)> {
    let trees: Vec<(&str, &Path)> = (batch.start..batch.end)
        .map(|index| (items[index].output.root.as_str(), destinations[index].as_path()))
        .collect();
    let first_missing = match client.try_fetch_small_trees(&trees, force, progress).await {
        Ok(placed) => batch.start + placed,
        Err(error) => return vec![(batch.start, Err(error))],
    };

    let mut results: Vec<(usize, Result<()>)> =
        (batch.start..first_missing).map(|index| (index, Ok(()))).collect();
    for index in first_missing..batch.end {
        let (root, destination) = trees[index - batch.start];
        let result = client.fetch_tree(root, destination, force, progress).await;
        let has_failed = result.is_err();
        results.push((index, result));
        if has_failed {
            break;
        }
    }
    results
}

pub(super) async fn download_code(
    client: &Client,
    env: &CommandContext,
    run: &str,
    into: Option<PathBuf>,
    force: bool,
) -> Result<()> {
    let v1::Run { code_root: root, code_expired, .. } = client.get_run(run).await?;
    if root.is_empty() {
        return Err(CliError::not_found(format!("{run} has no code snapshot")));
    }
    if let Some(reason) = code_expired {
        return Err(CliError::not_found(format!("the code of {run} has {reason}")));
    }

    let destination = into.map_or_else(|| create_run_dir(Path::new(""), run), Ok)?.join("code");
    prepare_destination(&destination, force)?;
    let progress = Progress::new(&env.printer);
    client.fetch_tree(&root, &destination, force, &progress).await?;

    let path = destination.display().to_string();
    progress.print_line(&format!("✓ {path}"));
    if !env.printer.is_machine_readable() {
        env.printer.write_stdout(format!("{path}\n").as_bytes())?;
    }
    let item = json!({ "task": "", "name": "code", "root": root, "path": path });
    env.printer.show_if_structured(&json!({ "index": 0, "items": [item] }))
}

/// Creates the download directory for a run under `base_dir`. Its `.gitignore` excludes it from Git
/// and from later code snapshots, so that downloading a model does not count as a code change.
pub(super) fn create_run_dir(base_dir: &Path, run: &str) -> Result<PathBuf> {
    let folder = base_dir.join(DEFAULT_DIR).join(path_component(run)?);
    let ignore = folder.join(".gitignore");
    let error_message = || format!("failed to write `{}`", ignore.display());
    fs_err::create_dir_all(&folder).context(CliErrorKind::Failed, error_message)?;
    if !ignore.exists() {
        fs_err::write(&ignore, "*\n").context(CliErrorKind::Failed, error_message)?;
    }
    Ok(folder)
}

/// Returns each output's destination: `DIR/STAGE/OUTPUT`, or `DIR/STAGE/LABEL/OUTPUT` for a matrix
/// task. Creates the parent directories, and fails if a destination exists unless `force` is set.
fn prepare_destinations(items: &[ArtifactEntry], into: &Path, force: bool) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for item in items {
        let task = item.task.rsplit('/').next().unwrap_or_default();
        let stage = task.split('[').next().unwrap_or_default();
        let mut path = PathBuf::from(path_component(stage)?);
        if !item.label.is_empty() {
            path.push(path_component(&item.label)?);
        }
        paths.push(path.join(path_component(&item.output.name)?));
    }
    check_name_clashes(into, paths.iter().filter_map(|path| path.to_str()))
        .map_err(|error| data_transfer_error(error.into(), "failed to download the outputs"))?;

    let destinations: Vec<PathBuf> = paths.iter().map(|path| into.join(path)).collect();
    destinations.iter().try_for_each(|destination| prepare_destination(destination, force))?;
    Ok(destinations)
}

fn prepare_destination(destination: &Path, force: bool) -> Result<()> {
    if destination.symlink_metadata().is_ok() && !force {
        return Err(CliError::new(
            CliErrorKind::Conflict,
            format!("`{}` already exists", destination.display()),
        )
        .help("use --force to overwrite it, or --into DIR to download elsewhere"));
    }

    let Some(parent) = destination.parent() else { return Ok(()) };
    fs_err::create_dir_all(parent)
        .context(CliErrorKind::Failed, || format!("failed to create `{}`", parent.display()))
}

/// Checks that a name from the coordinator is a single path component, to prevent path traversal.
fn path_component(part: &str) -> Result<&str> {
    if part.is_empty() || matches!(part, "." | "..") || part.contains(['/', '\0']) {
        Err(CliError::new(
            CliErrorKind::Internal,
            format!("invalid directory name `{}`", part.escape_debug()),
        ))
    } else {
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use runyard_blobs::files::{ScanLimits, scan_code};

    use super::super::outputs::tests::item;
    use super::*;

    #[test]
    fn small_outputs_are_batched_in_order_and_a_large_one_is_alone() {
        let mut items: Vec<_> = (0..300).map(|_| item("d-1/sum", "", "out")).collect();
        items[2].output.bytes = BATCH_BYTES_MAX + 1;
        items[200].kept = Some(v1::KeptFiles { files: BATCH_FILES_MAX + 1, ..Default::default() });
        assert_eq!(batches(&items), [0..2, 2..3, 3..131, 131..200, 200..201, 201..300]);
    }

    #[test]
    fn each_output_downloads_to_its_own_path() {
        let dir = tempfile::tempdir().expect("tempdir");
        let items =
            [item("d-1/train", "", "model"), item("d-1/eval[1]", "seed=0,suite=ood", "out")];
        let found = prepare_destinations(&items, dir.path(), false).expect("are free");
        assert_eq!(found[0], dir.path().join("train/model"));
        assert_eq!(found[1], dir.path().join("eval/seed=0,suite=ood/out"));
        fs_err::write(&found[0], "mine").expect("write");
        let error = prepare_destinations(&items, dir.path(), false).expect_err("is taken");
        assert_eq!(error.kind, CliErrorKind::Conflict);
        assert!(prepare_destinations(&items, dir.path(), true).is_ok());
    }

    #[test]
    fn downloaded_artifacts_are_excluded_from_code_snapshot() {
        let dir = tempfile::tempdir().expect("tempdir");
        fs_err::write(dir.path().join("train.py"), "").expect("write");
        fs_err::create_dir(dir.path().join(DEFAULT_DIR)).expect("folder");
        fs_err::write(dir.path().join(DEFAULT_DIR).join("mine"), "").expect("write");
        for _ in 0..2 {
            let folder = create_run_dir(dir.path(), "d-1").expect("made, or there");
            let found = prepare_destinations(&[item("d-1/train", "", "model")], &folder, true)
                .expect("are free");
            assert_eq!(found, [dir.path().join("artifacts/d-1/train/model")]);
            fs_err::write(&found[0], "weights").expect("write");
        }
        let code = scan_code(dir.path(), ScanLimits::default()).expect("lists");
        let files: Vec<String> = code.files.iter().map(|file| file.path.to_string()).collect();
        assert_eq!(files, ["artifacts/mine", "train.py"]);
        assert!(create_run_dir(dir.path(), "..").is_err());
    }

    #[test]
    fn a10_output_name_with_path_traversal_is_rejected() {
        let dir = tempfile::tempdir().expect("tempdir");
        for name in ["..", "a/b", "", "a\0"] {
            assert!(
                prepare_destinations(&[item("d-1/t", "", name)], dir.path(), true).is_err(),
                "{name:?}"
            );
        }
    }
}
