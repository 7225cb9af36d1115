//! Detail view of a run, or of one of its stages or tasks.

use std::borrow::Cow;

use runyard_client::RunTarget;
use runyard_errors::{CliError, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, duration, energy, escape_controls,
    format_money, glyph, json_of, number, time,
};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use serde_json::{Value, json};

use super::sweep::{sweep_details, task_rows};
use super::{format_fields, git_line, trigger_facts};

/// Maximum number of tasks per stage that are shown in detail.
const DETAILED_TASKS_MAX: usize = 8;

/// Printable details of a run, filtered to the selected stage or task.
#[derive(Debug)]
pub(crate) struct RunView {
    run: v1::Run,
    /// The selected stage or task; empty for the whole run.
    part: String,
}

/// How the table lists a sweep, and the shards of a whole run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskRows {
    All,
    Summary,
}

/// Returns the abbreviated commit hash, followed by `+` if the working tree was dirty.
pub(crate) fn short_commit(git: &v1::Git) -> String {
    let short: String = git.commit.chars().take(8).collect();
    if git.dirty && !short.is_empty() { format!("{short}+") } else { short }
}

/// Says where clients reach each deployment that serves the run's release.
pub(crate) fn describe_endpoints(run: &v1::Run) -> Vec<String> {
    let tasks = run.stages.iter().flat_map(|stage| &stage.tasks);
    let describe = |endpoint: &v1::DeploymentEndpoint| {
        let v1::DeploymentEndpoint { deployment, addresses, requires_key, lacks_key } = endpoint;
        if addresses.is_empty() {
            return format!(
                "{deployment} has no URL, because no node runs a gateway; start an agent with \
                 `--gateway IP:PORT`"
            );
        }
        let key = match (*requires_key, *lacks_key) {
            (_, true) => {
                format!(", with an API key from `runyard deploy keys add {deployment} CLIENT`")
            }
            (true, false) => ", with an API key".to_owned(),
            (false, false) => String::new(),
        };
        format!("{deployment} answers at {}{key}", addresses.join(" and "))
    };
    tasks.filter_map(|task| task.endpoint.as_ref()).map(describe).collect()
}

impl RunView {
    /// Creates a view of the whole run.
    pub(crate) fn new(run: v1::Run) -> Self {
        Self { run, part: String::new() }
    }

    /// Creates a view of the stage or task that `target` names. Fails if the run has no such task.
    pub(crate) fn for_target(mut run: v1::Run, target: &RunTarget) -> Result<Self> {
        if target.subpath.is_empty() {
            return Ok(Self::new(run));
        }

        for stage in &mut run.stages {
            if Some(stage.name.as_str()) != target.stage() {
                stage.tasks.clear();
            }
            stage.tasks.retain(|task| target.overlaps_task(&task.key));
        }
        // A sweep has no tasks until it starts.
        let is_named_sweep =
            |stage: &v1::Stage| stage.sweep.is_some() && stage.name == target.subpath;
        run.stages.retain(|stage| !stage.tasks.is_empty() || is_named_sweep(stage));

        if run.stages.is_empty() {
            Err(CliError::not_found(format!("`{}` not found", target.key()))
                .help(format!("`runyard describe {}` shows its stages", target.run)))
        } else {
            Ok(Self { run, part: target.subpath.clone() })
        }
    }

    fn tasks(&self) -> impl Iterator<Item = (&v1::Stage, &v1::Task)> {
        self.run.stages.iter().flat_map(|stage| stage.tasks.iter().map(move |task| (stage, task)))
    }

    /// Returns whether a stage is a sweep that is shown as a whole, rather than by one of its trials.
    fn is_whole_sweep(&self, stage: &v1::Stage) -> bool {
        stage.sweep.is_some() && (self.part.is_empty() || self.part == stage.name)
    }

    fn rows(&self, rows: TaskRows) -> impl Iterator<Item = (&v1::Stage, Cow<'_, v1::Task>)> {
        self.run.stages.iter().flat_map(move |stage| {
            let has_summary =
                self.is_whole_sweep(stage) || stage.has_shards && self.part.is_empty();
            let tasks = if has_summary && (rows == TaskRows::Summary || stage.tasks.is_empty()) {
                task_rows(&self.run, stage)
            } else {
                stage.tasks.iter().map(Cow::Borrowed).collect()
            };
            tasks.into_iter().map(move |task| (stage, task))
        })
    }

    fn task_table(&self, rows: TaskRows, options: &RenderOptions) -> Table {
        let columns = [
            Column::new("TASK"),
            Column::new("STATE"),
            Column::new("TOOK"),
            Column::new("NODE"),
            Column::new("TRY"),
            Column::new("REASON"),
            Column::wide_only("KIND"),
            Column::wide_only("LABEL"),
            Column::wide_only("NEEDS"),
        ];

        let mut table = Table::new(columns, "The run has no stages.");
        for (stage, task) in self.rows(rows) {
            let name = task.key.split_once('/').map_or(task.key.as_str(), |(_, rest)| rest);
            let label =
                if task.label.is_empty() { String::new() } else { format!(" {}", task.label) };
            let last_attempt = task.attempts.last();
            let nodes: Vec<&str> = last_attempt
                .map(|attempt| attempt.workers.iter().map(|worker| worker.node.as_str()).collect())
                .unwrap_or_default();
            // In a sweep, `trial` holds the trial's own state.
            let is_trial = !task.trial.is_empty();
            let state =
                if is_trial { &task.trial } else { runyard_output::task_state_label(&task) };
            let has_own_reason = is_trial || !task.reason.is_empty();
            let reason = if has_own_reason { &task.reason } else { &stage.reason };

            table.row([
                Cell::new(format!("{name}{label}")),
                Cell::state_with_details(state, if task.cached { "cached" } else { "" }),
                Cell::duration(options, task.started_ms, task.ended_ms),
                Cell::new(nodes.join(",")),
                Cell::new(if task.attempts.is_empty() {
                    String::new()
                } else {
                    task.attempts.len().to_string()
                }),
                Cell::lines(reason),
                Cell::new(&stage.kind),
                Cell::new(&task.label),
                Cell::new(stage.needs.join(",")),
            ]);
        }
        table
    }

    fn header(&self, options: &RenderOptions) -> String {
        let run = &self.run;
        let git = run.git.clone().unwrap_or_default();
        let mut params: Vec<String> =
            run.params.iter().map(|(name, value)| format!("{name}={value}")).collect();
        params.sort();
        let time_spent = |ms: u64, resource: &str| {
            // `duration` treats a start time of 0 as unknown, so shift both ends by 1 ms.
            (ms > 0).then(|| format!("{} of {resource} time", duration(0, 1, ms + 1)))
        };
        let energy = run.energy_joules.map(|joules| energy(joules as f64));
        let cost =
            [self.price(), time_spent(run.device_ms, "GPU"), energy, time_spent(run.cpu_ms, "CPU")];
        let cost: Vec<String> = cost.into_iter().flatten().collect();

        let state = if run.awaits_person { "waiting" } else { &run.state };
        let mut pairs = vec![
            ("run", run.name.clone()),
            ("title", run.title.clone()),
            ("tags", super::model_version::format_key_values(&run.tags)),
            ("state", format!("{} {state}", glyph(state))),
            ("outcome", run.outcome.clone()),
            ("reason", runyard_output::run_reason_label(run)),
        ];
        pairs.extend(trigger_facts(run));
        pairs.extend([
            ("created", time(run.created_ms)),
            ("took", duration(options.now_ms, run.duration_start_ms(), run.ended_ms)),
            ("by", run.principal.clone()),
            // The archived run that this one repeats.
            ("again", run.again.clone()),
            ("repeats", run.repeats.clone()),
            ("resumes", run.resumed_from.clone()),
            ("reuses", run.reuses.clone()),
            ("commit", git_line(&git)),
            ("params", params.join(" ")),
            ("cost", cost.join(", ")),
            ("uid", run.uid.clone()),
            ("resume", run.resume_command.clone()),
            ("reuse", run.reuse_command.clone()),
        ]);
        pairs.extend(describe_endpoints(run).into_iter().map(|endpoint| ("deployed", endpoint)));
        format_fields(&pairs)
    }

    /// Formats the cost of the run's GPU time, in total and per stage. Returns `None` if no node
    /// has an hourly price.
    fn price(&self) -> Option<String> {
        let total = format_money(&self.run.cost_micros)?;
        let stage_cost = |stage: &v1::Stage| {
            Some(format!("{} {}", escape_controls(&stage.name), format_money(&stage.cost_micros)?))
        };
        let stages: Vec<String> = self.run.stages.iter().filter_map(stage_cost).collect();

        // Omit the breakdown if it would only repeat the total of a whole run with one priced
        // stage.
        let needs_breakdown = stages.len() > 1 || !(stages.is_empty() || self.part.is_empty());
        Some(if needs_breakdown { format!("{total} ({})", stages.join(", ")) } else { total })
    }

    /// Formats the details of each task. In a stage with more than `DETAILED_TASKS_MAX` tasks, only
    /// failed tasks and those with warnings are shown.
    fn details(&self, options: &RenderOptions) -> String {
        let mut out = String::new();
        for stage in &self.run.stages {
            if self.is_whole_sweep(stage) {
                out.push_str(&sweep_details(&self.run, stage));
                continue;
            }

            let needs_attention = |task: &&v1::Task| {
                TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure)
                    || !task.warning.is_empty()
            };
            let detailed: Vec<&v1::Task> = if stage.tasks.len() > DETAILED_TASKS_MAX
                || stage.has_shards && self.part.is_empty()
            {
                stage.tasks.iter().filter(needs_attention).take(DETAILED_TASKS_MAX).collect()
            } else {
                stage.tasks.iter().collect()
            };
            detailed.iter().for_each(|task| out.push_str(&self.task_details(task, options)));

            let omitted = stage.tasks.len() - detailed.len();
            let is_omitted = |task: &&v1::Task| !detailed.iter().any(|shown| shown.key == task.key);
            if let Some(task) = stage.tasks.iter().find(is_omitted) {
                let more = if detailed.is_empty() { "" } else { " more" };
                let tasks = if omitted == 1 { "task" } else { "tasks" };
                out.push_str(&format!(
                    "\n{}: {omitted}{more} {tasks}; `runyard describe {}` shows one in detail, `runyard metrics \
                     {}` shows their metrics\n",
                    escape_controls(&stage.name),
                    escape_controls(&task.key),
                    escape_controls(&self.run.name)
                ));
            }
        }
        out
    }

    fn task_details(&self, task: &v1::Task, options: &RenderOptions) -> String {
        let mut out = String::new();
        let format_pairs = |pairs: Vec<(&String, String)>| {
            let mut pairs: Vec<String> =
                pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
            pairs.sort();
            pairs.join(" ")
        };
        let metrics = task.metrics.iter().map(|(name, value)| (name, number(*value))).collect();
        // The `KEY=VALUE` pairs that the task wrote to `$RUNYARD_OUTPUT`.
        let values = task.values.iter().map(|(name, value)| (name, value.clone())).collect();
        let outputs: Vec<String> = task
            .outputs
            .iter()
            .map(|output| {
                format!(
                    "{} ({}, {})",
                    output.name,
                    bytes(output.bytes),
                    count(output.files, "file")
                )
            })
            .collect();
        let abbreviate = |text: &str| text.chars().take(12).collect::<String>();

        let hides_attempts = task.attempts.len() < 2 && self.part.is_empty();
        let sole_attempt = if hides_attempts { task.attempts.last() } else { None };
        let facts = format_fields(&[
            (
                if task.key.ends_with(".select") { "  selected" } else { "  checks" },
                escape_controls(&task.check_result),
            ),
            ("  warning", escape_controls(&task.warning)),
            ("  checkpoints", sole_attempt.map(describe_checkpoints).unwrap_or_default()),
            ("  metrics", format_pairs(metrics)),
            ("  values", format_pairs(values)),
            ("  outputs", outputs.join(", ")),
            ("  kept", crate::commands::runs::artifacts::describe_kept_files(task)),
            ("  cache", task.cache_reason.clone()),
            ("  content key", abbreviate(&task.content_key)),
            // How far the logs are stored: `none`, `sealing` or `sealed`.
            ("  logs", task.logs.clone()),
        ]);
        let attempts: String = if hides_attempts {
            String::new()
        } else {
            task.attempts.iter().map(|attempt| describe_attempt(attempt, options)).collect()
        };

        if !facts.is_empty() || !attempts.is_empty() {
            out.push_str(&format!("\n{}\n{facts}{attempts}", escape_controls(&task.key)));
        }
        if !task.summary.is_empty() && !self.part.is_empty() {
            out.push('\n');
            task.summary
                .lines()
                .for_each(|line| out.push_str(&format!("  {}\n", escape_controls(line))));
        }
        out
    }
}

fn describe_attempt(attempt: &v1::Attempt, options: &RenderOptions) -> String {
    let state = if attempt.outcome.is_empty() { &attempt.state } else { &attempt.outcome };
    let release_note =
        if attempt.released || attempt.ended_ms == 0 { "" } else { ", devices not released yet" };
    let mut out = format!(
        "  {} {} {} {}{release_note}{}\n",
        glyph(state),
        escape_controls(&attempt.key),
        escape_controls(state),
        duration(options.now_ms, attempt.started_ms, attempt.ended_ms),
        if attempt.reason.is_empty() {
            String::new()
        } else {
            format!(": {}", escape_controls(&attempt.reason))
        },
    );

    let checkpoints = describe_checkpoints(attempt);
    if !checkpoints.is_empty() {
        out.push_str(&format!("      {checkpoints}\n"));
    }

    for worker in &attempt.workers {
        let mut facts = vec![format!("on {}", escape_controls(&worker.node))];
        if let Some(code) = worker.exit_code {
            facts.push(format!("exit {code}"));
        }
        if let Some(signal) = worker.signal {
            facts.push(format!("signal {signal}"));
        }
        if worker.oom {
            facts.push("out of memory".into());
        }
        if worker.memory_peak_bytes > 0 {
            facts.push(format!("peak {}", bytes(worker.memory_peak_bytes)));
        }
        if let Some(share) = worker.share_thousandths {
            facts.push(format!("{} GPU", runyard_output::gpu_amount(share.into())));
        } else if !worker.devices.is_empty() {
            facts.push(count(worker.devices.len() as u64, "GPU"));
        }
        if worker.download.is_some() {
            facts.push(escape_controls(&worker.detail));
        }
        if worker.log_bytes > 0 {
            facts.push(format!("log {}", bytes(worker.log_bytes)));
        }
        out.push_str(&format!("      {}: {}\n", escape_controls(&worker.key), facts.join(", ")));
    }
    out
}

/// Describes the checkpoint that an attempt resumed from, its last checkpoint, and how much work
/// was lost.
fn describe_checkpoints(attempt: &v1::Attempt) -> String {
    let mut facts = Vec::new();
    if let Some(from) = &attempt.from {
        facts.push(format!(
            "resumed from {} of {}",
            escape_controls(&from.step),
            escape_controls(&from.attempt)
        ));
    }
    match &attempt.saved {
        Some(saved) => {
            facts.push(format!(
                "last checkpoint {} at {}",
                escape_controls(&saved.step),
                time(saved.saved_ms)
            ));
        }
        None if attempt.lost_ms.is_some() => facts.push("saved no checkpoint".into()),
        None => {}
    }
    // `duration` treats a start time of 0 as unknown, so shift both ends by 1 ms.
    facts.extend(attempt.lost_ms.map(|ms| format!("{} of work lost", duration(0, 1, ms + 1))));
    facts.join(", ")
}

impl Printable for RunView {
    fn json(&self) -> Result<Value> {
        let mut value = json_of("Run", &self.run)?;
        if let Some(map) = value.as_object_mut() {
            map.insert("api_version".into(), json!("runyard.v1"));
        }
        Ok(value)
    }

    fn names(&self) -> Vec<String> {
        if self.part.is_empty() {
            vec![self.run.name.clone()]
        } else {
            self.tasks().map(|(_, task)| task.key.clone()).collect()
        }
    }

    fn table(&self, options: &RenderOptions) -> Table {
        self.task_table(TaskRows::All, options)
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        Some(self.task_table(TaskRows::Summary, options).markdown(options))
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let header = self.header(options);
        let table = self.task_table(TaskRows::Summary, options).render(options);
        Some(format!("{header}\n{table}{}", self.details(options)))
    }
}

#[cfg(test)]
mod tests;
