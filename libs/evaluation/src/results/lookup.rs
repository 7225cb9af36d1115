//! Finds the metric or column that a check names, or explains why there is none.

use super::categories::Categories;
use super::columns::CellCounts;
use super::flat::FlatMetrics;
use super::roles::Role;
use super::rows::Column;
use super::table::{Metric, Origin, Table};
use super::{lm_eval, slices, win_rate};

const NAMES_SHOWN_MAX: usize = 30;

/// Returns the per-example metric whose mean has this name.
pub(super) fn resolve_metric_alias(name: &str) -> Option<&'static str> {
    let aliases = [("accuracy", "correct"), ("mae", "absolute_error"), ("mse", "squared_error")];
    aliases
        .into_iter()
        .find(|(alias, _)| alias.eq_ignore_ascii_case(name))
        .map(|(_, metric)| metric)
}

impl Table {
    /// Returns why the predictions give no `correct`, if they do not.
    pub(crate) fn no_correct_reason(&self) -> Option<&str> {
        self.derived.no_correct_reason.as_deref()
    }

    /// Looks up a metric by name. `accuracy`, `mae` and `mse` are aliases of the derived metrics,
    /// unless a column has that name. Letter case and an lm-evaluation-harness filter (`acc` for
    /// `acc,none`) may differ if only one metric fits.
    pub fn metric(&self, name: &str) -> Option<&Metric> {
        match self.matches(name)[..] {
            [sole_match] => self.metrics.get(sole_match),
            _ => None,
        }
    }

    /// Returns the names of the metrics that fit `name` best.
    pub(super) fn matches(&self, name: &str) -> Vec<&str> {
        let rules: [&dyn Fn(&str) -> bool; 4] = [
            &|candidate| candidate == name,
            &|candidate| resolve_metric_alias(name) == Some(candidate),
            &|candidate| {
                [Some(name), resolve_metric_alias(name)]
                    .iter()
                    .flatten()
                    .any(|spelling| spelling.eq_ignore_ascii_case(candidate))
            },
            &|candidate| {
                candidate.split_once(',').is_some_and(|(base, _)| base.eq_ignore_ascii_case(name))
            },
        ];

        let names = || self.metrics.keys().map(String::as_str);
        let mut matches_by_rule = rules
            .iter()
            .map(|fits| names().filter(|candidate| fits(candidate)).collect::<Vec<_>>());
        matches_by_rule.find(|names| !names.is_empty()).unwrap_or_default()
    }

    /// Returns the totals if one of them has this name. It hides a column of that name.
    pub(crate) fn totals_with(&self, name: &str) -> Option<&FlatMetrics> {
        self.totals.as_ref().filter(|totals| totals.numbers().any(|(total, _)| total == name))
    }

    /// Looks up a per-example metric as a check names it, or explains why there is none.
    pub(crate) fn find_metric(&self, name: &str) -> Result<&Metric, String> {
        if self.totals_with(name).is_some() {
            return Err(format!(
                "`{name}` is a total, which allows only `min` and `max`; compare a metric of the rows, \
                 such as `success`"
            ));
        }

        let asks_for_accuracy =
            ["correct", "accuracy"].iter().any(|spelling| spelling.eq_ignore_ascii_case(name));
        // Why the derived metric `correct` is absent or meaningless.
        let no_correct_reason =
            if asks_for_accuracy { self.derived.no_correct_reason.clone() } else { None };

        match self.matches(name)[..] {
            [sole_match] => {
                let metric = &self.metrics[sole_match];
                match no_correct_reason {
                    Some(reason) if metric.origin == Origin::Predictions => Err(reason),
                    _ => Ok(metric),
                }
            }
            [] if self.grouped_metric(name).is_some() => Err(format!(
                "`{name}` has no value for a single example; to rank the examples, give the rows a \
                 column of that name"
            )),
            [] => {
                let reason = no_correct_reason.or_else(|| self.missing_metric_reason(name));
                let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
                let names = Vec::from_iter(self.metrics.keys().chain(self.grouped_metrics.keys()));
                Err(format!(
                    "no metric `{name}`{reason}; available: {}",
                    format_names(names.into_iter())
                ))
            }
            ref ambiguous => Err(format!(
                "`{name}` fits several metrics: \"{}\"; name one of them, in quotes",
                ambiguous.join("\", \"")
            )),
        }
    }

    fn missing_metric_reason(&self, name: &str) -> Option<String> {
        let has_log_likelihood = self.metrics.keys().any(|name| lm_eval::is_log_likelihood(name));
        if lm_eval::is_perplexity(name) && has_log_likelihood {
            return Some(lm_eval::PERPLEXITY_ADVICE.to_owned());
        }

        if let Some(column) = self.column(name) {
            let reason = CellCounts::of(&self.rows, column).non_numeric_reason(&self.rows, column);
            let ignored = || self.notes.ignored.get(&column.name);
            return reason.or_else(|| Some(format!("the column is ignored: {}", ignored()?)));
        }

        // Reports that disagree on a total have a warning that names it.
        let mut warnings = self.totals.iter().flat_map(|totals| &totals.warnings);
        if let Some(conflict) = warnings.find(|text| text.contains(&format!("`{name}`"))) {
            return Some(conflict.clone());
        }

        if name == win_rate::METRIC {
            return Some(win_rate::ADVICE.to_owned());
        }

        if matches!(resolve_metric_alias(name).unwrap_or(name), "absolute_error" | "squared_error")
        {
            let mut columns = [Role::Truth, Role::Prediction].into_iter();
            let reason = columns.find_map(|role| {
                let column = self.rows.column_with_role(role)?;
                CellCounts::of(&self.rows, column).non_numeric_reason(&self.rows, column)
            });
            if reason.is_some() {
                return reason;
            }
        }

        (self.notes.error_rows == self.rows.sorted.len())
            .then(|| "every row is an error row".into())
    }

    /// Finds a column by its name in any file, or else by its role.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        let find_by_name = |fits: &dyn Fn(&str) -> bool| {
            self.rows
                .columns
                .iter()
                .find(|column| column.by_file.values().any(|(candidate, _)| fits(candidate)))
        };
        find_by_name(&|candidate| candidate == name)
            .or_else(|| find_by_name(&|candidate| candidate.eq_ignore_ascii_case(name)))
            .or_else(|| self.rows.column_with_role(Role::from_key(name)?))
    }

    /// Returns each example's value of the column `name`, or explains why it cannot be sliced by.
    pub(crate) fn slice_column(&self, name: &str) -> Result<Categories, String> {
        let Some(column) = self.column(name) else {
            if name.eq_ignore_ascii_case(&self.notes.id_column) {
                let values = self.ids.iter().map(str::to_owned).collect();
                return Ok(Categories { values, codes: (0..self.len() as u32).collect() });
            }
            let available = format_names(self.rows.columns.iter().map(|column| &column.name));
            return Err(format!("no column `{name}`; available: {available}"));
        };
        slices::categories(&self.rows, column)
            .map_err(|reason| format!("the column `{name}` cannot be a slice ({reason})"))
    }
}

fn format_names<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let ellipsis = if names.len() > NAMES_SHOWN_MAX { ", …" } else { "" };
    let shown: Vec<&str> = names.take(NAMES_SHOWN_MAX).map(String::as_str).collect();
    if shown.is_empty() { "none".to_owned() } else { shown.join(", ") + ellipsis }
}
