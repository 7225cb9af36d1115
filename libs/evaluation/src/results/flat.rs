//! A flat `metrics.json`: aggregate numbers without per-example rows.

use std::collections::BTreeMap;

use runyard_types::Digest;
use runyard_types::FrozenText;
use serde::{Deserialize, Serialize};

use super::error::{ResultsError, format_first_five_ids, shorten};
use super::grouped_metric::GROUP_TABLE_DOCS;

/// Precomputed aggregate metrics. They support only absolute checks and have no confidence
/// intervals. Non-finite metrics are listed separately by name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FlatMetrics {
    /// The finite values by name.
    pub values: BTreeMap<String, f64>,
    /// Names whose value is NaN or infinite.
    pub not_finite: Vec<String>,
    /// Whatever was left out, as sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl FlatMetrics {
    /// Returns the digest of the names and values.
    pub fn digest(&self) -> Digest {
        let mut text = String::from("runyard flat metrics 1\n");
        for (name, value) in &self.values {
            text.push_str(&format!("{}:{name}={:016x}\n", name.len(), value.to_bits()));
        }
        for name in &self.not_finite {
            text.push_str(&format!("{}:{name}\n", name.len()));
        }
        Digest::of(text.as_bytes())
    }

    pub(super) fn new(numbers: BTreeMap<String, f64>, warnings: Vec<String>) -> Self {
        let (values, not_finite): (BTreeMap<_, _>, _) =
            numbers.into_iter().partition(|(_, number)| number.is_finite());
        Self { values, not_finite: not_finite.into_keys().collect(), warnings }
    }

    /// Returns why the rows beside these totals could not be read, if there were any.
    pub(crate) fn rows_error(&self) -> Option<String> {
        self.warnings.first().filter(|warning| FrozenText::UnreadableRows.is_in(warning)).cloned()
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = (&str, f64)> {
        let finite = self.values.iter().map(|(name, value)| (name.as_str(), *value));
        finite.chain(self.not_finite.iter().map(|name| (name.as_str(), f64::NAN)))
    }

    /// Says that these metrics are left out in favour of rows.
    pub(super) fn left_out_warning(&self, file: &str) -> String {
        let names = format_first_five_ids(self.numbers().map(|(name, _)| name));
        format!(
            "{file} is left out ({names}), because checks use the per-example rows; to check these \
             numbers, write them in a group table ({GROUP_TABLE_DOCS}) or list the file in \
             another stage's results"
        )
    }
}

pub(super) fn same_value(a: f64, b: f64) -> bool {
    a == b || (a.is_nan() && b.is_nan())
}

/// Merges the metrics of several files. A metric on which they disagree is left out with a warning,
/// so that a check on it cannot be tested. Fails if no metric remains.
pub(super) fn merge(files: &[(&str, FlatMetrics)]) -> Result<FlatMetrics, ResultsError> {
    const CONFLICTS_SHOWN: usize = 10;

    let mut numbers = BTreeMap::new();
    let mut conflicts = BTreeMap::new();
    for (file, flat) in files {
        for (name, value) in flat.numbers() {
            let (first_file, first_value) = *numbers.entry(name).or_insert((*file, value));
            if !same_value(first_value, value) {
                conflicts.entry(name).or_insert((first_file, first_value, *file, value));
            }
        }
    }

    numbers.retain(|name, _| !conflicts.contains_key(name));
    let mut problems = conflicts.iter().map(|(name, (first_file, first_value, file, value))| {
        let problem = format!(
            "`{}` is {value}, but {first_value} in {first_file}, so neither is used; list only one \
             of the files, rename the metric in one, or write per-example rows",
            shorten(name)
        );
        ResultsError::Contents { file: (*file).to_owned(), problem }
    });
    if numbers.is_empty() {
        return Err(problems.next().unwrap_or(ResultsError::NoFile));
    }

    let mut warnings: Vec<_> = files.iter().flat_map(|(_, flat)| flat.warnings.clone()).collect();
    warnings.extend(problems.take(CONFLICTS_SHOWN).map(|problem| problem.to_string()));
    if let Some(omitted @ 1..) = conflicts.len().checked_sub(CONFLICTS_SHOWN) {
        warnings.push(format!("{omitted} more metrics differ between the files, and are left out"));
    }

    let numbers = numbers.into_iter().map(|(name, (_, value))| (name.to_owned(), value));
    Ok(FlatMetrics::new(numbers.collect(), warnings))
}
