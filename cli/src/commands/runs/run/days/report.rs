//! What became of each day of `runyard run --days`.

use std::collections::BTreeMap;

use runyard_client::is_finished;
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, run_reason_label, run_state_label,
    stages_awaiting_approval,
};
use runyard_pipeline::Day;
use runyard_proto::v1;
use runyard_types::states::{GateStatus, RunOutcome, RunState};
use serde_json::{Value, json};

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

/// Returns whether a stage or a verdict of the run waits for an approval.
pub(super) fn awaits_person(run: &v1::Run) -> bool {
    let has_waiting_gate = run.gate.as_ref().is_some_and(|it| it.decision == GateStatus::Waiting);
    !is_finished(&run.state) && (has_waiting_gate || stages_awaiting_approval(run).next().is_some())
}

impl DayOutcome {
    /// Returns the run's name, its state and the reason.
    fn columns(&self) -> (&str, &str, String) {
        match self {
            Self::NotSubmitted(reason) => ("", "failed", reason.clone()),
            Self::Submitted(run) if awaits_person(run) => {
                (run.name.as_str(), "waiting", "it needs an approval".to_owned())
            }
            Self::Submitted(run) => {
                (run.name.as_str(), run_state_label(run), run_reason_label(run))
            }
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
            json!({ "day": day.to_string(), "run": run, "state": state, "reason": reason })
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
