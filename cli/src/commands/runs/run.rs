//! `runyard run`: validates a pipeline, uploads its code and inputs, submits it and attaches to the
//! run.

mod access_log;
mod adhoc;
pub(crate) mod adhoc_history;
mod attach;
mod changed_datasets;
mod days;
pub(crate) mod failure_logs;
mod file_warnings;
mod git;
mod host_python;
mod includes;
mod quota_check;
mod report;
mod slow_servers;
mod source;
mod submission;
mod unused_gpus;
mod without_checkout;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use runyard_client::{Client, CommandContext, RunTarget, is_finished};
use runyard_errors::RefusalKind;
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{Progress, escape_controls, final_stage_summary, json_of};
use runyard_proto::v1;
use runyard_types::states::{RunState, TaskStatus};
use ulid::Ulid;

pub(crate) use adhoc::{note_ignored_files, pipeline_name_for_dir, shell_line};
pub(crate) use attach::{AttachOutcome, follow_until_detached};
use failure_logs::{failed_tasks, is_failed_sweep};
pub(crate) use file_warnings::snapshot_warnings;
pub(crate) use git::{work_tree_paths, work_tree_root};
pub(crate) use includes::{IncludeArgs, include_in_snapshot, set_replaced_by_dataset};
pub(crate) use slow_servers::SlowServerNotes;
pub(crate) use source::{AdhocResourceArgs, RunSourceArgs};
pub(crate) use submission::{UploadEstimate, prepare_plan, prepare_submission};

use super::watch;
use crate::commands::host::offer_workstation;
use crate::commands::inspect::describe::describe_endpoints;
use crate::commands::inspect::open::run_link;
use crate::commands::pipelines::pipeline_file::PipelineFile;
use crate::commands::value_parsers::parse_duration;

/// Maximum number of times that one submission is uploaded.
const UPLOADS_MAX: u32 = 5;

/// Arguments of `runyard run`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    source: RunSourceArgs,
    #[command(flatten)]
    included: IncludeArgs,
    #[command(flatten)]
    without_checkout: without_checkout::WithoutCheckoutArgs,
    #[command(flatten)]
    range: days::DayRangeArgs,
    #[command(flatten)]
    labels: super::label::LabelArgs,
    /// Submit the run and return immediately
    #[arg(short, long, conflicts_with_all = ["wait", "exit_status", "timeout"])]
    detach: bool,
    /// Wait for the run to finish without showing logs, then print it (-o markdown prints a report
    /// for a pull request). With neither a terminal nor --timeout, exit with 8 once only a person can
    /// go on; the run keeps waiting
    #[arg(long)]
    wait: bool,
    /// Print the run's name and wait, without showing logs, until it reaches this state, such as
    /// `running`
    #[arg(long, value_name = "STATE", value_parser = watch::STATES,
          conflicts_with_all = ["detach", "wait", "exit_status"])]
    wait_for: Option<String>,
    /// Stop waiting after this long (exit code 8); the run continues
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// If a command fails, exit with its status
    #[arg(long)]
    exit_status: bool,
    /// Make the submission idempotent: repeating it with the same key creates only one run. Must be
    /// a ULID or a version 7 UUID, at most a day old
    #[arg(long, value_name = "KEY", value_parser = parse_idempotency_key)]
    idempotency_key: Option<Ulid>,
}

/// Parses a ULID or a UUID. A ULID and a version 7 UUID are both 128 bits that start with a
/// timestamp, in different text encodings.
fn parse_idempotency_key(text: &str) -> Result<Ulid, String> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let from_uuid = || u128::from_str_radix(&digits, 16).ok().map(Ulid::from);
    let key = if digits.len() == 32 { from_uuid() } else { Ulid::from_string(text).ok() };
    key.ok_or_else(|| "expected a ULID or a UUID".to_owned())
}

/// Runs `runyard run`.
pub(crate) async fn run(mut args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    args.source.included = std::mem::take(&mut args.included);
    Box::pin(offer_workstation(env)).await?;
    if let Some(range) = &args.range.days {
        return Box::pin(days::run(&args, range, env)).await;
    }
    let is_local = !args.without_checkout.is_set();
    let file = is_local.then(|| args.source.load_pipeline(env)).transpose()?;
    let client = env.client().await?;
    unused_gpus::warn(&client, env, &args.source).await;
    let progress = Progress::new(&env.printer);
    let submitting = submit(
        &client,
        env,
        &progress,
        file.as_ref(),
        &args,
        &args.source,
        /* first_day */ None,
    );
    let submitted = tokio::select! {
        submitted = submitting => submitted?,
        // Cancel-safe: uploaded data is kept for the next try, and a submission is a single
        // request, so it is never partial.
        _ = tokio::signal::ctrl_c() => {
            progress.clear();
            env.printer.warn("interrupted before the submission was confirmed; check `runyard ps` to see whether the run \
                 was created");
            return Ok(ExitOutcome::of(CliErrorKind::Interrupted));
        }
    };

    announce(env, &progress, file.as_ref(), &submitted, &mut BTreeSet::new());
    let run = submitted.run.clone();
    if let Some(link) = run_link(&client, &run).await {
        progress.print_line(&format!("  {link} (`runyard open` logs in)"));
    }
    if args.detach {
        progress.clear();
        if env.printer.is_structured_format() {
            env.printer.show_if_structured(&json_of("SubmitResponse", &submitted)?)?;
            return Ok(ExitOutcome::OK);
        }
        env.printer.write_stdout(format!("{run}\n").as_bytes())?;
        env.printer.suggest_command(&format!("runyard logs {run}"));
        return Ok(ExitOutcome::OK);
    }

    if let Some(state) = &args.wait_for {
        if !env.printer.is_structured_format() {
            env.printer.write_stdout(format!("{run}\n").as_bytes())?;
        }
        let target = RunTarget { run, subpath: String::new() };
        return watch::wait_for_state(&client, env, &progress, &target, state, args.timeout).await;
    }

    let shows_logs = !args.wait && !env.printer.is_machine_readable();
    let ends_at_question = args.timeout.is_none() && !env.printer.is_attended();
    let view = attach::RunView { shows_logs, ends_at_question, file: file.as_ref() };
    let mut latest = None;
    let attached = attach::attach(&client, env, &progress, &run, view, args.timeout, &mut latest);
    let mut finished_run = match attached.await {
        Ok(AttachOutcome::Completed(run)) => *run,
        unfinished => {
            if !shows_logs && let Some(run) = latest {
                env.printer.show(&report::RunReport::of_unfinished(&client, run).await)?;
            }
            return unfinished.map(|_| ExitOutcome::of(CliErrorKind::Interrupted));
        }
    };
    // The coordinator does not know where the pipeline file is.
    for command in [&mut finished_run.resume_command, &mut finished_run.reuse_command] {
        if let Some((file, arguments)) = file.as_ref().zip(command.strip_prefix("runyard run")) {
            *command = file.command_line("run") + arguments;
        }
    }
    finish(&client, env, &progress, &args, finished_run).await
}

/// `first_day` keeps the first request of a range of days, whose code the others take.
async fn submit(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: Option<&PipelineFile>,
    args: &Args,
    source: &RunSourceArgs,
    first_day: Option<&OnceLock<v1::SubmitRequest>>,
) -> Result<v1::SubmitResponse> {
    Box::pin(args.labels.check(client)).await?;

    let mut uploads = 0;
    let (key, submitted) = loop {
        let Some(file) = file else {
            let key = args.idempotency_key.unwrap_or_else(Ulid::generate).to_string();
            let started = Box::pin(args.without_checkout.start(client, source, &key)).await;
            break (key, started);
        };

        uploads += 1;
        let mut request = prepare_submission(client, env, progress, file, source).await?;
        if let Some(first_day) = first_day {
            let first = first_day.get_or_init(|| request.clone()).clone();
            let v1::SubmitRequest { params, files, idempotency_key, .. } = request;
            request = v1::SubmitRequest { params, files, idempotency_key, ..first };
        }
        if let Some(key) = &args.idempotency_key {
            request.idempotency_key = key.to_string();
        }
        match (request.idempotency_key.clone(), client.submit(request).await) {
            // A chunk that the store had during the upload has been collected since.
            (_, Err(error))
                if uploads < UPLOADS_MAX && error.is_refusal(RefusalKind::IncompleteUpload) => {}
            outcome => break outcome,
        }
    };

    let response = submitted.map_err(|error| match error.kind {
        CliErrorKind::Unreachable if args.range.days.is_none() => error.help(format!(
            "the run may still have been submitted; retry with `--idempotency-key {key}` to avoid a duplicate"
        )),
        _ => error,
    })?;
    Box::pin(args.labels.apply(client, env, &response.run)).await?;

    if let Some(submission) = file.and_then(|file| file.adhoc.as_ref()) {
        adhoc_history::save(env, &response.uid, submission);
    }
    Ok(response)
}

/// Prints the run's name, and those of its warnings and notes that are not yet in `shown`.
fn announce(
    env: &CommandContext,
    progress: &Progress,
    file: Option<&PipelineFile>,
    response: &v1::SubmitResponse,
    shown: &mut BTreeSet<String>,
) {
    let warnings: Vec<&String> = match file {
        Some(file) => Vec::from_iter(file.unprinted_warnings(&response.warnings)),
        None => response.warnings.iter().collect(),
    };
    for warning in warnings {
        if shown.insert(warning.clone()) {
            env.printer.warn(&format!("warning: {}", escape_controls(warning)));
        }
    }
    progress.print_line(&format!("● {} submitted", escape_controls(&response.run)));
    for note in &response.notes {
        if shown.insert(note.clone()) {
            progress.print_line(&format!("  {}", escape_controls(note)));
        }
    }
}

/// Prints the result of a finished run and returns the matching exit code.
async fn finish(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    args: &Args,
    run: v1::Run,
) -> Result<ExitOutcome> {
    debug_assert!(is_finished(&run.state), "attach returns only finished runs");
    if args.wait || env.printer.is_machine_readable() {
        let report = report::RunReport::collect(client, run.clone()).await?;
        env.printer.show(&report)?;
        note_still_serving(env, &run);
    } else {
        // The logs of trials were not shown, and one usually says why a sweep has failed. In a
        // gang's log, the errors of the other ranks bury the cause.
        let hides_cause = |stage: &&v1::Stage| {
            is_failed_sweep(stage) || stage.tasks.iter().any(|task| task.first_failure.is_some())
        };
        let stages = run.stages.iter().filter(hides_cause).cloned().collect();
        let hidden = v1::Run { stages, task_groups: run.task_groups.clone(), ..Default::default() };
        for tail in failure_logs::collect(client, &hidden).await {
            env.printer.note(&tail.text());
        }

        let mut summary = attach::summary_line(&run);
        if progress.is_live() {
            // Without a live display, every state change has already been printed as a line.
            summary.insert_str(0, &final_stage_summary(&run, env.printer.stderr_width));
        }
        for warning in &run.alias_warnings {
            env.printer.warn(&format!("warning: {}", escape_controls(warning)));
        }
        env.printer.note(&summary);
        for endpoint in describe_endpoints(&run) {
            env.printer.note(&format!("  {}", escape_controls(&endpoint)));
        }
        note_still_serving(env, &run);
        if run.state == RunState::Failed {
            let gates = report::fetch_gates(client, &run).await.unwrap_or_default();
            for advice in gates.iter().filter_map(crate::commands::models::gate::override_advice) {
                env.printer.note(&advice);
            }
        }
        if !run.reuse_command.is_empty() {
            env.printer.note(
                "after a fix, `runyard run` takes unchanged stages from the cache; if your fix changes them too, `--reuse` keeps \
                 this run's results, but its release needs an approval",
            );
        }
        for command in suggested_commands(&run) {
            env.printer.suggest_command(&escape_controls(&command));
        }
        super::artifacts::suggest_partial_outputs(client, env, &run).await;
    }

    if !env.printer.is_machine_readable() {
        note_ignored_files(env, &run);
        adhoc::note_missing_environment(env, &run);
        adhoc::suggest_next_command(env, &run).await;
    }

    if args.exit_status
        && let Some(code) = remote_exit_code(&run)
    {
        return Ok(ExitOutcome(code));
    }
    client.run_exit_outcome(&run).await
}

/// Names the deployments that still serve the release of an unsuccessful run.
pub(super) fn note_still_serving(env: &CommandContext, run: &v1::Run) {
    run.still_serving.iter().for_each(|line| env.printer.note(&escape_controls(line)));
}

/// Returns the most useful commands to suggest after a run: show its sweeps, and list its
/// deployment, explain its failure, or describe it; and resume it.
fn suggested_commands(run: &v1::Run) -> Vec<String> {
    let sweeps = run.stages.iter().filter(|stage| stage.sweep.is_some() && !stage.tasks.is_empty());
    let mut commands: Vec<String> =
        sweeps.map(|stage| format!("runyard sweep show {}/{}", run.name, stage.name)).collect();

    let has_deployed =
        |stage: &v1::Stage| stage.kind == "deploy" && stage.state == TaskStatus::Succeeded;
    match RunState::parse(&run.state) {
        Some(RunState::Succeeded) if run.stages.iter().any(has_deployed) => {
            commands.push("runyard deploy ls".into())
        }
        Some(RunState::Failed | RunState::Error) => {
            commands.push(format!("runyard why {}", run.name))
        }
        _ if commands.is_empty() => commands.push(format!("runyard describe {}", run.name)),
        Some(RunState::Queued | RunState::Running | RunState::Succeeded | RunState::Cancelled)
        | None => {}
    }
    commands.extend((!run.resume_command.is_empty()).then(|| run.resume_command.clone()));
    commands.extend((!run.reuse_command.is_empty()).then(|| run.reuse_command.clone()));
    commands
}

/// Returns the exit status of the first failed worker in the tasks' latest attempts. Signal `n` maps
/// to `128 + n`.
///
/// A trial counts only if both it and its sweep failed.
pub(crate) fn remote_exit_code(run: &v1::Run) -> Option<u8> {
    let tasks = run.stages.iter().flat_map(|stage| match stage.sweep {
        Some(_) => failed_tasks(stage).collect::<Vec<_>>(),
        None => stage.tasks.iter().collect(),
    });
    let workers =
        tasks.filter_map(|task| task.attempts.last()).flat_map(|attempt| &attempt.workers);
    let code = workers
        .filter_map(|worker| worker.exit_code.or(worker.signal.map(|signal| 128 + signal)))
        .find(|code| *code != 0)?;
    u8::try_from(code).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trials_set_the_exit_status_only_if_their_sweep_fails() {
        let task = |trial: &str, code| {
            let worker = v1::Worker { exit_code: Some(code), ..Default::default() };
            let attempts = vec![v1::Attempt { workers: vec![worker], ..Default::default() }];
            v1::Task { trial: trial.into(), attempts, ..Default::default() }
        };
        let code = |state: &str, tasks| {
            let before = v1::Stage { tasks: vec![task("", 0)], ..Default::default() };
            let sweep = Some(v1::SweepProgress::default());
            let sweep = v1::Stage { state: state.into(), tasks, sweep, ..Default::default() };
            remote_exit_code(&v1::Run { stages: vec![before, sweep], ..Default::default() })
        };
        let trials = || vec![task("stopped", 143), task("failed", 3)];
        assert_eq!(code("succeeded", trials()), None);
        assert_eq!(code("failed", trials()), Some(3));
        assert_eq!(code("failed", vec![task("failed", 0)]), None);
    }

    #[test]
    fn idempotency_key_is_a_ulid_or_uuid() {
        let key = Ulid::from_parts(1_766_000_000_000, 7);
        let digits = format!("{:032x}", u128::from(key));
        let uuid = format!("{}-{}-{}", &digits[..8], &digits[8..12], &digits[12..]);
        for text in [key.to_string(), key.to_string().to_lowercase(), digits, uuid] {
            assert_eq!(parse_idempotency_key(&text), Ok(key), "{text}");
        }
        for text in ["", "nightly", "2026-12-24", "zz345678123456781234567812345678"] {
            assert!(parse_idempotency_key(text).is_err(), "{text}");
        }
    }
}
