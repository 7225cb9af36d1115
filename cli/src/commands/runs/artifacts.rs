//! `runyard artifacts`: lists and downloads the outputs of stages, their kept files, and a run's code.
//!
//! An output's `root` is the digest of its files. In the JSON of other lists, `index` is the Raft
//! index of the read; here it is always 0.

mod kept;
mod kept_list;
mod wait;

pub(crate) use kept_list::describe_kept_files;
pub(crate) use wait::{for_kept_files, suggest_partial_outputs};

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use runyard_blobs::files::check_name_clashes;
use runyard_client::{Client, CommandContext, RunTarget, data_transfer_error};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, Progress, RenderOptions, Table, bytes, count, escape_controls, json_of,
};
use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use serde_json::{Value, json};

use self::kept::{KeptEntry, KeptFlags, KeptKind};
use self::kept_list::KeptList;

/// Default download directory. Each run gets a subdirectory.
const DEFAULT_DIR: &str = "artifacts";
/// How long `ls` waits for the files of attempts that have just ended.
const LIST_WAIT: Duration = Duration::from_secs(10);
/// The number of batches that are downloaded at once.
const CONCURRENT_DOWNLOADS: usize = 8;
/// A small output costs mostly round trips, so consecutive ones share their requests, up to these totals.
const BATCH_OUTPUTS_MAX: usize = 128;
const BATCH_FILES_MAX: u64 = 1_024;
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// Arguments of `runyard artifacts`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ArtifactsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ArtifactsCommand {
    /// List outputs, and other files that were kept
    Ls {
        /// Run, stage or task; STAGE:OUTPUT selects a single output
        #[arg(value_name = "NAME")]
        target: String,
    },
    /// Download and verify outputs and undeclared files, or a shell's changed files; flags select other
    /// files instead
    Get {
        /// Run, stage or task; STAGE:OUTPUT selects a single output
        #[arg(value_name = "NAME")]
        target: String,
        /// Download only the outputs, checkpoints or models with these names
        #[arg(value_name = "OUTPUT")]
        outputs: Vec<String>,
        /// Destination directory; each output goes to STAGE/OUTPUT inside it, and the other files that a
        /// stage wrote to STAGE/_undeclared [default: artifacts/RUN]
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
        /// Overwrite existing files
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        kept: KeptFlags,
        /// Download the run's code snapshot, to `code` in the destination
        #[arg(long, conflicts_with_all = ["KeptFlags", "outputs"])]
        code: bool,
    },
}

/// Runs a `runyard artifacts` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    match args.verb {
        ArtifactsCommand::Ls { target } => list(&client, env, &target).await?,
        ArtifactsCommand::Get { target, outputs: mut names, into, force, kept, code } => {
            let (name, output) = split_output(&target);
            names.extend(output.map(str::to_owned));
            let target = client.resolve_target(name).await?;
            if code {
                download_code(&client, env, &target.run, into, force).await?;
                return Ok(ExitOutcome::OK);
            }

            let chosen = choose(&client, env, &target, &names, kept.kind()).await?;
            if let Some(message) = expiry_message(&chosen) {
                let help =
                    format!("`runyard artifacts ls {}` shows which outputs are kept", target.run);
                return Err(CliError::not_found(message).help(help));
            }

            let into = into.map_or_else(|| create_run_dir(Path::new(""), &target.run), Ok)?;
            download(&client, env, &chosen, &into, force).await?;
        }
    }
    Ok(ExitOutcome::OK)
}

async fn list(client: &Client, env: &CommandContext, target: &str) -> Result<()> {
    let (name, output) = split_output(target);
    let target = client.resolve_target(name).await?;
    let run = client.get_run(&target.run).await?;
    let run = wait::for_kept_files(client, env, run, &target, Some(LIST_WAIT)).await?;

    let (mut items, mut kept) = (list_outputs(&run, &target), kept::list(&run, &target));
    if let Some(output) = output {
        let names = [output.to_owned()];
        let hint = kept::hint(&kept, &target, &names);
        items = match output {
            UNDECLARED_FILES => Vec::new(),
            _ => select_outputs(items, &run, &target, &names, hint)?,
        };
        kept.retain(|entry| entry.files.name == output);
    }

    let expiry = expiry_message(&items);
    let kept = KeptList(kept);
    env.printer.show(&ArtifactList { items, kept: &kept })?;
    if !kept.0.is_empty() && !env.printer.is_machine_readable() {
        env.printer.write_stdout(b"\n")?;
        env.printer.show(&kept)?;
    }
    expiry.iter().for_each(|message| env.printer.warn(&escape_controls(message)));
    if wait::is_uploading(&run, &target) {
        env.printer.warn("more files are still being uploaded");
    }
    Ok(())
}

/// Returns what `get` downloads: the kept files of `kind`, or else a shell's changes, or else the outputs
/// and the undeclared files.
async fn choose(
    client: &Client,
    env: &CommandContext,
    target: &RunTarget,
    names: &[String],
    kind: Option<KeptKind>,
) -> Result<Vec<ArtifactEntry>> {
    let mut run = client.get_run(&target.run).await?;
    let wants_undeclared = names.is_empty() || names.iter().any(|name| name == UNDECLARED_FILES);
    if kind.is_some() || wants_undeclared || list_outputs(&run, target).is_empty() {
        run = wait::for_kept_files(client, env, run, target, None).await?;
    }

    let (mut items, mut kept) = (list_outputs(&run, target), kept::list(&run, target));
    // A shell's run may also have the outputs of the stages that it needs.
    let has_changes = kept.iter().any(|entry| entry.is(KeptKind::Changes));
    if let Some(kind) = kind.or((has_changes && names.is_empty()).then_some(KeptKind::Changes)) {
        return choose_kept(env, kept, kind, target, names);
    }

    let hint = kept::hint(&kept, target, names);
    kept.retain(|entry| wants_undeclared && entry.is(KeptKind::Undeclared));
    // A version keeps its outputs beyond the other files.
    let is_stored = |it: &KeptEntry| !it.files.root.is_empty() && it.files.expired.is_none();
    if !items.is_empty() {
        kept.retain(is_stored);
    }
    if !kept.is_empty() {
        items.extend(choose_kept(env, kept, KeptKind::Undeclared, target, &[])?);
    }

    let selected = select_outputs(items, &run, target, names, hint)?;
    if let Some(hint) = kept::unsuccessful_hint(&run, target).filter(|_| names.is_empty()) {
        env.printer.note(&escape_controls(&hint));
    }
    Ok(selected)
}

fn choose_kept(
    env: &CommandContext,
    kept: Vec<KeptEntry>,
    kind: KeptKind,
    target: &RunTarget,
    names: &[String],
) -> Result<Vec<ArtifactEntry>> {
    let selected = kept::select(kept, kind, target, names)?;
    for (entry, _) in selected.iter().filter(|(entry, _)| !entry.files.note.is_empty()) {
        env.printer.warn(&escape_controls(&format!("warning: {}", entry.describe_note())));
    }
    let stored = selected.into_iter().filter(|(entry, _)| !entry.files.root.is_empty());
    Ok(stored.map(|(entry, directory)| ArtifactEntry::for_kept(entry, directory)).collect())
}

async fn download(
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

async fn download_code(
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

/// Splits `digits-42/train:model` into `digits-42/train` and `model`. A worker's rank uses the same
/// syntax, but there is no conflict because an individual worker has no outputs.
fn split_output(text: &str) -> (&str, Option<&str>) {
    // A task's label may contain a colon.
    let label_end = text.rfind(']').map_or(0, |at| at + 1);
    match text[label_end..].split_once(':') {
        Some((head, output)) if text.contains('/') && !output.is_empty() => {
            (&text[..label_end + head.len()], Some(output))
        }
        _ => (text, None),
    }
}

/// An output and the task that produced it.
struct ArtifactEntry {
    task: String,
    /// The task's matrix values, such as `seed=0`, or empty if it has none.
    label: String,
    output: v1::Output,
    /// Set if these are kept files. `output` is then named for their directory.
    kept: Option<v1::KeptFiles>,
}

impl ArtifactEntry {
    fn for_kept(KeptEntry { task, label, files }: KeptEntry, directory: String) -> Self {
        let (root, expired) = (files.root.clone(), files.expired.clone());
        let output = v1::Output { name: directory, root, expired, ..v1::Output::default() };
        Self { task, label, output, kept: Some(files) }
    }

    fn name(&self) -> &String {
        self.kept.as_ref().map_or(&self.output.name, |files| &files.name)
    }
}

fn list_outputs(run: &v1::Run, target: &RunTarget) -> Vec<ArtifactEntry> {
    let entries = kept::tasks(run, target).flat_map(|task| {
        task.outputs.iter().map(move |output| ArtifactEntry {
            task: task.key.clone(),
            label: task.label.clone(),
            output: output.clone(),
            kept: None,
        })
    });
    entries.collect()
}

/// Says whether `target` has no outputs because it is unfinished, did not succeed or declares none.
fn explain_lack_of_outputs(
    run: &v1::Run,
    target: &RunTarget,
    kept_hint: Option<String>,
) -> CliError {
    let name = target.key();
    let states =
        Vec::from_iter(kept::tasks(run, target).map(|task| TaskStatus::parse(&task.state)));
    let is_over = |state: &Option<TaskStatus>| state.is_some_and(TaskStatus::is_final);
    let has_ended =
        runyard_client::is_finished(&run.state) || !states.is_empty() && states.iter().all(is_over);

    let (message, help) = if !has_ended {
        ("has no outputs yet", format!("`runyard describe {}` shows its progress", target.run))
    } else if states.iter().all(|state| *state == Some(TaskStatus::Succeeded)) {
        ("has no outputs", "it left no files in its working directory".to_owned())
    } else {
        ("has no outputs, because it did not succeed", format!("`runyard why {name}` says why"))
    };
    CliError::not_found(format!("{name} {message}")).help(kept_hint.unwrap_or(help))
}

/// Selects the outputs in `names`, or all if it is empty. Fails if a name does not exist or there
/// are no outputs; `kept_hint` then says how to get other files.
fn select_outputs(
    items: Vec<ArtifactEntry>,
    run: &v1::Run,
    target: &RunTarget,
    names: &[String],
    kept_hint: Option<String>,
) -> Result<Vec<ArtifactEntry>> {
    if items.is_empty() {
        return Err(explain_lack_of_outputs(run, target, kept_hint));
    }

    for name in names {
        if !items.iter().any(|item| item.name() == name) {
            let mut available: Vec<&str> = items.iter().map(|item| item.name().as_str()).collect();
            available.sort_unstable();
            available.dedup();
            let help =
                kept_hint.unwrap_or_else(|| format!("available outputs: {}", available.join(", ")));
            let message = format!("{} has no output `{name}`", target.key());
            return Err(CliError::not_found(message).help(help));
        }
    }

    Ok(items.into_iter().filter(|item| names.is_empty() || names.contains(item.name())).collect())
}

/// Describes the outputs among `items` that are no longer kept, if there are any.
fn expiry_message(items: &[ArtifactEntry]) -> Option<String> {
    let mut expired = items.iter().filter_map(|item| Some((item, item.output.expired.as_ref()?)));
    let (first, reason) = expired.next()?;
    let subject = match expired.count() as u64 {
        0 => "has".to_owned(),
        others => format!("and {} have", count(others, "other output")),
    };
    Some(format!("{}:{} {subject} {reason}", first.task, first.output.name))
}

/// Creates the download directory for a run under `base_dir`. Its `.gitignore` excludes it from Git
/// and from later code snapshots, so that downloading a model does not count as a code change.
fn create_run_dir(base_dir: &Path, run: &str) -> Result<PathBuf> {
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

/// The outputs. Only JSON has the kept files too, under a key of their own.
struct ArtifactList<'a> {
    items: Vec<ArtifactEntry>,
    kept: &'a KeptList,
}

impl Printable for ArtifactList<'_> {
    fn json(&self) -> Result<Value> {
        let mut items = Vec::new();
        for item in &self.items {
            let mut value = json_of("Output", &item.output)?;
            if let Some(map) = value.as_object_mut() {
                map.insert("task".into(), json!(item.task));
                map.insert("label".into(), json!(item.label));
            }
            items.push(value);
        }
        Ok(
            json!({ "api_version": "runyard.v1", "index": 0, "items": items, "kept": self.kept.json()? }),
        )
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(|item| item.output.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("TASK"),
            Column::new("OUTPUT"),
            Column::new("TYPE"),
            Column::new("SIZE"),
            Column::new("FILES"),
            Column::wide_only("ROOT"),
            Column::wide_only_if(
                "EXPIRED",
                self.items.iter().all(|item| item.output.expired.is_none()),
            ),
        ];

        let mut table = Table::new(columns, "No outputs.");
        for item in &self.items {
            table.row([
                Cell::new(&item.task),
                Cell::new(&item.output.name),
                Cell::new(&item.output.kind),
                Cell::bytes(item.output.bytes),
                Cell::new(item.output.files),
                Cell::new(&item.output.root),
                Cell::new(if item.output.expired.is_some() { "yes" } else { "no" }),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use runyard_blobs::files::{ScanLimits, scan_code};

    use super::*;

    fn item(task: &str, label: &str, name: &str) -> ArtifactEntry {
        let output = v1::Output { name: name.into(), ..Default::default() };
        ArtifactEntry { task: task.into(), label: label.into(), output, kept: None }
    }

    #[test]
    fn artifact_target_parses_stage_colon_output() {
        for (text, name, output) in [
            ("d-1/train:model", "d-1/train", Some("model")),
            ("d-1/train", "d-1/train", None),
            ("d-1", "d-1", None),
            ("d-1/eval[3]:rows", "d-1/eval[3]", Some("rows")),
            ("d-1/eval[suite=a:b]:rows", "d-1/eval[suite=a:b]", Some("rows")),
            ("d-1/eval[suite=a:b]", "d-1/eval[suite=a:b]", None),
            ("@last/train:", "@last/train:", None),
        ] {
            assert_eq!(split_output(text), (name, output), "{text}");
        }
    }

    #[test]
    fn small_outputs_are_batched_in_order_and_a_large_one_is_alone() {
        let mut items: Vec<_> = (0..300).map(|_| item("d-1/sum", "", "out")).collect();
        items[2].output.bytes = BATCH_BYTES_MAX + 1;
        items[200].kept = Some(v1::KeptFiles { files: BATCH_FILES_MAX + 1, ..Default::default() });
        assert_eq!(batches(&items), [0..2, 2..3, 3..131, 131..200, 200..201, 201..300]);
    }

    #[test]
    fn only_an_unfinished_run_has_no_outputs_yet() {
        for (state, expected) in [
            ("running", "d-1 has no outputs yet"),
            ("failed", "d-1 has no outputs, because it did not succeed"),
            ("succeeded", "it left no files in its working directory"),
        ] {
            let task = v1::Task { key: "d-1/a".into(), state: state.into(), ..Default::default() };
            let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
            let run = v1::Run { state: state.into(), stages, ..Default::default() };
            let target = RunTarget { run: "d-1".into(), subpath: String::new() };

            let text = explain_lack_of_outputs(&run, &target, None).render();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn missing_output_error_lists_available_outputs() {
        let target = RunTarget { run: "d-1".into(), subpath: "train".into() };
        let items = || vec![item("d-1/train", "", "model"), item("d-1/train", "", "log")];
        let run = v1::Run::default();
        let select = |name: &str| select_outputs(items(), &run, &target, &[name.into()], None);
        let chosen = select("log").expect("is there");
        assert_eq!(chosen.len(), 1);
        assert_eq!(chosen[0].output.name, "log");
        let error = select("nope").err().expect("is not");
        assert_eq!(error.kind, CliErrorKind::NotFound);
        assert!(error.render().contains("log, model"), "{}", error.render());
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
