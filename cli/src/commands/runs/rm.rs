//! `runyard rm`: deletes finished runs.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::count;
use runyard_proto::v1;
use serde_json::json;

use super::batch;
use crate::commands::stdin;

/// The number of recent runs that are searched for those that resumed from a deleted one.
const RECENT_RUNS: u32 = 200;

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
    let client = env.client().await?;
    // The deletion does not depend on this list.
    let (_, recent) = client.list_runs(true, RECENT_RUNS).await.unwrap_or_default();
    let successors = |run: &str| describe_successors(&recent, run, &names);
    let consequences: String = names.iter().map(|name| successors(name)).collect();
    env.confirm(&format!(
        "permanently delete {description}, including outputs, logs and metrics{consequences}?"
    ))?;

    let delete = async |run: &str| {
        let deleted = client.write(|client| {
            let (mut runs, run) = (client.runs(), run.to_owned());
            async move { runs.delete(v1::DeleteRequest { project: client.project, run }).await }
        });
        deleted.await?;
        env.printer.note(&format!("deleted {run}{}", successors(run)));
        Ok(json!({ "run": run, "deleted": true }))
    };
    batch::for_each_run(env, &client, &names, "rm", delete).await
}

/// Returns a parenthesis about the runs that resumed from `run` and are not `deleted`, if there are any.
fn describe_successors(recent: &[v1::Run], run: &str, deleted: &[String]) -> String {
    let successors =
        recent.iter().filter(|it| it.resumed_from == run && !deleted.contains(&it.name));
    let names = Vec::from_iter(successors.map(|it| it.name.as_str())).join(", ");
    if names.is_empty() {
        return names;
    }
    format!(" ({names} resumed from {run}, whose points will be missing from the curves)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_runs_that_resumed_from_a_deleted_one_are_named() {
        let recent = [("t-2", "t-1"), ("t-3", "t-2")].map(|(name, from)| v1::Run {
            name: name.into(),
            resumed_from: from.into(),
            ..Default::default()
        });
        let deleted = ["t-1".to_owned(), "t-2".to_owned()];
        assert_eq!(describe_successors(&recent, "t-1", &deleted), "");
        assert!(describe_successors(&recent, "t-2", &deleted).contains("t-3 resumed from t-2"));
    }
}
