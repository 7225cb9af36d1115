//! Collects what an ad hoc run did, for `init --from-run`.

use std::cmp::Reverse;
use std::path::Path;

use runyard_blobs::FileEntry;
use runyard_client::{Client, CommandContext, is_finished};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_init::ObservedRun;
use runyard_output::Progress;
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
    /// If the run wrote the test data at `path`, downloads it into `dest`, with the other files that
    /// the examples may name.
    pub(super) async fn fetch_test_data(
        &self,
        env: &CommandContext,
        path: &str,
        dest: &Path,
    ) -> Result<()> {
        /// A larger file beside the test data is taken for a model.
        const NAMED_FILE_BYTES_MAX: u64 = 64 << 20;

        if !self.run.wrote_test_data(path) {
            return Ok(());
        }
        let is_needed = |file: &&FileEntry| {
            file.size <= NAMED_FILE_BYTES_MAX || Path::new(file.path.as_str()).starts_with(path)
        };
        let files: Vec<FileEntry> = self.written.iter().filter(is_needed).cloned().collect();
        env.client().await?.fetch_files(&files, dest, &Progress::new(&env.printer)).await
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
    let mut observed = ObservedRun {
        name: name.clone(),
        uid: run.uid.clone(),
        submission,
        ..ObservedRun::default()
    };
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
        observed.reads = task.reads.as_ref().map(Into::into).unwrap_or_default();
        observed.metrics.extend(task.metrics.clone());
        add_file_outputs(&client, task, &mut observed).await?;
        if let Some(reason) = add_files(&client, &run, task, &mut observed, &mut written).await? {
            observed.gaps.push(format!(
                "not all files that {name} wrote are known ({reason}): complete `outputs:`, or start \
                 from a new run without --out"
            ));
        }
    }
    observed.unpacked = Box::pin(super::unpacked::find(&client, env, &observed, &written)).await;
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
        // An agent keeps hidden and empty files only to complete the directories of the others.
        let results = entries.iter().filter(|it| it.size > 0 && !it.path.as_str().contains("/."));
        observed.written_files.extend(results.map(|file| file.path.to_string()));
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
