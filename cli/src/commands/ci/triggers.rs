//! `runyard triggers`: shows and removes the triggers with which new data starts pipelines.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;

use crate::commands::list::{IndexedList, ListItem};

/// Arguments of `runyard triggers`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: TriggersCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TriggersCommand {
    /// List the pipelines that new data starts, with the outcome of each recent change
    Ls,
    /// Stop new data from starting a pipeline that was submitted with `runyard run`
    Rm {
        /// Pipeline name
        pipeline: String,
    },
}

/// Runs a `runyard triggers` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        TriggersCommand::Ls => {
            let client = env.read_only_client().await?;
            let response = client.read(|client| {
                let mut datasets = client.datasets();
                let request = v1::ListDataTriggersRequest { project: client.project };
                async move { datasets.list_triggers(request).await }
            });
            let v1::ListDataTriggersResponse { index, items } = response.await?;
            env.printer.show(&IndexedList { raft_index: index, items })?;
            super::schedules::note_next_runs(&client, env, None).await;
        }
        TriggersCommand::Rm { pipeline } => {
            let client = env.client().await?;
            let removed = client.write(|client| {
                let mut datasets = client.datasets();
                let request = v1::RemoveDataTriggerRequest {
                    project: client.project,
                    pipeline: pipeline.clone(),
                };
                async move { datasets.remove_trigger(request).await }
            });
            removed.await?;
            env.printer.note(&format!("new data no longer starts {pipeline}"));
        }
    }
    Ok(ExitOutcome::OK)
}

impl ListItem for v1::DataTrigger {
    const MESSAGE: &'static str = "DataTrigger";

    fn name(&self) -> String {
        self.pipeline.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = ["PIPELINE", "WATCHES", "RUNS", "CHANGE", "AGE", "OUTCOME"].map(Column::new);
        let empty_message =
            "No data triggers; add `triggers: { dataset: [NAME] }` to a pipeline and run it.";
        let mut table = Table::new(columns, empty_message);

        for trigger in items {
            // Without a repository, the trigger repeats a submitted run with its user's rights.
            let target = match trigger.repository.as_str() {
                "" => format!("{} again, as {}", trigger.run, trigger.principal),
                repository => format!("{} of {repository}", trigger.file),
            };

            // A firing is one change of the watched data. Only the newest one's row names the trigger.
            let mut heading = [trigger.pipeline.clone(), trigger.watched.join(" "), target];
            for firing in status_row(trigger).iter().chain(trigger.firings.iter().rev()) {
                let [pipeline, watched, target] = std::mem::take(&mut heading).map(Cell::new);
                let age = Cell::age(options, firing.at_ms);
                table.row([
                    pipeline,
                    watched,
                    target,
                    Cell::new(&firing.cause),
                    age,
                    Cell::new(outcome(firing)),
                ]);
            }
        }
        table
    }
}

/// Returns a row without a change, for a problem that no firing shows or a trigger that has not fired.
fn status_row(trigger: &v1::DataTrigger) -> Option<v1::DataFiring> {
    let v1::DataTrigger { problem, firings, .. } = trigger;
    if problem.is_empty() || firings.iter().any(|firing| firing.reason == *problem) {
        return firings.is_empty().then(v1::DataFiring::default);
    }
    Some(v1::DataFiring { state: "blocked".into(), reason: problem.clone(), ..Default::default() })
}

fn outcome(firing: &v1::DataFiring) -> String {
    match (firing.run.as_str(), firing.reason.lines().next()) {
        ("", None) => firing.state.clone(),
        ("", Some(reason)) => format!("{}: {reason}", firing.state),
        (run, _) => format!("started {run}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_shown_once_also_before_the_next_firing() {
        let mut trigger = v1::DataTrigger { problem: "old file".into(), ..Default::default() };
        let shown = |trigger: &v1::DataTrigger| status_row(trigger).as_ref().map(outcome);
        assert_eq!(shown(&trigger).as_deref(), Some("blocked: old file"));

        trigger.firings.push(v1::DataFiring { reason: "old file".into(), ..Default::default() });
        assert_eq!(shown(&trigger), None);
    }
}
