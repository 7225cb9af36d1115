//! Extracts the sample of values on which a condition is evaluated.

use std::collections::BTreeMap;

use super::comparability::five;
use super::spec::{CheckSpec, Goal};
use crate::results::{ErrorRows, Metric, Missing, Origin, Table};
use crate::stats::PairedCounts;

/// The examples for one condition, sorted by ID.
#[derive(Debug, Clone)]
pub(crate) struct ConditionSample {
    pub(crate) candidate: Vec<f64>,
    pub(crate) other: Option<Vec<f64>>,
    /// Each example's cluster index and the number of clusters; `None` unless some cluster has at
    /// least two examples.
    pub(crate) clusters: Option<(Vec<usize>, usize)>,
    pub(crate) weights: Option<Vec<f64>>,
    pub(crate) binary: bool,
    pub(crate) left_out: usize,
}

/// An optional slice of the examples: a text column and the value to match.
pub(crate) type SliceFilter<'a> = Option<(&'a [String], &'a str)>;

impl ConditionSample {
    /// Collects the usable examples in `slice`, or returns the reason the condition cannot be
    /// tested.
    pub(crate) fn of(
        check: &CheckSpec,
        candidate: &Table,
        other: Option<&Table>,
        slice: SliceFilter<'_>,
    ) -> Result<Self, String> {
        let ours = metric(candidate, &check.metric, "the candidate's")?;
        let theirs =
            other.map(|table| metric(table, &check.metric, "the champion's")).transpose()?;
        let rows: Vec<usize> = (0..candidate.len())
            .filter(|row| slice.is_none_or(|(column, value)| column[*row] == value))
            .filter(|row| ours.is_asked(*row) || theirs.is_some_and(|m| m.is_asked(*row)))
            .collect();
        let one_sided = named(candidate, &rows, |row| {
            theirs.is_some_and(|metric| metric.is_asked(row) != ours.is_asked(row))
        });
        if !one_sided.is_empty() {
            return Err(format!(
                "only one of the two results has `{}` for {} examples: {}",
                check.metric,
                one_sided.len(),
                five(&one_sided)
            ));
        }
        reject_errors_scored_as_best(check, candidate, ours, &rows)?;
        if let (Some(table), Some(metric)) = (other, theirs) {
            reject_errors_scored_as_best(check, table, metric, &rows)?;
        }
        let is_dropped =
            |row: usize| candidate.dropped[row] || other.is_some_and(|table| table.dropped[row]);
        let answered: Vec<usize> = rows.iter().copied().filter(|row| !is_dropped(*row)).collect();
        let values = |row: usize| {
            [Some(ours.values[row]), theirs.map(|metric| metric.values[row])].into_iter().flatten()
        };
        let any = |row: usize, test: fn(f64) -> bool| values(row).any(test);

        let infinite: Vec<&String> = named(candidate, &answered, |row| any(row, f64::is_infinite));
        if !infinite.is_empty() {
            return Err(format!(
                "`{}` is infinite for {} examples: {}",
                check.metric,
                infinite.len(),
                five(&infinite)
            ));
        }
        let missing: Vec<&String> = named(candidate, &answered, |row| any(row, f64::is_nan));
        reject_missing_examples(check, candidate.missing, &missing, answered.len())?;
        let kept: Vec<usize> = answered.into_iter().filter(|row| !any(*row, f64::is_nan)).collect();
        reject_small_sample(kept.len())?;

        let pick = |column: &[f64]| kept.iter().map(|row| column[*row]).collect::<Vec<f64>>();
        Ok(Self {
            candidate: pick(&ours.values),
            other: theirs.map(|metric| pick(&metric.values)),
            clusters: candidate.clusters.as_ref().and_then(|column| number(column, &kept)),
            weights: candidate.weights.as_ref().map(|column| pick(column)),
            binary: ours.binary && theirs.is_none_or(|metric| metric.binary),
            left_out: rows.len() - kept.len(),
        })
    }

    /// Returns the number of examples.
    pub(crate) fn n(&self) -> usize {
        self.candidate.len()
    }

    /// Returns the candidate's values or, for paired data, the differences (candidate minus
    /// baseline).
    pub(crate) fn judged(&self) -> Vec<f64> {
        match &self.other {
            None => self.candidate.clone(),
            Some(other) => self.candidate.iter().zip(other).map(|(a, b)| a - b).collect(),
        }
    }

    /// Returns the 2×2 contingency table if the data are paired 0/1 values.
    pub(crate) fn counts(&self) -> Option<PairedCounts> {
        let other = self.other.as_ref().filter(|_| self.binary)?;
        let pairs = self.candidate.iter().zip(other);
        Some(PairedCounts::of(pairs.map(|(a, b)| (*a == 1.0, *b == 1.0))))
    }
}

fn metric<'a>(table: &'a Table, name: &str, whose: &str) -> Result<&'a Metric, String> {
    table.metric(name).ok_or_else(|| {
        let known: Vec<&str> = table.metrics().keys().map(String::as_str).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        format!("{whose} results have no metric `{name}`; available: {known}")
    })
}

/// Rejects error rows scored as 0 when lower is better, because they would get the best possible
/// value.
fn reject_errors_scored_as_best(
    check: &CheckSpec,
    table: &Table,
    metric: &Metric,
    rows: &[usize],
) -> Result<(), String> {
    if check.goal == Goal::Max
        || table.error_rows != ErrorRows::Zero
        || metric.origin == Origin::Predictions
    {
        return Ok(());
    }
    let ids = named(table, rows, |row| table.errors[row]);
    if ids.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{} examples have no answer ({}) and would score 0, the best value, because lower is better for \
         `{}`; set `error-rows: drop` or `fail`",
        ids.len(),
        five(&ids),
        check.metric
    ))
}

fn reject_missing_examples(
    check: &CheckSpec,
    policy: Missing,
    missing: &[&String],
    n: usize,
) -> Result<(), String> {
    let share = missing.len() as f64 / n.max(1) as f64;
    let allowed = match policy {
        Missing::Refuse => 0.0,
        Missing::DropUpTo(share) => share,
    };
    if missing.is_empty() || (policy != Missing::Refuse && share <= allowed) {
        return Ok(());
    }
    let remedy = match policy {
        Missing::Refuse => "; set `missing: drop <= 1%` to tolerate a few".to_owned(),
        Missing::DropUpTo(_) => format!(", more than the {:.2} % allowed", allowed * 100.0),
    };
    Err(format!(
        "`{}` is NaN or missing for {} of {n} examples ({}){remedy}",
        check.metric,
        missing.len(),
        five(missing)
    ))
}

fn reject_small_sample(n: usize) -> Result<(), String> {
    match n {
        0 => Err("no usable examples remain".to_owned()),
        1 => Err("cannot estimate variance from a single example".to_owned()),
        _ => Ok(()),
    }
}

fn named<'a>(table: &'a Table, rows: &[usize], test: impl Fn(usize) -> bool) -> Vec<&'a String> {
    rows.iter().filter(|row| test(**row)).map(|row| &table.ids[*row]).collect()
}

/// Assigns each example a cluster index. Returns `None` if every example is in its own cluster.
fn number(column: &[u32], rows: &[usize]) -> Option<(Vec<usize>, usize)> {
    let mut numbers: BTreeMap<u32, usize> = BTreeMap::new();
    let mut groups = Vec::with_capacity(rows.len());
    for row in rows {
        let next = numbers.len();
        groups.push(*numbers.entry(column[*row]).or_insert(next));
    }
    let count = numbers.len();
    (count < rows.len()).then_some((groups, count))
}
