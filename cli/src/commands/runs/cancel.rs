//! `runyard cancel`: cancels runs.

use runyard_client::{Client, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use serde_json::json;

use super::batch;
use crate::commands::stdin;

/// Arguments of `runyard cancel`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Runs to cancel; `-` reads their names from stdin
    #[arg(required = true, value_name = "RUN")]
    runs: Vec<String>,
    /// Reason, recorded with the cancellation
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Runs `runyard cancel`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let names = stdin::expand_dashes(&args.runs)?;
    let cancel = async |run: &str| cancel_run(&client, env, run, &args.reason).await;
    batch::for_each_run(env, &client, &names, "cancel", cancel).await
}

/// Cancels one run, says what that has stopped, and returns the same as JSON.
pub(crate) async fn cancel_run(
    client: &Client,
    env: &CommandContext,
    run: &str,
    reason: &str,
) -> Result<serde_json::Value> {
    let response = client
        .write(|client| {
            let mut runs = client.runs();
            let request = v1::CancelRequest {
                project: client.project,
                run: run.to_owned(),
                reason: reason.to_owned(),
            };
            async move { runs.cancel(request).await }
        })
        .await?;

    let stop_note = match response.stopped {
        // A rollout is no attempt, and the notes say what was stopped.
        0 if !response.notes.is_empty() => String::new(),
        0 => "; no attempts were running".to_owned(),
        1 => "; stopping 1 running attempt".to_owned(),
        count => format!("; stopping {count} running attempts"),
    };
    env.printer.note(&format!("cancelled {run}{stop_note}"));
    response.notes.iter().for_each(|note| env.printer.note(&escape_controls(note)));
    env.printer.suggest_command(&format!("runyard describe {run}"));
    Ok(json!({ "run": run, "stopped": response.stopped, "notes": response.notes }))
}
