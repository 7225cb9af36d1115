//! `runyard approve`: says yes to what a run waits for.

use std::num::NonZeroU32;

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{escape_controls, json_of};
use runyard_proto::v1;

use super::decision::{Question, decide_stage, find_question};
use crate::commands::models::{deploy, gate};
use crate::commands::stdin;

/// Arguments of `runyard approve`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, or RUN/STAGE
    #[arg(value_name = "RUN")]
    run: String,
    /// Reason, recorded with the run; required except for a pull request
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Approve only if a rollout waits at this step, counted from 1
    #[arg(long, value_name = "N", requires = "reason")]
    step: Option<NonZeroU32>,
    /// Pass a model that the gate has rejected or could not test, and record this reason; needs the admin
    /// role. The run's skipped stages then start, and the other release rules still apply
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["reason", "step"])]
    override_reason: Option<String>,
}

/// Runs `runyard approve`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.run)?).await?;
    let key = target.key();
    if let Some(reason) = &args.override_reason {
        return gate::override_rejection(&client, env, &key, reason).await;
    }
    let Some(reason) = &args.reason else {
        if target.subpath.is_empty() {
            return approve_pull_request(&client, env, &target).await;
        }
        return Err(CliError::usage(format!("approving `{key}` needs a reason"))
            .help("add `--reason TEXT`"));
    };

    match (find_question(&client, &target, "approve").await?, args.step) {
        (Question::RolloutStep { deployment, revision, step }, expected) => {
            let position = (revision, expected.map_or(step, u32::from));
            deploy::rollout::approve_step(env, &client, &deployment, position, reason).await?;
            Ok(ExitOutcome::OK)
        }
        (_, Some(step)) => Err(CliError::new(
            CliErrorKind::Conflict,
            format!("{key} is not waiting at step {step} of a rollout"),
        )
        .help(format!("`runyard why {key}` shows its state"))),
        (Question::Stage(stage), None) => {
            decide_stage(&client, env, &target.run, &stage, reason, /* approve */ true).await
        }
        (Question::Verdict(gate), None) => {
            gate::decide(&client, env, &gate, reason, /* approve */ true).await
        }
        (Question::ForkStart, None) => approve_pull_request(&client, env, &target).await,
    }
}

/// Lets a fork's run start, or else accepts a pull request's changes to its gates.
async fn approve_pull_request(
    client: &Client,
    env: &CommandContext,
    target: &RunTarget,
) -> Result<ExitOutcome> {
    let response = client.write(|client| {
        let mut repositories = client.repositories();
        let request = v1::ApproveRunRequest { project: client.project, run: target.run.clone() };
        async move { repositories.approve_run(request).await }
    });
    let response = response.await?;
    env.printer.show_if_structured(&json_of("ApproveRunResponse", &response)?)?;

    let run = escape_controls(&response.run);
    let commit = escape_controls(&response.commit.chars().take(8).collect::<String>());
    if response.approved == "gates" {
        env.printer
            .note(&format!("approved the changed gates and tests of {run} (commit {commit})"));
        return Ok(ExitOutcome::OK);
    }

    env.printer.note(&format!("approved {run} to run commit {commit}"));
    if !response.pending_gates.is_empty() {
        env.printer.note(&format!(
            "the pull request also changes gates ({}); its status stays pending until you review \
             them and repeat `runyard approve {run}`",
            escape_controls(&response.pending_gates.join(", "))
        ));
    }
    env.printer.suggest_command(&format!("runyard watch {run}"));
    Ok(ExitOutcome::OK)
}
