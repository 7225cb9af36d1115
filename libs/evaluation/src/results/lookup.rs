//! Finds the metric or column that a check names, or explains why there is none.

use super::categories::Categories;
use super::columns::Survey;
use super::roles::Role;
use super::rows::Column;
use super::table::{Metric, Origin, Table};
use super::{lm_eval, slices};

const NAMES_SHOWN_MAX: usize = 30;

/// Returns the per-example metric whose mean has this name.
pub(super) fn alias(name: &str) -> Option<&'static str> {
    let aliases = [("accuracy", "correct"), ("mae", "absolute_error"), ("mse", "squared_error")];
    aliases.into_iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name)).map(|(_, of)| of)
}

impl Table {
    /// Looks up a metric by name. `accuracy`, `mae` and `mse` are aliases of the derived metrics,
    /// unless a column has that name. Letter case and an lm-evaluation-harness filter (`acc` for
    /// `acc,none`) may differ if only one metric fits.
    pub fn metric(&self, name: &str) -> Option<&Metric> {
        match self.matches(name)[..] {
            [only] => self.metrics.get(only),
            _ => None,
        }
    }

    /// Returns the names of the metrics that fit `name` best.
    fn matches(&self, name: &str) -> Vec<&str> {
        let rules: [&dyn Fn(&str) -> bool; 4] = [
            &|known| known == name,
            &|known| alias(name) == Some(known),
            &|known| {
                [Some(name), alias(name)].iter().flatten().any(|n| n.eq_ignore_ascii_case(known))
            },
            &|known| known.split_once(',').is_some_and(|(base, _)| base.eq_ignore_ascii_case(name)),
        ];
        let names = || self.metrics.keys().map(String::as_str);
        let mut found = rules.iter().map(|fits| names().filter(|n| fits(n)).collect::<Vec<_>>());
        found.find(|names| !names.is_empty()).unwrap_or_default()
    }

    /// Looks up a per-example metric as a check names it, or explains why there is none.
    pub(crate) fn find_metric(&self, name: &str) -> Result<&Metric, String> {
        let is_correct = ["correct", "accuracy"].iter().any(|n| n.eq_ignore_ascii_case(name));
        let no_correct = self.derived.no_correct.clone().filter(|_| is_correct);
        match self.matches(name)[..] {
            [only] => {
                let metric = &self.metrics[only];
                no_correct.filter(|_| metric.origin == Origin::Predictions).map_or(Ok(metric), Err)
            }
            [] => {
                let reason = no_correct.or_else(|| self.why_no_metric(name));
                let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
                Err(format!("no metric `{name}`{reason}; available: {}", list(self.metrics.keys())))
            }
            ref several => Err(format!(
                "`{name}` fits several metrics: \"{}\"; name one of them, in quotes",
                several.join("\", \"")
            )),
        }
    }

    fn why_no_metric(&self, name: &str) -> Option<String> {
        let has_log_likelihood = self.metrics.keys().any(|name| lm_eval::is_log_likelihood(name));
        if lm_eval::is_perplexity(name) && has_log_likelihood {
            return Some(lm_eval::PERPLEXITY_ADVICE.to_owned());
        }
        if let Some(column) = self.column(name) {
            let objection = Survey::of(&self.rows, column).objection(&self.rows, column);
            let ignored = || self.notes.ignored.get(&column.name);
            return objection.or_else(|| Some(format!("the column is ignored: {}", ignored()?)));
        }
        if matches!(alias(name).unwrap_or(name), "absolute_error" | "squared_error") {
            let mut columns = [Role::Truth, Role::Prediction].into_iter();
            let objection = columns.find_map(|role| {
                let column = self.rows.role(role)?;
                Survey::of(&self.rows, column).objection(&self.rows, column)
            });
            if objection.is_some() {
                return objection;
            }
        }
        (self.notes.error_rows == self.rows.order.len()).then(|| "every row is an error row".into())
    }

    /// Finds a column by its name in any file, or else by its role.
    fn column(&self, name: &str) -> Option<&Column> {
        let named = |fits: &dyn Fn(&str) -> bool| {
            self.rows.columns.iter().find(|column| column.parts.values().any(|(n, _)| fits(n)))
        };
        named(&|known| known == name)
            .or_else(|| named(&|known| known.eq_ignore_ascii_case(name)))
            .or_else(|| self.rows.role(Role::named(name)?))
    }

    /// Returns any column as slices, or explains why it cannot be used.
    pub(crate) fn slice_column(&self, name: &str) -> Result<Categories, String> {
        let Some(column) = self.column(name) else {
            if name.eq_ignore_ascii_case(&self.notes.id_column) {
                return Ok(self.ids.iter().collect());
            }
            let known = list(self.rows.columns.iter().map(|column| &column.name));
            return Err(format!("no column `{name}`; available: {known}"));
        };
        slices::categories(&self.rows, column)
            .map_err(|reason| format!("the column `{name}` cannot be a slice ({reason})"))
    }
}

fn list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = if names.len() > NAMES_SHOWN_MAX { ", …" } else { "" };
    let shown: Vec<&str> = names.take(NAMES_SHOWN_MAX).map(String::as_str).collect();
    if shown.is_empty() { "none".to_owned() } else { shown.join(", ") + more }
}
