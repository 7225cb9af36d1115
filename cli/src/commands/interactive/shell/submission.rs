//! Submits the run whose stage hosts a shell.

use runyard_client::{Client, CommandContext, new_idempotency_key};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{Progress, escape_controls};
use runyard_proto::v1;
use runyard_types::ByteSize;
use runyard_types::states::TaskStatus;

use super::changes;
use super::host_stage::HostStage;
use crate::commands::interactive::remote_command::WorkerTargetArgs;
use crate::commands::pipelines::pipeline_file::PipelineFile;
use crate::commands::runs::run::{RunSourceArgs, prepare_submission};
use crate::commands::runs::watch::has_ended;

/// The stage of an ad hoc pipeline.
const ADHOC_STAGE: &str = "main";
/// Maximum number of tasks listed in the error for an ambiguous target.
const NAMED_MAX: usize = 5;

/// The settings of a new shell, whatever its set-up.
#[derive(Debug)]
pub(super) struct ShellOptions {
    script: String,
    resume_from: Option<String>,
    max_changes: Option<ByteSize>,
    /// 0 keeps the timeout of an ad hoc stage.
    timeout_ms: u64,
}

impl ShellOptions {
    pub(super) fn new(
        script: String,
        resume_from: Option<String>,
        max_changes: Option<ByteSize>,
        timeout_ms: u64,
    ) -> Result<Self> {
        if max_changes.is_some_and(|size| size.get() == 0) {
            return Err(CliError::usage("--max-changes must be more than 0")
                .help("for example, use --max-changes 10GiB"));
        }
        Ok(Self { script, resume_from, max_changes, timeout_ms })
    }

    /// Returns the limit on the changed files that are kept, or 0 if there is none.
    pub(super) fn changes_bytes_max(&self) -> u64 {
        self.max_changes.map_or(0, |size| size.get())
    }
}

/// Where a new shell gets its code, environment and inputs from.
#[derive(Debug)]
pub(super) enum ShellSetup {
    /// The local code, with a stage of the pipeline file or else an ad hoc one.
    Local { source: Box<RunSourceArgs>, file: Box<PipelineFile>, stage: Option<String> },
    /// A task that has ended without success.
    EndedTask { key: String, stage: String },
}

impl ShellSetup {
    pub(super) fn of_local_code(
        env: &CommandContext,
        source: RunSourceArgs,
        stage: Option<String>,
    ) -> Result<Self> {
        let file = Box::new(source.load_pipeline(env)?);
        Ok(Self::Local { source: Box::new(source), file, stage })
    }

    /// Returns the set-up of the task that `selector` names, if it has ended without success or is
    /// a shell with changed files. Waits until that task's files are stored.
    pub(super) async fn of_ended_task(
        client: &Client,
        env: &CommandContext,
        selector: &WorkerTargetArgs,
    ) -> Result<Option<Self>> {
        // The target may be a deployment's. For any other, opening a session reports the error.
        let Ok(target) = client.resolve_target(&selector.target).await else { return Ok(None) };
        let Ok(run) = client.get_run(&target.run).await else { return Ok(None) };
        let tasks = || tasks_with_stages(&run).filter(|(_, task)| target.overlaps_task(&task.key));
        if !tasks().all(|(_, task)| has_ended(&task.state)) {
            return Ok(None);
        }

        let run = if tasks().any(|(_, task)| task.is_uploading_kept) {
            env.printer.note(&format!("waiting until the files of {} are stored", target.key()));
            changes::wait_until_stored(client, &run.name, |task| target.overlaps_task(&task.key))
                .await?
        } else {
            run.clone()
        };

        let tasks = tasks_with_stages(&run).filter(|(_, task)| target.overlaps_task(&task.key));
        let Some((stage, task)) = select_unsuccessful(&target.key(), tasks.collect())? else {
            return Ok(None);
        };
        // A shell has one worker, with the files of the last attempt.
        let last_attempt = task.attempts.last().map(|attempt| attempt.key.as_str());
        let names_other_part = target.key().len() > task.key.len()
            && last_attempt != Some(target.key().trim_end_matches(":0"));
        if names_other_part || selector.rank.is_some_and(|rank| rank != 0) {
            let message = format!("{} has no running worker", target.key());
            return Err(CliError::new(CliErrorKind::Conflict, message).help(format!(
                "`runyard shell {}` opens a shell with the files of its last attempt",
                task.key
            )));
        }
        Ok(Some(Self::EndedTask { key: task.key.clone(), stage: stage.to_owned() }))
    }
}

fn tasks_with_stages(run: &v1::Run) -> impl Iterator<Item = (&str, &v1::Task)> {
    run.stages.iter().flat_map(|stage| stage.tasks.iter().map(|task| (stage.name.as_str(), task)))
}

/// Returns the only one of the ended `tasks` that failed, or else the only one that was cancelled
/// while it ran or is a shell with changed files.
fn select_unsuccessful<'a>(
    target: &str,
    mut tasks: Vec<(&'a str, &'a v1::Task)>,
) -> Result<Option<(&'a str, &'a v1::Task)>> {
    let has_failed =
        |task: &v1::Task| TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure);
    let was_stopped = |task: &v1::Task| {
        task.state == TaskStatus::Cancelled && !task.attempts.is_empty()
            || changes::kept_changes(task).is_some()
    };
    let has_any_failed = tasks.iter().any(|(_, task)| has_failed(task));
    tasks.retain(|(_, task)| if has_any_failed { has_failed(task) } else { was_stopped(task) });
    if tasks.len() <= 1 {
        return Ok(tasks.pop());
    }

    let keys: Vec<&str> = tasks.iter().take(NAMED_MAX).map(|(_, task)| task.key.as_str()).collect();
    let more = if tasks.len() > NAMED_MAX { ", …" } else { "" };
    let message = format!("{} tasks of {target} have ended without success", tasks.len());
    Err(CliError::usage(message).help(format!("specify one: {}{more}", keys.join(", "))))
}

/// Submits the run of a shell.
pub(super) async fn submit<'a>(
    client: &'a Client,
    env: &'a CommandContext,
    progress: &Progress,
    setup: ShellSetup,
    options: &ShellOptions,
) -> Result<HostStage<'a>> {
    let resume_from = match &options.resume_from {
        Some(name) => client.resolve_target(name).await?.run,
        None => String::new(),
    };

    let mut shell = v1::ShellRequest {
        script: options.script.clone(),
        changes_bytes_max: options.changes_bytes_max(),
        timeout_ms: options.timeout_ms,
        ..Default::default()
    };
    let (mut request, stage) = match &setup {
        ShellSetup::Local { source, file, stage } => {
            shell.stage = stage.as_deref().unwrap_or(ADHOC_STAGE).to_owned();
            (prepare_submission(client, env, progress, file, source).await?, shell.stage.clone())
        }
        ShellSetup::EndedTask { key, stage } => {
            shell.task.clone_from(key);
            let (project, idempotency_key) = (client.project.clone(), new_idempotency_key());
            (v1::SubmitRequest { project, idempotency_key, ..Default::default() }, stage.clone())
        }
    };
    request.shell = Some(shell);
    request.resume_from = resume_from;

    let response = client.submit(request).await?;
    let warnings: Vec<&String> = match &setup {
        ShellSetup::Local { file, .. } => file.unprinted_warnings(&response.warnings).collect(),
        ShellSetup::EndedTask { .. } => response.warnings.iter().collect(),
    };
    for warning in warnings {
        env.printer.warn(&format!("warning: {}", escape_controls(warning)));
    }
    progress.print_line(&format!("● {} submitted", escape_controls(&response.run)));
    for note in &response.notes {
        progress.print_line(&format!("● {}", escape_controls(note)));
    }
    Ok(HostStage { client, env, run: response.run.clone(), stage })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_stands_for_its_only_failed_task() {
        let select = |states: &[&str]| {
            let task = |(index, state): (usize, &&str)| v1::Task {
                key: format!("a-1/b[{index}]"),
                state: (*state).to_owned(),
                attempts: vec![v1::Attempt::default()],
                ..Default::default()
            };
            let tasks: Vec<_> = states.iter().enumerate().map(task).collect();
            let selected =
                select_unsuccessful("a-1", tasks.iter().map(|task| ("b", task)).collect());
            selected
                .map(|found| found.map(|(_, task)| task.key.clone()))
                .map_err(|error| error.render())
        };
        assert_eq!(select(&["succeeded", "skipped"]), Ok(None));
        assert_eq!(select(&["cancelled", "failed"]), Ok(Some("a-1/b[1]".into())));
        assert_eq!(select(&["cancelled", "succeeded"]), Ok(Some("a-1/b[0]".into())));
        assert!(
            select(&["failed", "error"]).is_err_and(|text| text.contains("a-1/b[0], a-1/b[1]"))
        );
    }
}
