//! Frees the parts of a table that a gate does not read.

use std::collections::BTreeSet;

use runyard_types::SetMetric;

use super::roles::Role;
use super::table::Table;

/// What is read from a table. Names are spelled as in a gate.
#[derive(Debug, Default)]
pub(crate) struct TableUsage<'a> {
    pub(crate) metrics: Vec<&'a str>,
    pub(crate) set_metrics: Vec<SetMetric>,
    pub(crate) columns: Vec<&'a str>,
}

impl Table {
    /// Frees all metrics, predictions and cells outside `usage`. The digests stay those of the whole
    /// table.
    pub(crate) fn narrow_to(&mut self, usage: &TableUsage<'_>) {
        // The digests are stored when they are first computed.
        self.digest();

        let matches = usage.metrics.iter().flat_map(|name| self.matches(name));
        let used_metrics: BTreeSet<String> = matches.map(str::to_owned).collect();
        self.metrics.retain(|name, _| used_metrics.contains(name));

        // An unused column keeps its name, for the message that lists the available ones.
        for column in &mut self.rows.columns {
            let is_used = usage.columns.iter().any(|name| {
                column.by_file.values().any(|(spelling, _)| spelling.eq_ignore_ascii_case(name))
                    || Role::from_key(name).is_some_and(|role| column.role == Some(role))
            });
            if !is_used {
                column.by_file.clear();
                self.slice_columns.remove(&column.name);
            }
        }

        if usage.set_metrics.is_empty() {
            self.derived.predictions = Err("the predictions were not kept".to_owned());
        } else if usage.set_metrics.iter().all(reads_only_labels)
            && let Ok(predictions) = &mut self.derived.predictions
        {
            predictions.scores = Vec::new();
            predictions.numeric_columns = None;
        }
    }
}

fn reads_only_labels(metric: &SetMetric) -> bool {
    metric.traits().input == runyard_types::MetricInput::Classes
}
