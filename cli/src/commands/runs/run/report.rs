//! The report on a run, suitable for a pull request: gate verdicts, cost, cache hits and
//! lineage.

use std::borrow::Cow;
use std::time::Duration;

use runyard_client::Client;
use runyard_errors::{CliErrorKind, Result};
use runyard_output::{
    Printable, RenderOptions, Table, best_trial_facts, bytes, describe_sweep_progress, duration,
    escape_markdown as escape, format_money, glyph, join_lines, json_of, number, task_state_label,
};
use runyard_proto::v1;
use runyard_text::{disarm_commands, markdown_facts, markdown_table};
use runyard_types::states::TaskStatus;
use serde_json::{Value, json};

use super::failure_logs::{self, FailureLogTail};
use crate::commands::inspect::describe::{RunView, short_commit, task_rows, trigger_facts};

/// How long the report on an unfinished run waits for the coordinator.
const UNFINISHED_REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A run with its gate decisions and failure logs.
pub(super) struct RunReport {
    run: v1::Run,
    gates: Vec<v1::GateView>,
    /// The last log lines of failed tasks.
    log_tails: Vec<FailureLogTail>,
}

/// Fetches the decisions of the run's gates.
pub(super) async fn fetch_gates(client: &Client, run: &v1::Run) -> Result<Vec<v1::GateView>> {
    let mut gates = Vec::new();
    let stages = run.stages.iter().filter(|stage| stage.kind == "gate");
    for stage in stages.filter(|stage| stage.state != TaskStatus::Skipped) {
        match client.get_gate(&format!("{}/{}", run.name, stage.name)).await {
            Ok(gate) => gates.push(gate),
            // A gate that was never reached has no decision.
            Err(error) if error.kind == CliErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(gates)
}

impl RunReport {
    /// Fetches the gates' decisions and the last log lines of failed tasks.
    pub(super) async fn collect(client: &Client, run: v1::Run) -> Result<Self> {
        let gates = fetch_gates(client, &run).await?;
        let log_tails = failure_logs::collect(client, &run).await;
        Ok(Self { run, gates, log_tails })
    }

    /// Returns the report on a run that is no longer followed. The cause may be a lost connection, so the
    /// report does without the gates and logs if they cannot be fetched.
    pub(super) async fn of_unfinished(client: &Client, run: v1::Run) -> Self {
        let collecting = Box::pin(Self::collect(client, run.clone()));
        match tokio::time::timeout(UNFINISHED_REPORT_TIMEOUT, collecting).await {
            Ok(Ok(report)) => report,
            Ok(Err(_)) | Err(_) => Self { run, gates: Vec::new(), log_tails: Vec::new() },
        }
    }

    fn trigger(&self) -> String {
        let lines = markdown_facts(&trigger_facts(&self.run));
        if lines.is_empty() { lines } else { format!("\n{lines}") }
    }

    fn verdicts(&self) -> String {
        let mut out = String::new();
        for gate in &self.gates {
            // The verdict is the checks' result; the decision, such as `promoted`, follows it.
            let decision = if gate.decision.is_empty() { &gate.verdict } else { &gate.decision };
            let reason: String = match gate.reason.lines().count() {
                0 => String::new(),
                1 => format!(": {}", escape(&gate.reason)),
                _ => gate.reason.lines().map(|line| format!("\n- {}", escape(line))).collect(),
            };

            out.push_str(&format!(
                "\n### {} {} {}{reason}\n",
                glyph(decision),
                escape(&gate.task),
                escape(decision)
            ));
            if !gate.markdown.is_empty() {
                // The coordinator rendered and escaped this Markdown.
                out.push_str(&format!("\n{}\n", gate.markdown.trim()));
            }
        }
        out
    }

    fn sweeps(&self) -> String {
        let mut out = String::new();
        for stage in self.run.stages.iter().filter(|stage| !stage.tasks.is_empty()) {
            let Some(sweep) = &stage.sweep else { continue };
            let name = format!("{}/{}", self.run.name, stage.name);
            out.push_str(&format!(
                "\n### Sweep {}: {}\n\n",
                escape(&name),
                describe_sweep_progress(sweep)
            ));
            out.push_str(&markdown_facts(&best_trial_facts(sweep)));
            out.push_str(&format!("- **trials**: `runyard sweep show {name}`\n"));
        }
        out
    }

    fn stages(&self, options: &RenderOptions) -> String {
        let rows = self.tasks().map(|(stage, task)| {
            let mut metrics: Vec<String> = task
                .metrics
                .iter()
                .map(|(name, value)| format!("{name} {}", number(*value)))
                .collect();
            metrics.sort();
            metrics.truncate(6);
            let name = task.key.split_once('/').map_or(stage.name.as_str(), |(_, rest)| rest);
            let label =
                if task.label.is_empty() { String::new() } else { format!(" {}", task.label) };
            let cached = if task.cached { ", from the cache" } else { "" };
            let state = task_state_label(&task);

            [
                format!("{name}{label}"),
                format!("{} {state}{cached}", glyph(state)),
                duration(options.now_ms, task.started_ms, task.ended_ms),
                metrics.join(", "),
            ]
        });
        format!("\n{}", markdown_table(&["Stage", "Result", "Took", "Metrics"], rows))
    }

    fn failures(&self) -> String {
        let mut out = String::new();
        for (stage, task) in self.tasks() {
            let reason = if task.reason.is_empty() { &stage.reason } else { &task.reason };
            if TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure)
                && !reason.is_empty()
            {
                let reason = escape(&join_lines(reason));
                out.push_str(&format!("\n- **{}**: {reason}", escape(&task.key)));
                let trial = stage.sweep.as_ref().and(failure_logs::failed_tasks(stage).next());
                let key = trial.map_or(&task.key, |trial| &trial.key);
                let log_tail = self.log_tails.iter().find(|log_tail| log_tail.task == *key);
                out.push_str(&log_tail.map(FailureLogTail::markdown).unwrap_or_default());
            }
        }
        if out.is_empty() { out } else { format!("\n**Failures**\n{out}\n") }
    }

    fn cost(&self, options: &RenderOptions) -> String {
        let run = &self.run;
        let cached: Vec<_> = self.tasks().filter(|(_, task)| task.cached).collect();
        let price =
            format_money(&run.cost_micros).map(|price| format!("{price}, ")).unwrap_or_default();
        // `duration` treats a start time of 0 as unknown, so both ends are shifted by 1 ms.
        let mut out = format!(
            "\n**Cost**: {price}{} of GPU time, {} of CPU time, {} of wall-clock time.\n",
            duration(0, 1, run.device_ms + 1),
            duration(0, 1, run.cpu_ms + 1),
            duration(options.now_ms, super::attach::start_time_ms(run), run.ended_ms)
        );

        if !cached.is_empty() {
            out.push_str("\n**From the cache**:\n\n");
            for (_, task) in cached {
                out.push_str(&format!("- {}: {}\n", escape(&task.key), escape(&task.cache_reason)));
            }
        }
        out
    }

    fn lineage(&self) -> String {
        let run = &self.run;
        let git = run.git.clone().unwrap_or_default();
        let abbreviate = |digest: &str| digest.chars().take(12).collect::<String>();

        let mut facts = vec![format!("run {}", escape(&run.name))];
        if !git.commit.is_empty() {
            let branch = format!("commit {} on {}", short_commit(&git), git.branch);
            facts.push(format!("{} ({})", escape(&branch), escape(&git.subject)));
        }
        if !run.reuses.is_empty() {
            facts.push(format!("reuses results of {}", escape(&run.reuses)));
        }
        if !run.resumed_from.is_empty() {
            facts.push(format!("resumed from {}", escape(&run.resumed_from)));
        }
        if !run.code_root.is_empty() {
            facts.push(format!("code {}", abbreviate(&run.code_root)));
        }
        let mut params: Vec<String> =
            run.params.iter().map(|(name, value)| format!("{name}={value}")).collect();
        params.sort();
        if !params.is_empty() {
            facts.push(format!("parameters {}", escape(&params.join(" "))));
        }

        for (_, task) in self.tasks() {
            for output in &task.outputs {
                facts.push(format!(
                    "{} {} ({})",
                    escape(&format!("{}:{}", task.key, output.name)),
                    abbreviate(&output.root),
                    bytes(output.bytes)
                ));
            }
        }
        // `record` is the digest of the stored decision.
        for gate in self.gates.iter().filter(|gate| !gate.record.is_empty()) {
            facts.push(format!("decision record {}", abbreviate(&gate.record)));
        }

        let lines: String = facts.iter().map(|fact| format!("- {fact}\n")).collect();
        format!("\n<details><summary>Lineage</summary>\n\n{lines}\n</details>\n")
    }

    /// Returns the run's tasks, with one in place of the trials of each sweep.
    fn tasks(&self) -> impl Iterator<Item = (&v1::Stage, Cow<'_, v1::Task>)> {
        self.run.stages.iter().flat_map(|stage| {
            task_rows(&self.run, stage).into_iter().map(move |task| (stage, task))
        })
    }
}

impl Printable for RunReport {
    fn json(&self) -> Result<Value> {
        let mut value = RunView::new(self.run.clone()).json()?;
        if let Some(map) = value.as_object_mut() {
            let gates = self.gates.iter().map(|gate| json_of("GateView", gate));
            map.insert("gates".into(), json!(gates.collect::<Result<Vec<_>>>()?));
        }
        Ok(value)
    }

    fn names(&self) -> Vec<String> {
        vec![self.run.name.clone()]
    }

    fn table(&self, options: &RenderOptions) -> Table {
        RunView::new(self.run.clone()).table(options)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut text = RunView::new(self.run.clone()).text(options)?;
        for gate in &self.gates {
            let mut gate = gate.clone();
            if gate.approver.is_empty() {
                // The table of stages has the gate's summary.
                gate.reason.clear();
            }
            let gate_text = crate::commands::models::gate::GateOutput(gate).text(options)?;
            text.push_str(&format!("\n{gate_text}"));
        }
        text.extend(self.log_tails.iter().map(FailureLogTail::text));
        Some(text)
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        let run = &self.run;
        let reason = if run.reason.is_empty() {
            String::new()
        } else {
            format!(": {}", escape(&runyard_output::run_reason_label(run)))
        };
        let state = if run.awaits_person { "waiting" } else { &run.state };
        // As a pull request comment, the report must have no line that reads as a command.
        Some(disarm_commands(&format!(
            "## {} {} {}{reason}\n{}{}{}{}{}{}{}",
            glyph(state),
            escape(&run.name),
            escape(state),
            self.trigger(),
            self.verdicts(),
            self.failures(),
            self.sweeps(),
            self.stages(options),
            self.cost(options),
            self.lineage()
        )))
    }
}

#[cfg(test)]
mod tests;
