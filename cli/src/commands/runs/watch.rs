//! `runyard watch`: shows a run's progress until it finishes or reaches a given state.

use std::time::Duration;

use runyard_client::{Client, CommandContext, RunTarget, RunUpdate, is_finished};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Progress, escape_controls, glyph};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;

use super::run::{AttachOutcome, SlowServerNotes, follow_until_detached};
use crate::commands::stdin;
use crate::commands::value_parsers::parse_duration;

/// Arguments of `runyard watch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run to watch; with --wait-for, also one of its stages or tasks
    #[arg(value_name = "RUN")]
    run: String,
    /// Wait only until it reaches this state, such as `running` or `succeeded` (exit code 1: it
    /// finished without reaching it)
    #[arg(long, value_name = "STATE", value_parser = STATES)]
    wait_for: Option<String>,
    /// Stop waiting after this long (exit code 8)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// If a command fails, exit with the status of the first that did
    #[arg(long)]
    exit_status: bool,
}

const ANY_FINAL_STATE: &str = "ended";

/// The states that `--wait-for` accepts for a run, stage or task.
pub(super) const STATES: [&str; 9] = [
    TaskStatus::Queued.as_str(),
    TaskStatus::Starting.as_str(),
    TaskStatus::Running.as_str(),
    TaskStatus::Succeeded.as_str(),
    TaskStatus::Failed.as_str(),
    TaskStatus::Error.as_str(),
    TaskStatus::Cancelled.as_str(),
    TaskStatus::Skipped.as_str(),
    ANY_FINAL_STATE,
];

/// Returns the state of the run, stage or task that `target` names.
fn state_of<'a>(run: &'a v1::Run, target: &RunTarget) -> Result<&'a str> {
    if target.subpath.is_empty() {
        return Ok(&run.state);
    }

    let stage = run.stages.iter().find(|stage| stage.name == target.subpath);
    let task =
        run.stages.iter().flat_map(|stage| &stage.tasks).find(|task| task.key == target.key());
    stage.map(|stage| stage.state.as_str()).or(task.map(|task| task.state.as_str())).ok_or_else(
        || {
            let stages: Vec<&str> = run.stages.iter().map(|stage| stage.name.as_str()).collect();
            CliError::not_found(format!("{} has no stage or task `{}`", run.name, target.subpath))
                .help(format!("available stages: {}", stages.join(", ")))
        },
    )
}

/// Returns `true` if `state` is `target_state`, or comes after it on the path to success.
fn has_reached(state: &str, target_state: &str) -> bool {
    let position = |name: &str| match TaskStatus::parse(name)? {
        TaskStatus::Waiting => Some(0),
        TaskStatus::Queued => Some(1),
        TaskStatus::Starting => Some(2),
        TaskStatus::Running => Some(3),
        TaskStatus::Unknown
        | TaskStatus::Succeeded
        | TaskStatus::Failed
        | TaskStatus::Error
        | TaskStatus::Cancelled
        | TaskStatus::Skipped => None,
    };
    match (position(state), position(target_state)) {
        _ if state == target_state => true,
        (Some(state), Some(target_state)) => state > target_state,
        // Success implies all earlier states, even if they passed between two updates.
        (None, Some(_)) => state == TaskStatus::Succeeded.as_str(),
        (None, None) => target_state == ANY_FINAL_STATE && has_ended(state),
        (Some(_), None) => false,
    }
}

pub(crate) fn has_ended(state: &str) -> bool {
    TaskStatus::parse(state).is_some_and(TaskStatus::is_final)
}

/// Runs `runyard watch`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.run)?).await?;
    let run = target.run.clone();
    let progress = Progress::new(&env.printer);
    if let Some(target_state) = &args.wait_for {
        return wait_for_state(&client, env, &progress, &target, target_state, args.timeout).await;
    }
    if !target.subpath.is_empty() {
        return Err(CliError::usage(format!("`{}` is only part of a run", target.key()))
            .help(format!("use `runyard watch {run}` to watch the whole run, or --wait-for STATE to wait for a stage \
                 or task")));
    }

    let never_stop_early = |_: &v1::Run| Ok(false);
    let watching = follow_progress(&client, &progress, &run, never_stop_early);
    let finished_run =
        match follow_until_detached(env, &progress, &run, args.timeout, watching).await? {
            AttachOutcome::Completed(run) => *run,
            AttachOutcome::Detached(exit) => return Ok(exit),
        };

    env.printer.show(&crate::commands::inspect::describe::RunView::new(finished_run.clone()))?;
    super::run::note_still_serving(env, &finished_run);
    if args.exit_status
        && let Some(code) = super::run::remote_exit_code(&finished_run)
    {
        return Ok(ExitOutcome(code));
    }
    client.run_exit_outcome(&finished_run).await
}

/// Waits until a run, stage or task reaches `target_state`. Fails if it finishes without doing so.
pub(super) async fn wait_for_state(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    target: &RunTarget,
    target_state: &str,
    timeout: Option<Duration>,
) -> Result<ExitOutcome> {
    let should_stop = |current: &v1::Run| {
        let state = state_of(current, target)?;
        Ok(has_reached(state, target_state) || has_ended(state))
    };
    let waiting = follow_progress(client, progress, &target.run, should_stop);
    let latest = match follow_until_detached(env, progress, &target.run, timeout, waiting).await? {
        AttachOutcome::Completed(run) => *run,
        AttachOutcome::Detached(exit) => return Ok(exit),
    };

    let (key, state) = (target.key(), state_of(&latest, target)?);
    env.printer.show_if_structured(&serde_json::json!({ "name": key, "state": state }))?;
    if has_reached(state, target_state) {
        env.printer.note(&format!("{} {key} is {}", glyph(state), escape_controls(state)));
        Ok(ExitOutcome::OK)
    } else {
        Err(CliError::failed(format!(
            "{key} finished in state {state} without reaching {target_state}"
        ))
        .help(format!("run `runyard why {key}` for details")))
    }
}

/// Shows the progress of a run's stages until the run finishes or `should_stop` returns `true`.
pub(crate) async fn follow_progress(
    client: &Client,
    progress: &Progress,
    run: &str,
    should_stop: impl Fn(&v1::Run) -> Result<bool>,
) -> Result<v1::Run> {
    let mut stages = progress.stage_bars();
    let mut slow_servers = SlowServerNotes::new(/* shows_logs */ false);
    let mut updates = client.follow_state(run);
    while let Some(update) = stages.redraw_until(updates.next()).await {
        match update? {
            RunUpdate::Run(current) => {
                stages.update(&current);
                if should_stop(&current)? || is_finished(&current.state) {
                    return Ok(*current);
                }
                slow_servers.print_new(client, progress, &current).await;
            }
            RunUpdate::WaitReason(explanation) => stages.show_wait_reason(&explanation),
            RunUpdate::Log(_) => {}
        }
    }
    client.get_run(run).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_state_is_reached_by_same_or_later_state() {
        for (state, wanted, is) in [
            ("queued", "running", false),
            ("running", "queued", true),
            ("running", "running", true),
            ("succeeded", "running", true),
            ("failed", "running", false),
            ("failed", "ended", true),
            ("skipped", "ended", true),
            ("running", "ended", false),
            ("unknown", "running", false),
            ("failed", "succeeded", false),
        ] {
            assert_eq!(has_reached(state, wanted), is, "{state} for {wanted}");
        }
    }

    #[test]
    fn stage_and_task_targets_have_their_own_state() {
        let task = |key: &str, state: &str| v1::Task {
            key: key.into(),
            state: state.into(),
            ..Default::default()
        };
        let stage = v1::Stage {
            name: "train".into(),
            state: "running".into(),
            tasks: vec![task("d-1/train[0]", "succeeded"), task("d-1/train[1]", "queued")],
            ..Default::default()
        };
        let run = v1::Run {
            name: "d-1".into(),
            state: "running".into(),
            stages: vec![stage],
            ..Default::default()
        };
        let of = |rest: &str| {
            state_of(&run, &RunTarget { run: "d-1".into(), subpath: rest.into() })
                .map(str::to_owned)
        };
        assert_eq!(of("train").expect("a stage"), "running");
        assert_eq!(of("train[1]").expect("a task"), "queued");
        assert!(of("nope").expect_err("no part").render().contains("train"));
    }
}
