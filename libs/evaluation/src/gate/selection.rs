//! Decides which examples a condition is evaluated on, and rejects results in which missing values
//! or crashed rows could flatter a model.
//!
//! An *error row* records that the model crashed on an example or gave no answer. The *baseline* is
//! the champion, or the anchor, which is a fixed reference version.

use runyard_types::SetMetric;

use super::drop_limit::reject_excess_drops;
use super::jackknife::jackknife_score;
use crate::results::{
    ErrorRows, GroupedMetric, Metric, Missing, Predictions, Table, format_first_five_ids,
};
use crate::set_metrics::{self, SetMetricError, SetScore};

/// Where a check's values come from in one model's results.
#[derive(Debug, Clone)]
pub(crate) enum Source<'a> {
    /// One value per example.
    Column(&'a Metric),
    /// A metric of the whole set.
    Set(SetMetric, &'a Predictions),
    /// The sum of the first column divided by that of the second.
    Ratio([&'a Metric; 2]),
    /// A metric that the evaluation computed on all examples, and without each group.
    Grouped(&'a GroupedMetric),
}

impl<'a> Source<'a> {
    /// Looks up a metric. A group table wins over a column of the same name, and that over a set metric.
    fn of(table: &'a Table, name: &str) -> Result<Self, String> {
        if let Some(metric) = table.grouped_metric(name) {
            return metric.map(Self::Grouped);
        }
        match (table.find_metric(name), SetMetric::ratio_columns(name), SetMetric::parse(name)) {
            (Ok(metric), ..) => Ok(Self::Column(metric)),
            (_, Some([numerator, denominator]), _) => {
                Ok(Self::Ratio([table.find_amount(numerator)?, table.find_amount(denominator)?]))
            }
            (.., Some(metric)) => match table.predictions() {
                Ok(predictions) => Ok(Self::Set(metric, predictions)),
                Err(reason) => Err(format!("`{name}` cannot be computed: {reason}")),
            },
            (Err(reason), ..) => Err(reason),
        }
    }

    /// Returns the columns that the metric reads, if any.
    pub(crate) fn columns(&self) -> &[&'a Metric] {
        match self {
            Self::Column(metric) => std::slice::from_ref(metric),
            Self::Set(..) | Self::Grouped(_) => &[],
            Self::Ratio(columns) => columns,
        }
    }

    /// Computes a metric of the whole set over `examples`. Returns `None` for a column.
    pub(crate) fn set_score(
        &self,
        examples: &[usize],
        weights: Option<&[f64]>,
    ) -> Result<Option<(SetMetric, SetScore)>, SetMetricError> {
        Ok(match self {
            Self::Column(_) => None,
            Self::Grouped(metric) => {
                let (groups, _) = metric.groups_of(examples).map_err(SetMetricError::Unsuitable)?;
                Some((SetMetric::Reported, jackknife_score(&metric.values(), &groups)))
            }
            Self::Set(metric, predictions) => {
                Some((metric.clone(), set_metrics::score(metric, predictions, examples, weights)?))
            }
            Self::Ratio(columns) => {
                let columns = columns.map(|column| column.values.as_slice());
                Some((
                    SetMetric::RatioOfSums,
                    set_metrics::ratio_of_sums(columns, examples, weights)?,
                ))
            }
        })
    }
}

/// One model's results for one metric.
#[derive(Debug, Clone)]
pub(crate) struct Scores<'a> {
    pub(crate) table: &'a Table,
    pub(crate) source: Source<'a>,
    /// The model's role: `candidate`, `champion` or `anchor`.
    role: &'static str,
    name: &'a str,
}

impl<'a> Scores<'a> {
    /// Looks up a metric in the results of the model with this role.
    pub(crate) fn of(table: &'a Table, name: &'a str, role: &'static str) -> Result<Self, String> {
        let source = Source::of(table, name);
        let source = source.map_err(|reason| format!("in the {role}'s results: {reason}"))?;
        Ok(Self { table, source, role, name })
    }

    /// Like [`Self::of`], where there is no other model from which an error must tell this one.
    pub(crate) fn of_one_model(table: &'a Table, name: &'a str) -> Result<Self, String> {
        Ok(Self { table, source: Source::of(table, name)?, role: "model", name })
    }

    /// Returns whether the example's file has the metric.
    #[inline]
    pub(crate) fn has_metric_for(&self, example: usize) -> bool {
        match &self.source {
            Source::Column(metric) | Source::Ratio([metric, _]) => metric.is_asked(example),
            Source::Grouped(metric) => metric.groups.by_example[example].is_some(),
            Source::Set(_, predictions) => {
                self.table.has_error_row[example] || !predictions.rows_of(example).is_empty()
            }
        }
    }

    /// Returns whether an example that was not dropped lacks a value.
    #[inline]
    pub(crate) fn is_missing(&self, example: usize) -> bool {
        match &self.source {
            Source::Column(metric) => metric.values[example].is_nan(),
            Source::Grouped(_) => false,
            Source::Ratio(columns) => columns.iter().any(|column| column.values[example].is_nan()),
            Source::Set(metric, predictions) => {
                !set_metrics::has_all_inputs(metric, predictions, example)
            }
        }
    }

    /// Returns whether the example has a finite value that no error row has affected.
    #[inline]
    pub(crate) fn is_answered(&self, example: usize) -> bool {
        let has_value = match &self.source {
            Source::Column(metric) => metric.values[example].is_finite(),
            Source::Ratio(columns) => {
                columns.iter().all(|column| column.values[example].is_finite())
            }
            Source::Set(..) | Source::Grouped(_) => !self.is_missing(example),
        };
        has_value && self.has_metric_for(example) && !self.table.is_hurt_by_errors(example)
    }

    /// Returns whether the results have no error rows, and all of `examples` are answered.
    fn is_complete(&self, examples: &[usize]) -> bool {
        self.table.notes().error_rows == 0
            && examples.iter().all(|example| self.is_answered(*example))
    }

    /// Lists the first few IDs of `examples` for a message.
    pub(crate) fn format_ids(&self, examples: &[usize]) -> String {
        format_first_five_ids(examples.iter().map(|example| self.table.id(*example)))
    }

    fn has_negatives(&self) -> bool {
        let Source::Column(metric) = &self.source else { return false };
        metric.values.iter().any(|value| *value < 0.0)
    }

    /// Rejects error rows whose score is not the worst one, which would reward a crash.
    fn reject_rewarded_errors(
        &self,
        examples: &[usize],
        lower_is_better: bool,
        has_negatives: bool,
    ) -> Result<(), String> {
        if self.table.error_row_policy != ErrorRows::Zero {
            return Ok(());
        }

        let scored_errors = filter_examples(examples, |example| {
            self.table.has_error_row[example] && !self.is_missing(example)
        });
        let effect = match &self.source {
            _ if scored_errors.is_empty() => return Ok(()),
            Source::Column(_) if lower_is_better => {
                "would score 0, the best value, because lower is better"
            }
            Source::Column(_) if has_negatives => {
                "would score 0, which is better than the negative values"
            }
            Source::Set(..) if lower_is_better => "would lower the score, and lower is better",
            Source::Ratio(_) => "would be left out of both sums",
            Source::Column(_) | Source::Set(..) | Source::Grouped(_) => return Ok(()),
        };

        Err(format!(
            "the {} has no answer for {} examples ({}); they {effect} for `{}`; set `error-rows: \
             drop` or `fail`",
            self.role,
            scored_errors.len(),
            self.format_ids(&scored_errors),
            self.name
        ))
    }

    fn reject_infinite(&self, examples: &[usize]) -> Result<(), String> {
        let infinite = filter_examples(examples, |example| {
            self.source.columns().iter().any(|column| column.values[example].is_infinite())
        });
        if infinite.is_empty() {
            return Ok(());
        }

        let count = infinite.len();
        let ids = self.format_ids(&infinite);
        Err(format!("the {}'s `{}` is infinite for {count} examples: {ids}", self.role, self.name))
    }
}

/// The examples that a condition uses.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    pub(crate) examples: Vec<usize>,
    /// The number of examples that have the metric but are not used.
    pub(crate) left_out: usize,
}

impl Selection {
    /// Leaves out the examples that `other` does not use. Both are in ascending order.
    pub(crate) fn intersect(&mut self, other: &Self) {
        let count = self.examples.len();
        self.examples.retain(|example| other.examples.binary_search(example).is_ok());
        self.left_out += count - self.examples.len();
    }
}

/// Selects the usable ones of `examples`, or returns the reason the condition cannot be tested.
/// `lower_is_better` says whether lower values help to meet the condition, and `has_negative_bound`
/// whether it expects values below 0.
pub(crate) fn select_examples(
    candidate: &Scores<'_>,
    baseline: Option<&Scores<'_>>,
    examples: &[usize],
    lower_is_better: bool,
    has_negative_bound: bool,
) -> Result<Selection, String> {
    if !examples.is_empty()
        && candidate.is_complete(examples)
        && baseline.is_none_or(|side| side.is_complete(examples))
    {
        return Ok(Selection { examples: examples.to_vec(), left_out: 0 });
    }

    let sides = || std::iter::once(candidate).chain(baseline);
    let covered =
        filter_examples(examples, |example| sides().any(|side| side.has_metric_for(example)));
    // A baseline's crash says nothing about the candidate, and must not flatter it.
    let is_crashed = |example| baseline.is_some_and(|side| side.table.is_hurt_by_errors(example));
    let answered = filter_examples(&covered, |example| {
        !candidate.table.dropped[example] && !is_crashed(example)
    });
    if let Some(side) = baseline
        && covered.iter().all(|example| is_crashed(*example))
    {
        return Err(format!("the {} has no answer for any of these examples", side.role));
    }

    let one_sided =
        filter_examples(&answered, |example| !sides().all(|side| side.has_metric_for(example)));
    if !one_sided.is_empty() {
        return Err(format!(
            "only one of the two results has `{}` for {} examples: {}",
            candidate.name,
            one_sided.len(),
            candidate.format_ids(&one_sided)
        ));
    }

    let set_metric = match &candidate.source {
        Source::Set(metric, _) => Some(metric),
        Source::Column(_) | Source::Ratio(_) | Source::Grouped(_) => None,
    };
    reject_excess_drops(
        candidate.table,
        baseline.unwrap_or(candidate).table,
        &covered,
        set_metric,
    )?;
    if answered.iter().any(|example| candidate.table.has_error_row[*example]) {
        let has_negatives = has_negative_bound || sides().any(Scores::has_negatives);
        candidate.reject_rewarded_errors(&answered, lower_is_better, has_negatives)?;
    }
    for side in sides() {
        side.reject_infinite(&answered)?;
    }

    let mut usable = answered;
    let is_missing = |example: &mut usize| sides().any(|side| side.is_missing(*example));
    let missing: Vec<usize> = usable.extract_if(.., is_missing).collect();
    reject_missing(candidate, &missing, usable.len() + missing.len())?;
    Ok(Selection { left_out: covered.len() - usable.len(), examples: usable })
}

fn reject_missing(scores: &Scores<'_>, missing: &[usize], n: usize) -> Result<(), String> {
    let share = missing.len() as f64 / n.max(1) as f64;
    let remedy = match scores.table.missing_policy {
        _ if missing.is_empty() => return Ok(()),
        Missing::DropUpTo(allowed) if share <= allowed => return Ok(()),
        Missing::DropUpTo(allowed) => format!(", more than the {:.2} % allowed", allowed * 100.0),
        Missing::Refuse if missing.iter().all(|example| scores.table.has_error_row[*example]) => {
            "; they are error rows, so set `error-rows: drop` to tolerate a few".to_owned()
        }
        Missing::Refuse => "; set `missing: drop <= 1%` to tolerate a few".to_owned(),
    };

    Err(format!(
        "`{}` is NaN or missing for {} of {n} examples ({}){remedy}",
        scores.name,
        missing.len(),
        scores.format_ids(missing)
    ))
}

/// Returns the examples that satisfy `predicate`.
fn filter_examples(examples: &[usize], predicate: impl Fn(usize) -> bool) -> Vec<usize> {
    examples.iter().copied().filter(|example| predicate(*example)).collect()
}
