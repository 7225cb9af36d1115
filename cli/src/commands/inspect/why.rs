//! `runyard why`: explains why a task is not running or what a deployment serves, or shows
//! a model version's lineage.

mod deployment;
mod hang;
mod lineage;

use runyard_client::{Client, CommandContext, RunTarget, is_run_name};
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, cpus, escape_controls, json_of,
    wrap_text,
};
use runyard_proto::v1;
use runyard_types::GpuMilli;
use runyard_types::states::TaskStatus;
use serde_json::{Value, json};

use crate::commands::models::{deploy, releases};
use crate::commands::runs::run::failure_logs::{describe_first_rank_error, fetch_last_lines};
use crate::commands::runs::run::note_ignored_files;
use crate::commands::stdin;

/// Arguments of `runyard why`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// RUN, RUN/STAGE, DEPLOYMENT, a replica of DEPLOYMENT@REVISION, MODEL@ALIAS or MODEL@VERSION
    #[arg(value_name = "NAME")]
    target: String,
}

/// Runs `runyard why`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    let name = stdin::expand_dash(&args.target)?;
    if let Some((model, selector)) = name.split_once('@')
        && !model.is_empty()
        && !selector.contains('/')
    {
        let lineage = fetch_lineage(&client, model, selector).await?;
        env.printer.show(&lineage::LineageView(lineage))?;
        releases::note_production_differences(env, &client, model).await;
        return Ok(ExitOutcome::OK);
    }

    // A deployment's replica does not belong to a run.
    let mut explanations = Vec::new();
    let mut queries = match name.split_once('@') {
        Some((deployment, _)) if !deployment.is_empty() => {
            vec![WhyQuery { key: name, similar_tasks: 0 }]
        }
        _ => match run_queries(&client, &name).await {
            Ok(queries) => queries,
            Err(error) if matches!(error.kind, CliErrorKind::NotFound | CliErrorKind::Usage) => {
                let deployment = deploy::get(&client, &name).await.map_err(|_| error)?;
                explanations.push(deployment::explain(&deployment));
                deployment::waiting_replicas(&deployment)
            }
            Err(error) => return Err(error),
        },
    };
    let limit = env.printer.default_limit(EXPLAINED_TASKS_MAX).unwrap_or(LISTED_TASKS_MAX);
    let omitted = queries.split_off(queries.len().min(limit));

    for WhyQuery { key, similar_tasks } in queries {
        let mut response = client.why(&key).await?;
        let deciding_worker = &response.log;
        let lines = fetch_last_lines(&client, deciding_worker).await;
        if let Some(line) =
            lines.iter().rev().take(SEARCHED_LINES).find(|line| is_missing_repository_error(line))
        {
            let line = runyard_text::shorten(line.trim(), QUOTED_CHARS_MAX);
            response.sentence.push_str(&format!("\nits log has `{line}`\n{GIT_ADVICE}"));
        }
        let lines = runyard_text::failure_lines(lines, SHOWN_LINES);
        let last_lines =
            lines.iter().map(|line| runyard_text::shorten(line, LINE_CHARS_MAX)).collect();
        explanations.push(TaskExplanation {
            response,
            last_lines,
            similar_tasks,
            ..Default::default()
        });
    }

    let next_command = explanations
        .iter()
        .map(|explanation| explanation.response.next.clone())
        .find(|next_command| !next_command.is_empty());
    let failed_run = fetch_failed_run(&client, explanations.first()).await;
    env.printer.show(&ExplanationList(explanations))?;
    if let Some(first) = omitted.first() {
        let omitted_tasks: usize = omitted.iter().map(|query| query.similar_tasks + 1).sum();
        env.printer.note(&format!(
            "… and {omitted_tasks} more; `runyard why {}` explains one of them",
            first.key
        ));
    }
    if let Some(run) = &failed_run {
        note_ignored_files(env, run);
    }
    let reuse_command = failed_run.map(|run| run.reuse_command).filter(|it| !it.is_empty());
    for next_command in next_command.into_iter().chain(reuse_command) {
        env.printer.suggest_command(&escape_controls(&next_command));
    }
    Ok(ExitOutcome::OK)
}

/// Number of log lines shown for a failed worker.
const SHOWN_LINES: usize = 8;
/// Number of log lines searched for git's error, which a traceback may follow.
const SEARCHED_LINES: usize = 100;
const LINE_CHARS_MAX: usize = 2_000;

const QUOTED_CHARS_MAX: usize = 120;
const GIT_ADVICE: &str = "if that is the cause: a stage runs in a copy of the code without `.git`. \
    The working directory is the root of that copy. For the commit, add \
    `env: { COMMIT: \"${{ git.commit }}\" }` to the stage and read $COMMIT; `git.branch` and `git.tag` \
    work alike";

/// Recognizes the messages of git and GitPython.
fn is_missing_repository_error(line: &str) -> bool {
    line.to_ascii_lowercase().contains("not a git repository")
        || line.contains("InvalidGitRepositoryError")
        // The branch of the empty repository that hides the checkout under `runyard dev`.
        || line.contains("refs/heads/not-a-git-repository")
}

/// Maximum number of tasks to explain for a run or stage whose tasks fail or wait for many different
/// reasons.
const EXPLAINED_TASKS_MAX: usize = 8;
/// The limit for machine-readable output. Each explanation takes a request, and one more for its log.
const LISTED_TASKS_MAX: usize = 100;

/// A task to explain, representing all tasks that failed or wait for the same reason.
#[derive(Debug, PartialEq, Eq)]
struct WhyQuery {
    key: String,
    /// Number of other tasks that it represents.
    similar_tasks: usize,
}

/// Returns the tasks to explain for the run, stage or task that `name` selects.
async fn run_queries(client: &Client, name: &str) -> Result<Vec<WhyQuery>> {
    let target = client.resolve_target(name).await?;
    if target.subpath.contains('[') || !is_run_name(&target.run) {
        return Ok(vec![WhyQuery { key: target.key(), similar_tasks: 0 }]);
    }
    Ok(select_queries(&client.get_run(&target.run).await?, &target))
}

/// Returns the run of the explained task, if that task has failed.
async fn fetch_failed_run(client: &Client, explained: Option<&TaskExplanation>) -> Option<v1::Run> {
    let failed = explained.filter(|it| it.response.state == TaskStatus::Failed)?;
    let (run, _) = failed.response.task.split_once('/')?;
    client.get_run(run).await.ok()
}

/// Returns the failed and the waiting tasks of a run or stage, as the coordinator has grouped them.
fn select_queries(run: &v1::Run, target: &RunTarget) -> Vec<WhyQuery> {
    let of_kind = |kind: &str| -> Vec<WhyQuery> {
        let groups = run.task_groups.iter().filter(|group| {
            group.kind == kind && (target.subpath.is_empty() || target.subpath == group.stage)
        });
        groups
            .map(|it| WhyQuery { key: it.target.clone(), similar_tasks: it.alike as usize })
            .collect()
    };
    let (mut queries, waits) = (of_kind("failure"), of_kind("wait"));

    // The explanation of the target itself says what else it does, or how it ended.
    let stage = run.stages.iter().find(|stage| stage.name == target.subpath);
    let state = stage.map_or(&run.state, |stage| &stage.state);
    let has_ended = TaskStatus::parse(state).is_some_and(TaskStatus::is_final);
    if waits.is_empty() && (queries.is_empty() || !has_ended) {
        queries.push(WhyQuery { key: target.key(), similar_tasks: 0 });
    }
    queries.extend(waits);
    queries
}

async fn fetch_lineage(
    client: &Client,
    model: &str,
    selector: &str,
) -> Result<v1::LineageResponse> {
    let lineage = client
        .read(|client| {
            let mut runs = client.runs();
            let request = v1::LineageRequest {
                project: client.project,
                model: model.to_owned(),
                selector: selector.to_owned(),
            };
            async move { runs.lineage(request).await }
        })
        .await;
    lineage.map_err(|error| match error.kind {
        CliErrorKind::NotFound => {
            error.help(format!("`runyard models get {model}` lists versions and aliases"))
        }
        _ => error,
    })
}

/// Explanations for one task, or for several tasks of a run.
#[derive(Debug)]
struct ExplanationList(Vec<TaskExplanation>);

#[derive(Debug, Default)]
struct TaskExplanation {
    response: v1::WhyResponse,
    /// The last log lines of the worker that determined the outcome.
    last_lines: Vec<String>,
    /// Number of other tasks in the stage to which this explanation applies.
    similar_tasks: usize,
    /// A deployment's health unless it is healthy, or its alarm.
    problem: String,
}

impl Printable for ExplanationList {
    fn json(&self) -> Result<Value> {
        let mut items = Vec::new();
        for explanation in &self.0 {
            let mut item = json_of("WhyResponse", &explanation.response)?;
            if let Some(map) = item.as_object_mut() {
                map.insert("last_lines".into(), json!(explanation.last_lines));
                map.insert("alike".into(), json!(explanation.similar_tasks));
            }
            items.push(item);
        }
        // `index` is a list's Raft log index, or 0 if it has none.
        Ok(json!({ "index": 0, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|explanation| explanation.response.task.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut table = Table::new(columns(), "");
        self.0.iter().for_each(|explanation| explanation.add_rows(&mut table));
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let parts: Vec<String> =
            self.0.iter().map(|explanation| explanation.text(options)).collect();
        Some(parts.join("\n"))
    }
}

fn columns() -> [Column; 5] {
    [
        Column::new("NODES"),
        Column::new("REASON"),
        Column::new("E.G."),
        Column::new("HELD BY"),
        Column::wide_only("TASK"),
    ]
}

impl TaskExplanation {
    fn add_rows(&self, table: &mut Table) {
        let response = &self.response;
        for reason in &response.reasons {
            table.row([
                Cell::with_csv(format!("{}/{}", reason.nodes, response.nodes_total), reason.nodes),
                Cell::new(&reason.reason),
                Cell::new(reason.examples.join(", ")),
                Cell::new(reason.holders.join(", ")),
                Cell::new(&response.task),
            ]);
        }
    }

    fn text(&self, options: &RenderOptions) -> String {
        let response = &self.response;
        let similar_suffix = match self.similar_tasks {
            0 => String::new(),
            similar_tasks => format!(" and {similar_tasks} more"),
        };
        let task = escape_controls(&response.task);
        let (tone, state) = super::describe::state_with_health(&response.state, &self.problem);
        let mut out =
            format!("{} {task}{similar_suffix}: {}\n", tone.glyph(), escape_controls(&state));
        let text_width = options.width.map_or(usize::MAX, |width| usize::from(width).max(40) - 2);
        for line in
            response.sentence.lines().flat_map(|line| wrap_text(&escape_controls(line), text_width))
        {
            out.push_str(&format!("  {line}\n"));
        }

        if let Some((heading, lines)) =
            response.first_failure.as_ref().and_then(describe_first_rank_error)
        {
            out.push_str(&format!("  {heading}:\n"));
            out.extend(lines.iter().map(|line| format!("  │ {line}\n")));
        } else if !self.last_lines.is_empty() {
            out.push_str(&format!("  last log lines of {}:\n", escape_controls(&response.log)));
            for line in &self.last_lines {
                // As in `logs`, colours are dropped.
                let line = runyard_output::Sanitiser::default().push(line.as_bytes());
                out.push_str(&format!("  │ {}\n", escape_controls(&line)));
            }
        }

        let mut table = Table::new(columns(), "");
        self.add_rows(&mut table);
        let table = table.render(options);
        if !table.is_empty() {
            out.push_str(&format!("\n{table}"));
        }

        if response.position > 0 {
            out.push_str(&format!("\nqueue position: {}\n", response.position));
        }
        for holder in &response.holders {
            out.push_str(&format!("{}\n", escape_controls(&describe_holder(holder))));
        }
        if response.holders_omitted > 0 {
            out.push_str(&format!(
                "… and {}\n",
                count(response.holders_omitted.into(), "more run")
            ));
        }
        if !response.cheapest_change.is_empty() {
            out.push_str(&format!(
                "smallest fix: {}\n",
                escape_controls(&response.cheapest_change)
            ));
        }
        out.extend(response.hang.iter().map(|diagnosis| hang::describe(diagnosis, text_width)));
        out
    }
}

/// Describes what a run holds, such as `held by ada (digits-4 in vision): 2 GPUs`.
fn describe_holder(holder: &v1::ResourceHolder) -> String {
    let v1::ResourceHolder { project, user, run, gpu_thousandths, cpu_milli, .. } = holder;
    // A hidden holder stands for the projects that the user may not view.
    let name = if holder.hidden {
        "other projects".to_owned()
    } else {
        format!("{user} ({run} in {project})")
    };
    let plural = |thousandths: u64| if thousandths == 1_000 { "" } else { "s" };
    let amounts = [
        (*gpu_thousandths > 0)
            .then(|| format!("{} GPU{}", GpuMilli(*gpu_thousandths), plural(*gpu_thousandths))),
        (*cpu_milli > 0).then(|| format!("{} CPU{}", cpus(*cpu_milli), plural(*cpu_milli))),
        (holder.memory_bytes > 0).then(|| format!("{} of memory", bytes(holder.memory_bytes))),
        holder.has_reservation.then(|| "a reservation".to_owned()),
    ];
    format!("held by {name}: {}", amounts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests;
