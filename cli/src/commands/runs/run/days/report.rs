//! What became of each day of `runyard run --days`.

use std::collections::{BTreeMap, BTreeSet};

use runyard_client::is_finished;
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, run_reason_label, run_state_label,
};
use runyard_pipeline::Day;
use runyard_proto::v1;
use runyard_types::states::{RunOutcome, RunState};
use serde_json::{Value, json};

use crate::commands::runs::run::failure_logs::failed_tasks;

/// Maximum number of different warnings after the table.
const WARNINGS_MAX: usize = 10;

pub(super) enum DayOutcome {
    /// The run, as it was last seen.
    Submitted(Box<v1::Run>),
    /// Why the day has no run.
    NotSubmitted(String),
}

#[derive(Default)]
pub(super) struct RangeReport {
    pub(super) days: BTreeMap<Day, DayOutcome>,
}

pub(super) fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// Returns the reason of the first task that failed the run, or else the run's own.
fn describe_reason(run: &v1::Run) -> String {
    let has_failed = run.state == RunState::Failed || run.state == RunState::Error;
    if has_failed && run.outcome != RunOutcome::Rejected {
        for stage in &run.stages {
            if let Some(task) = failed_tasks(stage).find(|task| !task.reason.is_empty()) {
                return format!("{}: {}", stage.name, first_line(&task.reason));
            }
        }
    }
    run_reason_label(run)
}

impl DayOutcome {
    fn warnings(&self) -> Vec<String> {
        let Self::Submitted(run) = self else { return Vec::new() };
        let mut warnings = run.alias_warnings.clone();
        for stage in &run.stages {
            let tasks = stage.tasks.iter().filter(|task| !task.warning.is_empty());
            warnings.extend(tasks.map(|task| format!("{}: {}", stage.name, task.warning)));
        }
        warnings
    }

    /// Returns the run's name, its state and the reason.
    fn columns(&self) -> (&str, &str, String) {
        match self {
            Self::NotSubmitted(reason) => ("", "failed", reason.clone()),
            Self::Submitted(run) if run.awaits_person => {
                let reason = match run.waiting_for.as_str() {
                    "" => "it needs an approval".to_owned(),
                    hold => format!("waiting for {hold}"),
                };
                (run.name.as_str(), "waiting", reason)
            }
            Self::Submitted(run) => (run.name.as_str(), run_state_label(run), describe_reason(run)),
        }
    }

    fn is_unfinished(&self) -> bool {
        matches!(self, Self::Submitted(run) if !is_finished(&run.state))
    }

    /// A day whose release has given way to a later one has not failed.
    fn has_failed(&self) -> bool {
        let Self::Submitted(run) = self else { return true };
        is_finished(&run.state)
            && run.state != RunState::Succeeded
            && run.outcome != RunOutcome::Superseded
    }
}

impl RangeReport {
    /// Returns the stages' warnings. Of those that differ only in numbers, the earliest day's stands for all.
    pub(super) fn warning_summary(&self) -> Vec<String> {
        let mut groups: BTreeMap<String, (String, BTreeSet<Day>)> = BTreeMap::new();
        for (day, outcome) in &self.days {
            for warning in outcome.warnings() {
                let wording = warning.replace(|c: char| c.is_ascii_digit(), "");
                let (_, days) = groups
                    .entry(wording)
                    .or_insert_with(|| (format!("{day}: {warning}"), BTreeSet::new()));
                days.insert(*day);
            }
        }

        let mut lines =
            Vec::from_iter(groups.into_values().map(|(first, days)| match days.len() - 1 {
                0 => first,
                others => format!("{first} (similar on {})", count(others as u64, "later day")),
            }));
        lines.sort();
        if lines.len() > WARNINGS_MAX {
            lines.truncate(WARNINGS_MAX);
            lines.push("there are more warnings; `runyard describe RUN` shows a day's".to_owned());
        }
        lines
    }

    /// Returns an error that names the failed days, or else the unfinished ones.
    pub(super) fn exit_outcome(&self, param: &str) -> Result<ExitOutcome> {
        let days_that = |has_property: fn(&DayOutcome) -> bool| {
            let days = self.days.iter().filter(|(_, outcome)| has_property(outcome));
            Vec::from_iter(days.map(|(day, _)| day.to_string()))
        };
        let total = count(self.days.len() as u64, "day");

        let failed = days_that(DayOutcome::has_failed);
        if let Some(first) = failed.first() {
            let message = format!("{} of {total} failed: {}", failed.len(), failed.join(", "));
            return Err(CliError::failed(message).help(format!(
                "`runyard why RUN` gives the cause; to run a day again, use `--days {param}={first}`"
            )));
        }

        let unfinished = days_that(DayOutcome::is_unfinished);
        if unfinished.is_empty() {
            return Ok(ExitOutcome::OK);
        }
        let message =
            format!("{} of {total} did not finish: {}", unfinished.len(), unfinished.join(", "));
        Err(CliError::new(CliErrorKind::Pending, message)
            .help("`runyard why RUN` says what a run waits for"))
    }
}

impl Printable for RangeReport {
    fn json(&self) -> Result<Value> {
        let items = Vec::from_iter(self.days.iter().map(|(day, outcome)| {
            let (run, state, reason) = outcome.columns();
            let (day, warnings) = (day.to_string(), outcome.warnings());
            json!({ "day": day, "run": run, "state": state, "reason": reason, "warnings": warnings })
        }));
        Ok(json!({ "index": 0, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        let names = self.days.values().map(|outcome| outcome.columns().0);
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut table = Table::new(["DAY", "RUN", "STATE", "REASON"].map(Column::new), "No days.");
        for (day, outcome) in &self.days {
            let (run, state, reason) = outcome.columns();
            table.row([Cell::new(day), Cell::new(run), Cell::new(state), Cell::new(reason)]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_show_their_tasks_reason_and_share_a_warning() {
        let mut report = RangeReport::default();
        for day in ["2026-03-01", "2026-03-02", "2026-03-03"] {
            let task = v1::Task {
                state: "failed".into(),
                reason: "no data\ndetails".into(),
                warning: format!("since {day}"),
                ..Default::default()
            };
            let stages =
                vec![v1::Stage { name: "score".into(), tasks: vec![task], ..Default::default() }];
            let run = v1::Run { state: "failed".into(), stages, ..Default::default() };
            let outcome = DayOutcome::Submitted(Box::new(run));
            assert_eq!(outcome.columns().2, "score: no data");
            report.days.insert(day.parse().expect("a date"), outcome);
        }
        assert_eq!(
            report.warning_summary(),
            ["2026-03-01: score: since 2026-03-01 (similar on 2 later days)"]
        );
    }

    #[test]
    fn day_behind_a_waiting_one_names_that_run() {
        for (hold, reason) in [("", "it needs an approval"), ("m-1", "waiting for m-1")] {
            let run =
                v1::Run { awaits_person: true, waiting_for: hold.into(), ..Default::default() };
            assert_eq!(DayOutcome::Submitted(Box::new(run)).columns().2, reason);
        }
    }

    #[test]
    fn failed_day_outranks_a_waiting_one_and_a_superseded_one_is_no_failure() {
        let mut report = RangeReport::default();
        for (day, state, outcome, expected) in [
            ("2026-03-01", "succeeded", "", None),
            ("2026-03-02", "cancelled", "superseded", None),
            ("2026-03-03", "running", "", Some(CliErrorKind::Pending)),
            ("2026-03-04", "cancelled", "", Some(CliErrorKind::Failed)),
        ] {
            let run =
                v1::Run { state: state.into(), outcome: outcome.into(), ..Default::default() };
            report.days.insert(day.parse().expect("a date"), DayOutcome::Submitted(Box::new(run)));

            let error = report.exit_outcome("day").err();
            assert!(error.iter().all(|error| error.message().ends_with(day)));
            assert_eq!(error.map(|error| error.kind), expected);
        }
    }
}
