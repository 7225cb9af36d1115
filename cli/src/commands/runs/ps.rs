//! `runyard ps`: lists runs.

mod search;

use std::cmp::Reverse;
use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, describe_sweep_progress, escape_controls,
    stages_awaiting_approval,
};
use runyard_proto::v1;
use runyard_types::states::{RunState, TaskStatus};
use serde_json::Value;

use self::search::SearchArgs;
use crate::commands::inspect::describe::{format_key_values, short_commit};
use crate::commands::list::IndexedList;
use crate::commands::projects::{AcrossProjects, list_in_all};

/// Arguments of `runyard ps`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Include finished runs
    #[arg(short, long)]
    all: bool,
    /// List the runs of every project that you can read
    #[arg(long, conflicts_with_all = ["filters", "search", "sort", "columns", "mlflow"])]
    all_projects: bool,
    /// Show at most N runs
    #[arg(short = 'n', long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    limit: u32,
    /// Refresh every two seconds
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    search: SearchArgs,
}

/// Runs `runyard ps`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    if args.watch {
        env.printer.check_watch_format()?;
    }

    // With `--watch`, wait for a leader rather than fall back to a stale read. Only the leader
    // can search.
    let needs_leader = args.watch || args.search.is_given();
    let client = if needs_leader { env.client().await? } else { env.read_only_client().await? };
    let show = |runs: &dyn Printable| {
        if args.watch && env.printer.stdout_tty && !env.printer.is_machine_readable() {
            // Move the cursor to the top left and clear the screen.
            env.printer.write_stdout(b"\x1b[H\x1b[J")?;
        }
        env.printer.show(runs)
    };

    loop {
        let suggestion = if args.search.is_given() {
            let results = args.search.find_runs(&client, args.all, args.limit).await?;
            show(&results)?;
            for note in &results.response.notes {
                env.printer.warn(&format!("note: {}", escape_controls(note)));
            }
            None
        } else if args.all_projects {
            show(&runs_of_all_projects(&client, args.all, args.limit).await?)?;
            None
        } else {
            let (index, items) = client.list_runs(args.all, args.limit).await?;
            let suggestion = next_command(&items);
            show(&RunList { list: IndexedList { raft_index: index, items }, all: args.all })?;
            suggestion
        };

        if !args.watch {
            if let Some(suggestion) = suggestion
                && !env.printer.is_machine_readable()
            {
                env.printer.suggest_command(&suggestion);
            }
            return Ok(ExitOutcome::OK);
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// Returns the newest `limit` runs, or all of them if `limit` is 0.
async fn runs_of_all_projects(
    client: &Client,
    all: bool,
    limit: u32,
) -> Result<AcrossProjects<RunList>> {
    let list = list_in_all(client, |client| async move {
        let (raft_index, items) = client.list_runs(all, limit).await?;
        Ok(IndexedList { raft_index, items })
    });
    let mut list = list.await?;
    list.items.sort_by_key(|run| Reverse(run.created_ms));
    if limit > 0 {
        list.items.truncate(limit as usize);
    }

    let projects = list.items.iter().map(|run| run.project.clone()).collect();
    Ok(AcrossProjects { projects, list: RunList { list, all } })
}

/// Suggests a command for the first run that waits.
fn next_command(runs: &[v1::Run]) -> Option<String> {
    runs.iter().find_map(|run| match stages_awaiting_approval(run).next() {
        Some(stage) => Some(format!("runyard approve {}/{} --reason TEXT", run.name, stage.name)),
        None => (run.state == RunState::Queued || run.awaits_person || !run.waiting_for.is_empty())
            .then(|| format!("runyard why {}", run.name)),
    })
}

/// A printable list of runs.
struct RunList {
    list: IndexedList<v1::Run>,
    /// Whether finished runs are included.
    all: bool,
}

impl Printable for RunList {
    fn json(&self) -> Result<Value> {
        self.list.to_json("Run")
    }

    fn names(&self) -> Vec<String> {
        self.list.items.iter().map(|run| run.name.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let empty_message = if self.all {
            "No runs yet; start one with `runyard run`."
        } else {
            "No active runs; `runyard ps -a` shows finished ones."
        };
        run_table(&self.list.items, empty_message, options)
    }
}

fn run_table<'a>(
    runs: impl IntoIterator<Item = &'a v1::Run>,
    empty_message: &str,
    options: &RenderOptions,
) -> Table {
    let columns = [
        Column::new("NAME"),
        Column::new("STATE"),
        Column::new("STAGES"),
        Column::new("AGE"),
        Column::new("TOOK"),
        Column::new("COMMIT"),
        Column::new("REASON"),
        Column::wide_only("BRANCH"),
        Column::wide_only("BY"),
        Column::wide_only("UID"),
    ];

    let mut table = Table::new(columns, empty_message);
    let runs = Vec::from_iter(runs);
    for run in &runs {
        let has_ended =
            |stage: &&v1::Stage| TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_final);
        let ended_stages = run.stages.iter().filter(has_ended).count();
        let git = run.git.clone().unwrap_or_default();
        let dirty_mark = if git.dirty && !git.commit.is_empty() { "+" } else { "" };
        table.row([
            Cell::new(&run.name),
            Cell::run_state(run),
            Cell::new(format!("{ended_stages}/{}", run.stages.len())),
            Cell::age(options, run.created_ms),
            Cell::duration(options, run.duration_start_ms(), run.ended_ms),
            Cell::with_csv(short_commit(&git), format!("{}{dirty_mark}", git.commit)),
            Cell::new(reason(run)),
            Cell::new(&git.branch),
            Cell::new(&run.principal),
            Cell::new(&run.uid),
        ]);
    }
    add_label_columns(&mut table, &runs);
    table
}

/// Adds the titles and tags of `runs`, which are the table's rows.
fn add_label_columns(table: &mut Table, runs: &[&v1::Run]) {
    table.add_column_if_used("TITLE", runs.iter().map(|run| run.title.clone()).collect());
    table.add_column_if_used("TAGS", runs.iter().map(|run| format_key_values(&run.tags)).collect());
}

/// Returns the progress of a run's running sweeps, followed by its reason.
fn reason(run: &v1::Run) -> String {
    let running = run.stages.iter().filter(|stage| stage.state == TaskStatus::Running);
    let mut parts: Vec<String> = running
        .filter_map(|stage| {
            Some(format!("{}: {}", stage.name, describe_sweep_progress(stage.sweep.as_ref()?)))
        })
        .collect();
    parts.extend(Some(runyard_output::run_reason_label(run)).filter(|reason| !reason.is_empty()));
    parts.join("; ")
}

#[cfg(test)]
mod tests;
