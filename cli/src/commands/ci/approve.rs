//! `runyard approve`: lets a stage or a fork's run start, or accepts a pull request's changes to its
//! gates.

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{escape_controls, json_of};
use runyard_proto::v1;

use super::stage_decision::StageDecision;
use crate::commands::stdin;

/// Arguments of `runyard approve`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, or RUN/STAGE
    #[arg(value_name = "RUN")]
    run: String,
    /// Why the waiting stage may run; required for a stage, and recorded with the run
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs `runyard approve`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.run)?).await?;
    if let Some(reason) = &args.reason {
        return StageDecision::Approve.send(env, &client, &target, reason).await;
    }
    let names_stage = !target.subpath.is_empty();
    if names_stage {
        let key = target.key();
        return Err(CliError::usage(format!("approving `{key}` needs a reason")).help(format!(
            "add `--reason TEXT`, or use `runyard gate approve {key} --reason TEXT` for a model that \
             waits at a gate"
        )));
    }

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
