//! `runyard reject`: says no to what a run waits for.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

use super::decision::{Question, decide_stage, find_question};
use crate::commands::models::gate;
use crate::commands::runs::cancel::cancel_run;
use crate::commands::stdin;

/// Arguments of `runyard reject`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, or RUN/STAGE
    #[arg(value_name = "RUN")]
    run: String,
    /// Reason, recorded with the run
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Runs `runyard reject`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.run)?).await?;
    let reason = &args.reason;

    match find_question(&client, &target, "reject").await? {
        Question::Stage(stage) => {
            decide_stage(&client, env, &target.run, &stage, reason, /* approve */ false).await
        }
        Question::Verdict(gate) => {
            gate::decide(&client, env, &gate, reason, /* approve */ false).await
        }
        Question::RolloutStep { .. } | Question::ForkStart => {
            let cancelled = cancel_run(&client, env, &target.run, reason).await?;
            env.printer.show_if_structured(&cancelled)?;
            Ok(ExitOutcome::OK)
        }
    }
}
