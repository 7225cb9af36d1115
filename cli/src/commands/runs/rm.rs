//! `runyard rm`: deletes finished runs.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::count;
use runyard_proto::v1;
use serde_json::json;

use super::batch;
use crate::commands::stdin;

/// Arguments of `runyard rm`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Runs to delete; `-` reads their names from stdin
    #[arg(required = true, value_name = "RUN")]
    runs: Vec<String>,
}

/// Runs `runyard rm`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let names = stdin::expand_dashes(&args.runs)?;
    let description = match names.as_slice() {
        [name] => name.clone(),
        several => count(several.len() as u64, "run"),
    };
    env.confirm(&format!(
        "permanently delete {description}, including outputs, logs and metrics?"
    ))?;

    let client = env.client().await?;
    let delete = async |run: &str| {
        let deleted = client.write(|client| {
            let (mut runs, run) = (client.runs(), run.to_owned());
            async move { runs.delete(v1::DeleteRequest { project: client.project, run }).await }
        });
        deleted.await?;
        env.printer.note(&format!("deleted {run}"));
        Ok(json!({ "run": run, "deleted": true }))
    };
    batch::for_each_run(env, &client, &names, "rm", delete).await
}
