//! The output of `runyard sweep show`.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, best_trial_facts, glyph, json_of, number,
    percent,
};
use runyard_proto::v1;
use runyard_text::markdown_facts;
use runyard_types::DurationMs;
use runyard_types::states::TrialStatus;
use serde_json::Value;

use super::HOUR_MS;
use crate::commands::inspect::describe::format_fields;

/// Maximum number of rows in the table of the best so far.
const IMPROVEMENTS_SHOWN: usize = 8;
/// The width in columns of the bar for a parameter with 100% importance.
const BAR_WIDTH: f64 = 20.0;

/// A printable sweep.
#[derive(Debug)]
pub(crate) struct SweepView {
    /// Its list of trials is cut to the limit.
    sweep: v1::Sweep,
    progress: v1::SweepProgress,
    /// The number of trials before the cut.
    trials: usize,
    /// When the first trial started, or 0.
    started_ms: u64,
}

impl SweepView {
    /// Creates a view of a sweep with its `limit` best trials, or all of them.
    pub(crate) fn new(mut sweep: v1::Sweep, limit: Option<usize>) -> Self {
        let starts =
            sweep.trials.iter().map(|trial| trial.started_ms).filter(|started_ms| *started_ms > 0);
        let (trials, started_ms) = (sweep.trials.len(), starts.min().unwrap_or(0));
        sweep.trials.truncate(limit.unwrap_or(trials));
        Self { progress: sweep.progress.clone().unwrap_or_default(), sweep, trials, started_ms }
    }

    fn facts(&self) -> Vec<(&'static str, String)> {
        let (sweep, progress) = (&self.sweep, &self.progress);
        let goal = if progress.goal == "max" { "maximize" } else { "minimize" };
        let which = if progress.summary == "best" { "the best " } else { "" };
        let mut facts = vec![
            ("sweep", sweep.name.clone()),
            ("state", format!("{} {}", glyph(&sweep.state), sweep.state)),
            ("reason", sweep.reason.clone()),
            ("search", format!("{}, to {goal} {which}{}", sweep.method, progress.metric)),
            ("trials", self.trial_counts()),
        ];
        facts.extend(best_trial_facts(progress));
        facts.push(self.time_used());
        facts.retain(|(_, text)| !text.is_empty());
        facts
    }

    fn trial_counts(&self) -> String {
        let v1::SweepProgress { planned, finished, complete, stopped, failed, running, .. } =
            self.progress;
        // `finished` counts trials that ended in any way, `complete` those that ran to a score.
        let abandoned = finished.saturating_sub(complete + stopped + failed);
        let counts = [
            (complete, TrialStatus::Complete.as_str()),
            (stopped, "stopped early"),
            (failed, TrialStatus::Failed.as_str()),
            (abandoned, TrialStatus::Abandoned.as_str()),
        ];
        let counts = counts.iter().filter(|(trials, _)| *trials > 0);
        let counts: Vec<String> =
            counts.map(|(trials, status)| format!("{trials} {status}")).collect();

        let mut text = format!("{finished} of {planned} finished");
        if !counts.is_empty() {
            text.push_str(&format!(" ({})", counts.join(", ")));
        }
        if running > 0 {
            text.push_str(&format!(", {running} running"));
        }
        text
    }

    /// Describes the GPU time that was used and saved, or the trials' duration if they have no GPUs.
    fn time_used(&self) -> (&'static str, String) {
        let sweep = &self.sweep;
        let (label, used, saved) = match (sweep.gpu_ms, self.progress.gpu_ms_budget) {
            (0, None) if sweep.run_ms == 0 => return ("", String::new()),
            (0, None) => {
                let time = |ms| DurationMs(ms).to_string();
                ("trial time", time(sweep.run_ms), time(sweep.run_ms_saved))
            }
            (used, budget) => {
                let with_budget = |budget| format!("{} of {}", hours(used), gpu_hours(budget));
                (
                    "GPU time",
                    budget.map_or_else(|| gpu_hours(used), with_budget),
                    gpu_hours(sweep.gpu_ms_saved),
                )
            }
        };

        match sweep.run_ms_saved.max(sweep.gpu_ms_saved) {
            0 => (label, format!("{used} used")),
            _ => (label, format!("{used} used; early stopping saved about {saved}")),
        }
    }

    fn omitted_note(&self) -> Option<String> {
        let omitted = self.trials - self.sweep.trials.len();
        (omitted > 0).then(|| format!("… and {omitted} more; --all shows every trial"))
    }

    /// Lists the trials that were the best when they finished. Of many, it picks evenly from the
    /// first to the last.
    fn history(&self, options: &RenderOptions) -> Table {
        let score = Column::with_csv_title(&self.progress.metric, "value");
        let columns = [Column::new("AFTER TRIALS"), Column::new("TIME"), score, Column::new("BY")];
        let mut table = Table::new(columns, "");

        let improvements = &self.sweep.history;
        let rows = if options.wide {
            improvements.len()
        } else {
            improvements.len().min(IMPROVEMENTS_SHOWN)
        };
        for best in
            (0..rows).map(|row| &improvements[row * (improvements.len() - 1) / (rows - 1).max(1)])
        {
            table.row([
                Cell::new(best.trials),
                Cell::duration(options, self.started_ms, best.at_ms),
                Cell::new(number(best.value)),
                Cell::new(without_run(&best.task)),
            ]);
        }
        table
    }

    fn importance(&self) -> Table {
        let columns = [Column::new("PARAMETER"), Column::new("SHARE"), Column::new("")];
        let mut table = Table::new(columns, "");
        for parameter in &self.sweep.importance {
            let bar = "█".repeat((parameter.share.clamp(0.0, 1.0) * BAR_WIDTH).round() as usize);
            table.row([
                Cell::new(&parameter.name),
                Cell::new(percent(parameter.share)),
                Cell::new(bar),
            ]);
        }
        table
    }

    fn importance_note(&self) -> Option<String> {
        let note = &self.sweep.importance_note;
        (!note.is_empty()).then(|| format!("\nParameter importance: {note}\n"))
    }

    /// Returns the titled tables that follow the trials, unless they are empty.
    fn sections(&self, options: &RenderOptions) -> impl Iterator<Item = (&'static str, Table)> {
        // Confirmation runs repeat the best trial with fresh seeds, so they need no parameter columns.
        let sections = [
            ("Confirmation runs", self.trial_table(&self.sweep.confirmations, &[], options)),
            ("Best so far", self.history(options)),
            ("Parameter importance", self.importance()),
        ];
        sections.into_iter().filter(|(_, table)| !table.is_empty())
    }

    fn trial_table(
        &self,
        trials: &[v1::Trial],
        params: &[String],
        options: &RenderOptions,
    ) -> Table {
        let score = Column::with_csv_title(&self.progress.metric, "value");
        let mut columns = vec![Column::untruncated("TRIAL"), Column::untruncated("STATUS"), score];
        columns.extend(
            params.iter().map(|name| Column::with_csv_title(name, &format!("params.{name}"))),
        );
        // The table shows the one of these two that is not the score, if it adds anything.
        let adds_nothing = |value_of: fn(&v1::Trial) -> Option<f64>| {
            let mut complete = trials.iter().filter(|trial| trial.status == TrialStatus::Complete);
            complete.all(|trial| value_of(trial).is_none() || value_of(trial) == trial.value)
        };
        columns.extend([
            Column::new("TOOK"),
            Column::wide_only("GPU HOURS"),
            Column::wide_only("STOPPED STEP"),
            Column::wide_only_if("REASON", trials.iter().all(|trial| reason(trial).is_empty())),
            Column::wide_only_if("LAST", adds_nothing(|trial| trial.last_value)),
            Column::wide_only_if("BEST", adds_nothing(|trial| trial.best_value)),
            Column::wide_only_if(
                "SCORED BY",
                trials.iter().all(|trial| trial.score_note.is_empty()),
            ),
        ]);

        let mut table = Table::new(columns, "No trials yet.");
        for trial in trials {
            let step = trial.stopped_step.map(|step| step.to_string()).unwrap_or_default();
            let details = match trial.stopped_step {
                Some(step) if self.progress.counts_reports => format!("report {step}"),
                Some(step) => format!("step {step}"),
                None if trial.cached => "cached".to_owned(),
                None => String::new(),
            };

            let mut cells = vec![
                Cell::with_csv(without_run(&trial.task), &trial.task),
                Cell::state_with_details(&trial.status, &details),
                value_cell(trial.value),
            ];
            let value = |name: &String| trial.params.get(name).map(Cell::new).unwrap_or_default();
            cells.extend(params.iter().map(value));
            cells.extend([
                Cell::duration(options, trial.started_ms, trial.ended_ms),
                Cell::with_csv(hours(trial.gpu_ms), trial.gpu_ms as f64 / HOUR_MS),
                Cell::new(step),
                Cell::lines(reason(trial)),
                value_cell(trial.last_value),
                value_cell(trial.best_value),
                Cell::new(&trial.score_note),
            ]);
            table.row(cells);
        }
        table
    }
}

impl Printable for SweepView {
    fn json(&self) -> Result<Value> {
        json_of("Sweep", &self.sweep)
    }

    fn names(&self) -> Vec<String> {
        self.sweep.trials.iter().map(|trial| trial.task.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        self.trial_table(&self.sweep.trials, &self.sweep.parameters, options)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut text = format_fields(&self.facts());
        if self.trials > 0 {
            text.push_str(&format!("\n{}", self.table(options).render(options)));
        }
        text.extend(self.omitted_note().map(|note| format!("{note}\n")));
        for (title, table) in self.sections(options) {
            text.push_str(&format!("\n{title}:\n{}", table.render(options)));
        }
        text.extend(self.importance_note());
        Some(text)
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        let mut text = markdown_facts(&self.facts());
        if !self.sweep.trials.is_empty() {
            text.push_str(&format!("\n{}", self.table(options).markdown(options)));
        }
        text.extend(self.omitted_note().map(|note| format!("\n{note}\n")));
        for (title, table) in self.sections(options) {
            text.push_str(&format!("\n**{title}**\n\n{}", table.markdown(options)));
        }
        text.extend(self.importance_note());
        Some(text)
    }
}

fn value_cell(value: Option<f64>) -> Cell {
    value.map(|value| Cell::with_csv(number(value), value)).unwrap_or_default()
}

/// Returns why a trial has no score. Empty for one that was stopped early: its status says so.
fn reason(trial: &v1::Trial) -> &str {
    if trial.stopped_step.is_some() && trial.value.is_some() { "" } else { &trial.reason }
}

fn without_run(task: &str) -> &str {
    task.split_once('/').map_or(task, |(_, rest)| rest)
}

fn hours(ms: u64) -> String {
    match ms {
        1..36_000 => "<0.01".to_owned(),
        _ => number((ms as f64 / HOUR_MS * 100.0).round() / 100.0),
    }
}

/// Formats GPU time: `12.5 GPU-hours`.
pub(super) fn gpu_hours(ms: u64) -> String {
    format!("{} GPU-hours", hours(ms))
}

#[cfg(test)]
mod tests;
