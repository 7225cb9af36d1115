//! Collects what an ad hoc run did, for `init --from-run`.

use std::cmp::Reverse;
use std::path::Path;

use runyard_blobs::FileEntry;
use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_client::{Client, CommandContext, files, is_finished};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_init::{IGNORE_FILE_NAME, ObservedRun};
use runyard_output::{Progress, escape_controls};
use runyard_proto::{unkept_notice, v1};
use runyard_types::states::RunState;

use crate::commands::runs::artifacts::for_kept_files;
use crate::commands::runs::run::adhoc_history;

/// A finished ad hoc run.
pub(super) struct Observation {
    /// The name of the run's pipeline.
    pub(super) pipeline: String,
    pub(super) run: ObservedRun,
    /// The stored contents of `run.written_files`.
    written: Vec<FileEntry>,
}

impl Observation {
    /// Reads the file at `path`: as the run wrote it, or else from the directory `root`.
    pub(super) async fn read_file(
        &self,
        env: &CommandContext,
        root: &Path,
        path: &str,
    ) -> Result<Vec<u8>> {
        let failure = || format!("failed to read `{}`", escape_controls(path));
        if let Some(file) = self.written.iter().find(|file| file.path.as_str() == path) {
            let dir = tempfile::tempdir().context(CliErrorKind::Failed, failure)?;
            let (client, progress) = (env.client().await?, Progress::new(&env.printer));
            client.fetch_files(std::slice::from_ref(file), dir.path(), &progress).await?;
            return fs_err::read(dir.path().join(path)).context(CliErrorKind::Failed, failure);
        }

        if !root.join(path).is_file() {
            let problem = format!("`{path}` is no file here, nor one that {} left", self.run.name);
            return Err(CliError::not_found(escape_controls(&problem))
                .help("check the path; if the command writes it, start from a run without --out"));
        }
        fs_err::read(root.join(path)).context(CliErrorKind::Failed, failure)
    }
}

/// Returns what the run that `text` names did.
pub(super) async fn observe(env: &CommandContext, text: &str) -> Result<Observation> {
    let client = env.client().await?;
    let target = client.resolve_target(text).await?;
    let run = client.get_run(&target.run).await?;
    let name = run.name.clone();
    let submission = adhoc_history::load(env, &run.uid).ok_or_else(|| {
        CliError::not_found(format!("this host has no record of {name} as an ad hoc run"))
            .help("start one here with `runyard run -- COMMAND`, and name that")
    })?;
    if !is_finished(&run.state) {
        return Err(CliError::new(CliErrorKind::Conflict, format!("{name} has not finished"))
            .help(format!("wait for it with `runyard watch {name}`")));
    }

    let run = for_kept_files(&client, env, run, &target, /* timeout */ None).await?;
    let mut observed = ObservedRun { name: name.clone(), submission, ..ObservedRun::default() };
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    observed.has_micromamba =
        std::env::split_paths(&search_path).any(|dir| dir.join("micromamba").is_file());
    if run.state != RunState::Succeeded {
        observed.gaps.push(format!(
            "{name} did not succeed, so outputs may be missing: see `runyard why {name}`"
        ));
    }
    let mut written = Vec::new();
    if let Some(task) =
        run.stages.iter().filter(|it| it.name == "main").find_map(|it| it.tasks.first())
    {
        observed.metrics.extend(task.metrics.clone());
        add_file_outputs(&client, task, &mut observed).await?;
        if let Some(reason) = add_files(&client, &run, task, &mut observed, &mut written).await? {
            observed.gaps.push(format!(
                "not all files that {name} wrote are known ({reason}): complete `outputs:`, or start \
                 from a new run without --out"
            ));
        }
    }
    Ok(Observation { pipeline: run.pipeline, run: observed, written })
}

/// Notes which `--out` paths were files. The tree of such an output has only that file's name.
async fn add_file_outputs(
    client: &Client,
    task: &v1::Task,
    observed: &mut ObservedRun,
) -> Result<()> {
    let declared = observed.submission.stage.get("outputs").cloned().unwrap_or_default();
    for output in task.outputs.iter().filter(|it| it.files == 1 && it.expired.is_none()) {
        let Some(path) = declared[&output.name]["path"].as_str() else { continue };
        let files = client.tree_listing(&output.root).await?.files;
        if files.iter().any(|file| path.rsplit('/').next() == Some(file.path.as_str())) {
            observed.file_outputs.insert(path.to_owned());
        }
    }
    Ok(())
}

/// Adds the files with which the task's last attempt started and ended. Returns why they are
/// incomplete, if they are.
async fn add_files(
    client: &Client,
    run: &v1::Run,
    task: &v1::Task,
    observed: &mut ObservedRun,
    entries: &mut Vec<FileEntry>,
) -> Result<Option<String>> {
    let last_attempt = task.attempts.last().map(|attempt| &attempt.key);
    let kept = task.kept.iter().filter(|it| it.rank == 0 && Some(&it.attempt) == last_attempt);
    let (logged, partial): (Vec<_>, Vec<_>) = kept.partition(|it| it.kind == "logged_model");
    observed.logged_models.extend(logged.iter().map(|it| it.name.clone()));
    observed
        .filled_outputs
        .extend(partial.iter().filter(|it| it.bytes > 0).map(|it| it.name.clone()));
    observed
        .filled_outputs
        .extend(task.outputs.iter().filter(|it| it.bytes > 0).map(|it| it.name.clone()));

    let written = partial.iter().find(|it| it.name == unkept_notice::UNDECLARED_FILES);
    if let Some(reason) = written.and_then(|it| it.expired.as_ref()).or(run.code_expired.as_ref()) {
        return Ok(Some(reason.clone()));
    }
    let code = client.tree_listing(&run.code_root).await?;
    observed.code_files.extend(code.files.iter().map(|file| file.path.to_string()));
    observed.code_dirs.extend(code.dirs.iter().map(ToString::to_string));

    let Some(written) = written else {
        let reason = format!("`runyard describe {}` names some that were not kept", run.name);
        return Ok(unkept_notice::remove(&task.warning).map(|_| reason));
    };
    if !written.root.is_empty() {
        *entries = client.tree_listing(&written.root).await?.files;
        entries.sort_by_key(|file| Reverse(file.size));
        observed.written_files.extend(entries.iter().map(|file| file.path.to_string()));
    }
    Ok((!written.note.is_empty()).then(|| written.note.clone()))
}

/// Returns the directory in which `run` was started, unless the user is somewhere unrelated, such as
/// in another clone.
pub(super) fn directory_of(run: &ObservedRun) -> Result<&Path> {
    let (folder, current) = (&run.submission.folder, std::env::current_dir().unwrap_or_default());
    if folder.starts_with(&current) || current.starts_with(folder) {
        return Ok(folder);
    }
    Err(CliError::usage(format!("{} was started in `{}`", run.name, folder.display()))
        .help(format!("go there, or name a directory: `runyard init . --from-run {}`", run.name)))
}

/// Adds the file `name` in `root` to the code snapshot, if a pattern such as `*.txt` ignores it.
pub(super) fn include_in_snapshot(env: &CommandContext, root: &Path, name: &str) -> Result<()> {
    let Ok(code) = scan_code(root, ScanLimits::default()) else { return Ok(()) };
    if code.files.iter().any(|file| file.path.as_str() == name) {
        return Ok(());
    }

    let path = root.join(IGNORE_FILE_NAME);
    let path = fs_err::canonicalize(&path).unwrap_or(path);
    let rules = if path.exists() { files::read_text(&path)? + "\n" } else { String::new() };
    files::write_file_atomically(&path, &format!("{rules}!/{name}\n"), 0o644)?;
    env.printer.note(&format!(
        "  added `!/{name}` to {IGNORE_FILE_NAME}, because the file was ignored; commit it with `git add -f`"
    ));
    Ok(())
}
