//! Detail view of a run, or of one of its stages or tasks.

use std::borrow::Cow;

use runyard_client::RunTarget;
use runyard_errors::{CliError, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, duration, energy, format_money,
    glyph, json_of, number, plain, time,
};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::sweep::{listed_tasks, sweep_details};
use super::{fields, git_line, trigger_facts};

/// Maximum number of tasks per stage that are shown in detail.
const TOLD_MAX: usize = 8;

/// Printable details of a run, filtered to the selected stage or task.
#[derive(Debug)]
pub(crate) struct RunView {
    run: v1::Run,
    /// The selected stage or task; empty for the whole run.
    part: String,
}

/// Returns the abbreviated commit hash, followed by `+` if the working tree was dirty.
pub(crate) fn commit(git: &v1::Git) -> String {
    let short: String = git.commit.chars().take(8).collect();
    if git.dirty && !short.is_empty() { format!("{short}+") } else { short }
}

impl RunView {
    /// Creates a view of the whole run.
    pub(crate) fn new(run: v1::Run) -> Self {
        Self { run, part: String::new() }
    }

    /// Creates a view of the stage or task that `target` names. Fails if the run has no such task.
    pub(crate) fn part(mut run: v1::Run, target: &RunTarget) -> Result<Self> {
        if target.rest.is_empty() {
            return Ok(Self::new(run));
        }
        for stage in &mut run.stages {
            if Some(stage.name.as_str()) != target.stage() {
                stage.tasks.clear();
            }
            stage.tasks.retain(|task| target.covers(&task.key));
        }
        // A sweep has no tasks until it starts.
        let is_named_sweep = |stage: &v1::Stage| stage.sweep.is_some() && stage.name == target.rest;
        run.stages.retain(|stage| !stage.tasks.is_empty() || is_named_sweep(stage));
        match run.stages.is_empty() {
            true => Err(CliError::not_found(format!("`{}` not found", target.key()))
                .help(format!("`runyard describe {}` shows its stages", target.run))),
            false => Ok(Self { run, part: target.rest.clone() }),
        }
    }

    fn tasks(&self) -> impl Iterator<Item = (&v1::Stage, &v1::Task)> {
        self.run.stages.iter().flat_map(|stage| stage.tasks.iter().map(move |task| (stage, task)))
    }

    /// Returns whether a stage is a sweep that is shown as a whole, rather than by one of its trials.
    fn is_whole_sweep(&self, stage: &v1::Stage) -> bool {
        stage.sweep.is_some() && (self.part.is_empty() || self.part == stage.name)
    }

    fn rows(&self) -> impl Iterator<Item = (&v1::Stage, Cow<'_, v1::Task>)> {
        self.run.stages.iter().flat_map(|stage| {
            let tasks = match self.is_whole_sweep(stage) {
                true => listed_tasks(&self.run, stage),
                false => stage.tasks.iter().map(Cow::Borrowed).collect(),
            };
            tasks.into_iter().map(move |task| (stage, task))
        })
    }

    fn head(&self, look: &RenderOptions) -> String {
        let run = &self.run;
        let git = run.git.clone().unwrap_or_default();
        let mut params: Vec<String> = run.params.iter().map(|(k, v)| format!("{k}={v}")).collect();
        params.sort();
        let spent = |ms: u64, what: &str| {
            (ms > 0).then(|| format!("{} of {what} time", duration(0, 1, ms + 1)))
        };
        let energy = run.energy_joules.map(|joules| energy(joules as f64));
        let cost = [self.price(), spent(run.device_ms, "GPU"), energy, spent(run.cpu_ms, "CPU")];
        let cost: Vec<String> = cost.into_iter().flatten().collect();
        let mut pairs = vec![
            ("run", run.name.clone()),
            ("state", format!("{} {}", glyph(&run.state), run.state)),
            ("outcome", run.outcome.clone()),
            ("reason", run.reason.clone()),
        ];
        pairs.extend(trigger_facts(run));
        pairs.extend([
            ("created", time(run.created_ms)),
            ("took", duration(look.now_ms, run.started_ms, run.ended_ms)),
            ("by", run.principal.clone()),
            ("again", run.again.clone()),
            ("commit", git_line(&git)),
            ("params", params.join(" ")),
            ("cost", cost.join(", ")),
            ("uid", run.uid.clone()),
        ]);
        fields(&pairs)
    }

    /// Formats the cost of the run's GPU time, in total and per stage. Returns `None` if no node
    /// has an hourly price.
    fn price(&self) -> Option<String> {
        let all = format_money(&self.run.cost_micros)?;
        let stage = |stage: &v1::Stage| {
            Some(format!("{} {}", plain(&stage.name), format_money(&stage.cost_micros)?))
        };
        let stages: Vec<String> = self.run.stages.iter().filter_map(stage).collect();
        // Omit the breakdown if it would only repeat the total of a whole run with one priced
        // stage.
        let is_news = stages.len() > 1 || !(stages.is_empty() || self.part.is_empty());
        Some(if is_news { format!("{all} ({})", stages.join(", ")) } else { all })
    }

    /// Formats the details of each task. In a stage with more than `TOLD_MAX` tasks, only failed
    /// tasks and those with warnings are shown.
    fn detail(&self, look: &RenderOptions) -> String {
        let mut out = String::new();
        for stage in &self.run.stages {
            if self.is_whole_sweep(stage) {
                out.push_str(&sweep_details(&self.run, stage));
                continue;
            }
            let asks = |task: &&v1::Task| {
                matches!(task.state.as_str(), "failed" | "error") || !task.warning.is_empty()
            };
            let told: Vec<&v1::Task> = match stage.tasks.len() > TOLD_MAX {
                true => stage.tasks.iter().filter(asks).take(TOLD_MAX).collect(),
                false => stage.tasks.iter().collect(),
            };
            told.iter().for_each(|task| out.push_str(&self.task(task, look)));
            let left = stage.tasks.len() - told.len();
            let untold = |task: &&v1::Task| !told.iter().any(|one| one.key == task.key);
            if let Some(task) = stage.tasks.iter().find(untold) {
                let more = if told.is_empty() { "" } else { " more" };
                let tasks = if left == 1 { "task" } else { "tasks" };
                out.push_str(&format!(
                    "\n{}: {left}{more} {tasks}; `runyard describe {}` shows one in detail, `runyard metrics \
                     {}` shows their metrics\n",
                    plain(&stage.name),
                    plain(&task.key),
                    plain(&self.run.name)
                ));
            }
        }
        out
    }

    fn task(&self, task: &v1::Task, look: &RenderOptions) -> String {
        let mut out = String::new();
        let pairs = |all: Vec<(&String, String)>| {
            let mut all: Vec<String> =
                all.iter().map(|(name, value)| format!("{name}={value}")).collect();
            all.sort();
            all.join(" ")
        };
        let metrics = task.metrics.iter().map(|(name, value)| (name, number(*value))).collect();
        let values = task.values.iter().map(|(name, value)| (name, value.clone())).collect();
        let outputs: Vec<String> = task
            .outputs
            .iter()
            .map(|o| format!("{} ({}, {})", o.name, bytes(o.bytes), count(o.files, "file")))
            .collect();
        let short = |text: &str| text.chars().take(12).collect::<String>();
        let single = task.attempts.len() < 2 && self.part.is_empty();
        let only = task.attempts.last().filter(|_| single);
        let said = fields(&[
            ("  warning", plain(&task.warning)),
            ("  checkpoints", only.map(checkpoints).unwrap_or_default()),
            ("  metrics", pairs(metrics)),
            ("  values", pairs(values)),
            ("  outputs", outputs.join(", ")),
            ("  cache", task.cache_reason.clone()),
            ("  content key", short(&task.content_key)),
            ("  logs", task.logs.clone()),
        ]);
        let attempts: String = match single {
            true => String::new(),
            false => task.attempts.iter().map(|a| attempt(a, look)).collect(),
        };
        if !said.is_empty() || !attempts.is_empty() {
            out.push_str(&format!("\n{}\n{said}{attempts}", plain(&task.key)));
        }
        if !task.summary.is_empty() && !self.part.is_empty() {
            out.push('\n');
            task.summary.lines().for_each(|line| out.push_str(&format!("  {}\n", plain(line))));
        }
        out
    }
}

fn attempt(attempt: &v1::Attempt, look: &RenderOptions) -> String {
    let state = if attempt.outcome.is_empty() { &attempt.state } else { &attempt.outcome };
    let held = match attempt.released || attempt.ended_ms == 0 {
        true => "",
        false => ", devices not released yet",
    };
    let mut out = format!(
        "  {} {} {} {}{held}{}\n",
        glyph(state),
        plain(&attempt.key),
        plain(state),
        duration(look.now_ms, attempt.started_ms, attempt.ended_ms),
        if attempt.reason.is_empty() {
            String::new()
        } else {
            format!(": {}", plain(&attempt.reason))
        },
    );
    let said = checkpoints(attempt);
    if !said.is_empty() {
        out.push_str(&format!("      {said}\n"));
    }
    for worker in &attempt.workers {
        let mut said = vec![format!("on {}", plain(&worker.node))];
        if let Some(code) = worker.exit_code {
            said.push(format!("exit {code}"));
        }
        if let Some(signal) = worker.signal {
            said.push(format!("signal {signal}"));
        }
        if worker.oom {
            said.push("out of memory".into());
        }
        if worker.memory_peak_bytes > 0 {
            said.push(format!("peak {}", bytes(worker.memory_peak_bytes)));
        }
        if let Some(share) = worker.share_thousandths {
            said.push(format!("{} GPU", runyard_output::gpu_amount(share.into())));
        } else if !worker.devices.is_empty() {
            said.push(count(worker.devices.len() as u64, "GPU"));
        }
        if worker.log_bytes > 0 {
            said.push(format!("log {}", bytes(worker.log_bytes)));
        }
        out.push_str(&format!("      {}: {}\n", plain(&worker.key), said.join(", ")));
    }
    out
}

/// Describes the checkpoint that an attempt resumed from, its last checkpoint, and how much work
/// was lost.
fn checkpoints(attempt: &v1::Attempt) -> String {
    let mut said = Vec::new();
    if let Some(from) = &attempt.from {
        said.push(format!("resumed from {} of {}", plain(&from.step), plain(&from.attempt)));
    }
    match &attempt.saved {
        Some(saved) => {
            said.push(format!(
                "last checkpoint {} at {}",
                plain(&saved.step),
                time(saved.saved_ms)
            ));
        }
        None if attempt.lost_ms.is_some() => said.push("saved no checkpoint".into()),
        None => {}
    }
    // `duration` treats a start time of 0 as unknown, so shift both ends by 1 ms.
    said.extend(attempt.lost_ms.map(|ms| format!("{} of work lost", duration(0, 1, ms + 1))));
    said.join(", ")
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
        match self.part.is_empty() {
            true => vec![self.run.name.clone()],
            false => self.tasks().map(|(_, task)| task.key.clone()).collect(),
        }
    }

    fn table(&self, look: &RenderOptions) -> Table {
        let columns = [
            Column::new("TASK"),
            Column::new("STATE"),
            Column::new("TOOK"),
            Column::new("NODE"),
            Column::new("TRY"),
            Column::new("REASON"),
            Column::wide("KIND"),
            Column::wide("LABEL"),
            Column::wide("NEEDS"),
        ];
        let mut table = Table::new(columns, "The run has no stages.");
        for (stage, task) in self.rows() {
            let name = task.key.split_once('/').map_or(task.key.as_str(), |(_, rest)| rest);
            let label =
                if task.label.is_empty() { String::new() } else { format!(" {}", task.label) };
            let last = task.attempts.last();
            let nodes: Vec<&str> = last
                .map(|attempt| attempt.workers.iter().map(|w| w.node.as_str()).collect())
                .unwrap_or_default();
            let is_trial = !task.trial.is_empty();
            let state = if is_trial { &task.trial } else { &task.state };
            let is_own = is_trial || !task.reason.is_empty();
            let reason = if is_own { &task.reason } else { &stage.reason };
            table.row([
                Cell::new(format!("{name}{label}")),
                Cell::state_with_details(state, if task.cached { "cached" } else { "" }),
                Cell::duration(look, task.started_ms, task.ended_ms),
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

    fn text(&self, look: &RenderOptions) -> Option<String> {
        let head = self.head(look);
        let table = self.table(look).render(look);
        Some(format!("{head}\n{table}{}", self.detail(look)))
    }
}

#[cfg(test)]
mod tests;
