//! Attaches to a run: shows stage progress on stderr and logs on stdout.

use std::time::Duration;

use runyard_client::{Client, CommandContext, RunUpdate, is_finished};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{Progress, duration, escape_controls, glyph, run_state_label};
use runyard_proto::v1;
use runyard_types::states::RunState;

use super::access_log::AccessLogFilter;
use super::slow_servers::SlowServerNotes;
use crate::commands::pipelines::pipeline_file::PipelineFile;
use crate::commands::runs::logs::LogFormatter;

/// How an attachment to a run ended.
pub(crate) enum AttachOutcome {
    /// The run finished, or reached the awaited state.
    Completed(Box<v1::Run>),
    /// The user detached with Ctrl-C.
    Detached(ExitOutcome),
}

/// What to show of a run.
#[derive(Clone, Copy)]
pub(super) struct RunView<'a> {
    pub(super) shows_logs: bool,
    /// Whether to stop following, with an error, once only a person can go on.
    pub(super) ends_at_question: bool,
    /// The file that was submitted, unless the run has no checkout.
    pub(super) file: Option<&'a PipelineFile>,
}

/// Follows a run until it finishes, the user presses Ctrl-C, or `timeout` expires. `latest` gets the
/// run as it was last seen.
pub(super) async fn attach(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    run: &str,
    view: RunView<'_>,
    timeout: Option<Duration>,
    latest: &mut Option<v1::Run>,
) -> Result<AttachOutcome> {
    follow_until_detached(
        env,
        progress,
        run,
        timeout,
        Box::pin(follow_run(client, env, progress, run, view, latest)),
    )
    .await
}

/// Awaits `following`, Ctrl-C or `timeout`, whichever comes first. None of them stops the run.
pub(crate) async fn follow_until_detached(
    env: &CommandContext,
    progress: &Progress,
    run: &str,
    timeout: Option<Duration>,
    following: impl Future<Output = Result<v1::Run>>,
) -> Result<AttachOutcome> {
    // A timeout of one year is effectively none.
    let timeout = timeout.unwrap_or(Duration::MAX).min(Duration::from_secs(86_400 * 365));
    let outcome = tokio::select! {
        // All branches are cancel-safe: following a run is read-only.
        result = Box::pin(following) => result.map(|run| AttachOutcome::Completed(Box::new(run))),
        _ = tokio::signal::ctrl_c() => Ok(AttachOutcome::Detached(ExitOutcome::of(CliErrorKind::Interrupted))),
        () = tokio::time::sleep(timeout) => {
            let waited = humantime::format_duration(timeout);
            let error = CliError::new(CliErrorKind::Pending, format!("timed out after {waited} waiting for {run}"));
            Err(error.help(format!("the run continues; use `runyard watch {run}` to keep waiting")))
        }
    };

    progress.clear();
    match &outcome {
        Ok(AttachOutcome::Detached(_)) => env.printer.warn(&detach_message(run)),
        Err(error) if error.kind == CliErrorKind::Auth => env.printer.warn(&detach_message(run)),
        _ => {}
    }
    outcome
}

async fn follow_run(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    run: &str,
    RunView { shows_logs, ends_at_question, file }: RunView<'_>,
    latest: &mut Option<v1::Run>,
) -> Result<v1::Run> {
    let mut stages = progress.stage_bars();
    let mut unexplained = Vec::from_iter(file.iter().flat_map(|file| &file.pipeline.stages));
    unexplained.retain(|stage| stage.sibling.is_none());
    let mut formatter = LogFormatter::new(&env.printer).only_whole_lines(progress.is_live());

    // Settle the prefixes before the first line, so that all lines have the same layout.
    let initial = client.get_run(run).await?;
    formatter.fit_prefixes_to(&initial, /* part */ None);
    for stage in initial.stages.iter().filter(|stage| shows_logs && stage.sweep.is_some()) {
        let (run, stage) = (escape_controls(run), escape_controls(&stage.name));
        progress.print_line(&format!(
            "  {stage} is a sweep; `runyard logs {run}/{stage}` shows its trials' logs"
        ));
    }

    let mut access_log = AccessLogFilter::new(&initial);
    *latest = Some(initial);
    let mut slow_servers = SlowServerNotes::new(shows_logs);
    let mut updates = if shows_logs { client.follow(run) } else { client.follow_state(run) };
    while let Some(update) = stages.redraw_until(updates.next()).await {
        match update? {
            RunUpdate::Run(current) => {
                formatter.fit_prefixes_to(&current, /* part */ None);
                unexplained.retain(|stage| {
                    let line = reason_to_run(&current, stage);
                    line.inspect(|line| progress.print_line(line)).is_none()
                });
                // A failure is shown after the rest of the log, which would otherwise bury it.
                if current.state != RunState::Failed {
                    stages.update(&current);
                }
                slow_servers.print_new(client, progress, &current).await;
                let current = latest.insert(*current);
                if ends_at_question && current.awaits_person {
                    return Err(waits_for_person(current));
                }
            }
            RunUpdate::WaitReason(explanation) => stages.show_wait_reason(&explanation),
            RunUpdate::Log(mut record) => {
                access_log.filter(&mut record);
                let text = formatter.push(&record);
                if !text.is_empty() {
                    progress.write_stdout(&text)?;
                }
            }
        }
    }

    progress.write_stdout(&formatter.finish())?;
    if let Some(run) = latest.as_ref() {
        stages.update(run);
    }
    match latest.take_if(|run| is_finished(&run.state)) {
        Some(run) => Ok(run),
        None => client.wait_for_run(run, /* timeout */ None).await,
    }
}

fn waits_for_person(run: &v1::Run) -> CliError {
    let name = &run.name;
    let message = match run.waiting_for.as_str() {
        "" => format!("{name} is waiting for a person"),
        hold => format!("{name} is waiting for {hold}; only a person can end that wait"),
    };
    CliError::new(CliErrorKind::Pending, message).help(format!(
        "`runyard why {name}` leads to the question and the command that answers it; to wait for the \
         answer, pass --timeout or use `runyard watch {name}`"
    ))
}

/// Returns a line that says why `stage` runs, once that is decided, if it might have been restored.
fn reason_to_run(run: &v1::Run, declared: &runyard_pipeline::Stage) -> Option<String> {
    let stage = declared.name.as_str();
    let task = run.stages.iter().find(|it| it.name == stage)?.tasks.first()?;
    let reason = &task.cache_reason;
    let is_first_run = run.name.parse::<runyard_types::RunName>().is_ok_and(|it| it.number == 1);
    let may_have_result = declared.cache && !is_first_run || declared.from_run.is_some();
    let runs = may_have_result && !task.cached && !reason.is_empty();
    runs.then(|| escape_controls(&format!("  {stage} runs: {reason}")))
}

/// Returns the message printed after detaching with Ctrl-C.
fn detach_message(run: &str) -> String {
    format!(
        "\ndetached: {run} keeps running\n→ runyard logs {run}     to reattach\n→ runyard cancel {run}   to \
         stop it"
    )
}

/// Returns the time from which the run's duration counts. For a run restored entirely from the cache,
/// this is its submission time.
pub(super) fn start_time_ms(run: &v1::Run) -> u64 {
    match run.duration_start_ms() {
        0 => run.created_ms.max(1),
        start_ms => start_ms,
    }
}

/// Summarizes a finished run in one line: its state, duration and reason.
pub(super) fn summary_line(run: &v1::Run) -> String {
    let reason = if run.reason.is_empty() {
        String::new()
    } else {
        format!(": {}", escape_controls(&runyard_output::run_reason_label(run)))
    };
    format!(
        "{} {} {} in {}{reason}",
        glyph(&run.state),
        escape_controls(&run.name),
        escape_controls(run_state_label(run)),
        duration(run.ended_ms, start_time_ms(run), run.ended_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_behind_a_waiting_one_names_that_run() {
        let run = v1::Run { name: "m-2".into(), waiting_for: "m-1".into(), ..Default::default() };
        assert!(waits_for_person(&run).message().starts_with("m-2 is waiting for m-1;"));
    }
}
