//! Reduces a model's results to what one gate reads, so that three large results fit in memory.

use runyard_types::SetMetric;

use super::diff::stand_ins;
use super::input::Side;
use super::selection::{Scores, Source};
use super::spec::GateSpec;
use crate::results::{Results, Table, TableUsage};

impl Side {
    /// Frees the columns and metrics that the gate `spec` does not read. Its decision record stays
    /// the same, but the results no longer suit any other gate or use.
    #[must_use]
    pub fn narrowed_to(mut self, spec: &GateSpec) -> Self {
        if let Ok(Results::Rows(table)) = &mut self.results
            && let Some(usage) = table_usage(spec, table)
        {
            table.narrow_to(&usage);
        }
        self
    }
}

/// Returns `None` if a check's metric is missing, because the explanation needs the whole table.
fn table_usage<'a>(spec: &'a GateSpec, table: &Table) -> Option<TableUsage<'a>> {
    let mut usage = TableUsage::default();
    usage.columns.extend(spec.show.iter().map(String::as_str));
    for check in &spec.checks {
        usage.metrics.push(&check.metric);
        for name in SetMetric::ratio_columns(&check.metric).into_iter().flatten() {
            // A ground truth is summed from its cells.
            let names =
                if table.metric(name).is_some() { &mut usage.metrics } else { &mut usage.columns };
            names.push(name);
        }
        usage.columns.extend(check.by.as_deref());

        // If only one model has a column such as `f1`, the changes still use both models' stand-ins.
        let set_metric = SetMetric::parse(&check.metric);
        usage.metrics.extend(set_metric.iter().flat_map(stand_ins).map(|(name, _)| *name));
        if let Source::Set(metric, _) = Scores::of(table, &check.metric, "model").ok()?.source {
            usage.set_metrics.push(metric);
        }
    }
    Some(usage)
}
