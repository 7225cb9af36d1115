//! `runyard reject`: fails a stage that is waiting for approval.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

use super::stage_decision::StageDecision;
use crate::commands::stdin;

/// Arguments of `runyard reject`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run with one waiting stage, or RUN/STAGE
    #[arg(value_name = "RUN")]
    run: String,
    /// Why the stage must not run; recorded with the run
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Runs `runyard reject`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.run)?).await?;
    StageDecision::Reject.send(env, &client, &target, &args.reason).await
}
