//! `runyard retry`: reruns the tasks of a run that did not succeed.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_proto::v1;
use serde_json::json;

use crate::commands::stdin;

/// Arguments of `runyard retry`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run or stage to retry
    #[arg(value_name = "RUN[/STAGE]")]
    target: String,
}

/// Runs `runyard retry`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.target)?).await?;
    let request = v1::RetryRequest {
        project: client.project.clone(),
        run: target.run.clone(),
        stage: target.stage().unwrap_or_default().to_owned(),
    };
    let retried = client.write_slow(|client| {
        let (mut runs, request) = (client.runs(), request.clone());
        async move { runs.retry(request).await }
    });
    let response = retried.await?;
    response
        .warnings
        .iter()
        .for_each(|warning| env.printer.warn(&runyard_output::escape_controls(warning)));

    let run = response.run;
    env.printer.show_if_structured(&json!({ "run": run, "tasks": response.tasks }))?;
    if run != target.run {
        if !env.printer.is_structured_format() {
            env.printer
                .write_stdout(format!("{}\n", runyard_output::escape_controls(&run)).as_bytes())?;
        }
        let archived = &target.run;
        env.printer.note(&format!("{archived} is archived and read-only, so it was resubmitted as {run}; tasks that succeeded are \
             restored from the cache"));
        env.printer.suggest_command(&format!("runyard logs {run}"));
        return Ok(ExitOutcome::OK);
    }

    if !env.printer.is_structured_format() {
        for task in &response.tasks {
            env.printer
                .write_stdout(format!("{}\n", runyard_output::escape_controls(task)).as_bytes())?;
        }
    }
    if response.tasks.is_empty() {
        env.printer.note("nothing to retry");
    } else {
        env.printer.note(&format!(
            "retrying with the original code; use `runyard run` to include later changes, with \
             `--from STAGE --reuse {}` to keep the stages before it",
            target.run
        ));
        env.printer.suggest_command(&format!("runyard logs {}", target.run));
    }
    Ok(ExitOutcome::OK)
}
