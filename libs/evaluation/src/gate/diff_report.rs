//! Chooses the check by which two results are compared, and describes the comparison as JSON.

use serde_json::{Value, json};

use super::diff::Diff;
use super::diff_slices::SliceChange;
use super::record::DecisionRecord;
use super::spec::CheckSpec;
use crate::results::Table;

impl DecisionRecord {
    /// Returns the named check, or else all checks with the most important first. Returns `None` if
    /// no check has that name.
    pub fn checks_to_diff(&self, name: Option<&str>) -> Option<Vec<&CheckSpec>> {
        let spec = |name: &str| self.spec.checks.iter().find(|check| check.name == name);
        match name {
            Some(name) => spec(name).map(|check| vec![check]),
            None => Some(
                self.checks_by_importance().iter().filter_map(|check| spec(&check.name)).collect(),
            ),
        }
    }
}

impl<'a> Diff<'a> {
    /// Pairs two results on the first of `checks` that has a score per example.
    ///
    /// # Errors
    /// Fails with the first check's problem if there is no such check.
    pub fn first_of(
        candidate: &'a Table,
        baseline: &'a Table,
        checks: &[&'a CheckSpec],
    ) -> Result<(&'a CheckSpec, Self), String> {
        let mut first_problem = None;
        for &check in checks {
            match Self::new(candidate, baseline, check) {
                Ok(diff) => return Ok((check, diff)),
                Err(problem) => first_problem = first_problem.or(Some(problem.to_string())),
            }
        }
        Err(first_problem.unwrap_or_else(|| "the gate has no checks".to_owned()))
    }
}

/// The examples and slices in which a gate's candidate differs from a baseline model.
#[derive(Debug, Clone, Copy)]
pub struct DiffReport<'a> {
    /// The gate's task.
    pub task: &'a str,
    /// The baseline's role: `champion`, or `anchor` for a fixed older version.
    pub role: &'a str,
    /// The names of the baseline model and the candidate.
    pub labels: [&'a str; 2],
    pub check: &'a CheckSpec,
    pub diff: Diff<'a>,
    /// The columns that are shown beside an example.
    pub columns: &'a [String],
    pub slices: &'a [SliceChange],
    /// Maximum length of each list.
    pub limit: usize,
}

impl DiffReport<'_> {
    /// Returns the document that `runyard gate diff` and the HTTP API show.
    pub fn to_json(&self) -> Value {
        let diff = &self.diff;
        let side = |table: &Table, example: usize, score: Option<f64>| {
            let mut cells = table.cells(example);
            cells.retain(|column, _| self.columns.contains(column));
            json!({ "score": score, "columns": cells })
        };

        let mut items = Vec::new();
        for (change, entries) in diff.lists(self.limit) {
            items.extend(entries.iter().map(|entry| {
                json!({
                    "id": diff.candidate.table.id(entry.example),
                    "change": change,
                    "baseline": diff.has_baseline().then(|| side(diff.baseline.table, entry.example, entry.baseline)),
                    "candidate": side(diff.candidate.table, entry.example, entry.candidate),
                })
            }));
        }

        json!({
            "api_version": "runyard.v1",
            "task": self.task,
            "against": self.role,
            "baseline": diff.has_baseline().then_some(self.labels[0]),
            "candidate": self.labels[1],
            "check": self.check.name,
            "metric": self.check.metric,
            // The per-example score's name, its better direction, and whether it is a proportion.
            "score": diff.score(),
            "goal": diff.goal(),
            "is_share": diff.is_share(),
            "counts": diff.has_baseline().then(|| diff.counts()),
            "items": items,
            "slices": self.slices.iter().take(self.limit).collect::<Vec<_>>(),
        })
    }
}
