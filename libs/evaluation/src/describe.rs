//! Computes the [`Description`] of a results table, with the figures that a gate would judge.
//!
//! A *set metric*, such as F1 or ROC AUC, is computed from all predictions together. *Discordance*
//! is the share of examples on which two models' binary scores differ.
//!
//! An *error row* records that the evaluation failed on an example. It scores 0 or is *dropped*. A
//! *cluster* is a group of correlated examples.

use std::collections::BTreeMap;

use runyard_types::{KnownMetric, SetMetric};

use crate::gate::detectable_difference;
use crate::results::{
    ASSUMED_DISCORDANCE, ColumnDescription, Description, ErrorRows, Origin, POWER, PairDescription,
    SIGNIFICANCE_LEVEL, SetMetricDescription, Table, apparent_group_count, format_first_five_ids,
};
use crate::set_metrics;
use crate::stats::{MeanSummary, mcnemar_mde, mean_mde};

impl Table {
    /// Summarizes the table, optionally comparing it with a second model's results.
    pub fn describe(&self, other: Option<&Table>) -> Description {
        let pair = other.map(|other| self.describe_pair(other));
        let metrics = self
            .metrics()
            .keys()
            .map(|name| (name.clone(), self.describe_metric(name, other, pair.as_ref())))
            .collect();
        let mut set_metrics = self.describe_set_metrics();
        let has_metrics =
            !self.metrics.is_empty() || !set_metrics.is_empty() || !self.grouped_metrics.is_empty();
        let mut notes = self.advice(has_metrics, pair.as_ref());
        notes.extend(other.and_then(|other| self.check_row_order(other).err()));
        notes.extend(self.check_group_table().err());
        for name in self.grouped_metrics.keys() {
            set_metrics.remove(name);
            let description = self.describe_grouped_metric(name, other, &mut notes);
            set_metrics.extend(description.map(|description| (name.clone(), description)));
        }
        // Settings such as a learning rate repeat too, so one note is enough.
        let mut names = self.grouped_metrics.keys().chain(self.metrics.keys());
        notes.extend(names.find_map(|name| self.no_spread_note(name)));

        Description {
            examples: self.len(),
            rows: self.notes.rows,
            error_rows: self.notes.error_rows,
            id_column: self.notes.id_column.clone(),
            set_digest: self.set_digest().to_string(),
            metrics,
            set_metrics,
            flat: self.totals.as_ref().map(|totals| totals.values.clone()).unwrap_or_default(),
            not_finite: self.totals.as_ref().map(|totals| totals.not_finite.clone()),
            slices: self.slice_value_counts(),
            ignored: self.notes.ignored.clone(),
            notes,
            pair,
        }
    }

    fn describe_metric(
        &self,
        name: &str,
        other: Option<&Table>,
        pair: Option<&PairDescription>,
    ) -> ColumnDescription {
        let metric = &self.metrics[name];
        let counted_examples = || {
            // An example is "asked" if its file has the metric.
            (0..self.len()).filter(|example| metric.is_asked(*example) && !self.dropped[*example])
        };
        let examples = counted_examples().count();
        let rewards_errors = self.rewards_errors(name);
        let has_value = |example: &usize| {
            metric.values[*example].is_finite() && !(rewards_errors && self.has_error_row[*example])
        };
        let finite_examples: Vec<usize> = counted_examples().filter(has_value).collect();

        // The minimum detectable effect (MDE) of a comparison on these examples.
        let detectable = if metric.binary {
            let measured = pair.and_then(|pair| pair.discordance.get(name).copied());
            let discordance = measured.unwrap_or(ASSUMED_DISCORDANCE);
            mcnemar_mde(finite_examples.len() as u64, discordance, SIGNIFICANCE_LEVEL, POWER)
        } else {
            other
                .filter(|other| other.ids == self.ids)
                .and_then(|other| other.metrics.get(name))
                .and_then(|other| {
                    let differences: Vec<f64> =
                        metric.values.iter().zip(&other.values).map(|(a, b)| a - b).collect();
                    let summary = MeanSummary::of(&differences)?;
                    let is_usable = summary.n >= 2 && summary.sd.is_finite();
                    is_usable.then(|| {
                        mean_mde(summary.se(), summary.n as f64 - 1.0, SIGNIFICANCE_LEVEL, POWER)
                    })
                })
        };

        ColumnDescription {
            binary: metric.binary,
            derived: metric.origin == Origin::Predictions,
            examples,
            missing: examples - finite_examples.len(),
            mean: self.mean(&metric.values, &finite_examples),
            detectable,
        }
    }

    /// Returns whether the 0 of an error row would be a good value of this metric. A gate refuses
    /// such a mean, so it must not be shown either.
    fn rewards_errors(&self, name: &str) -> bool {
        let metric = &self.metrics[name];
        self.error_row_policy == ErrorRows::Zero
            && self
                .has_error_row
                .iter()
                .zip(&metric.values)
                .any(|(is_error, value)| *is_error && !value.is_nan())
            && (KnownMetric::of(name).is_some_and(|known_metric| known_metric.lower_is_better)
                || metric.values.iter().any(|value| *value < 0.0))
    }

    fn mean(&self, values: &[f64], examples: &[usize]) -> Option<f64> {
        let values: Vec<f64> = examples.iter().map(|example| values[*example]).collect();
        let Some(weights) = self.weights_of(examples) else {
            return MeanSummary::of(&values).map(|summary| summary.mean);
        };

        let sum: f64 = values.iter().zip(&weights).map(|(value, weight)| value * weight).sum();
        Some(sum / weights.iter().sum::<f64>()).filter(|mean| mean.is_finite())
    }

    fn weights_of(&self, examples: &[usize]) -> Option<Vec<f64>> {
        self.weights
            .as_ref()
            .map(|weights| examples.iter().map(|example| weights[*example]).collect())
    }

    fn describe_set_metrics(&self) -> BTreeMap<String, SetMetricDescription> {
        let Ok(predictions) = self.predictions() else { return BTreeMap::new() };
        let has_rows = |example: &usize| !predictions.rows_of(*example).is_empty();
        let covered_examples: Vec<usize> =
            (0..self.len()).filter(has_rows).filter(|example| !self.dropped[*example]).collect();

        let describe = |name: &str| {
            let metric = SetMetric::parse(name)?;
            if self.metric(name).is_some() {
                return None;
            }

            let mut examples = covered_examples.clone();
            examples.retain(|example| set_metrics::has_all_inputs(&metric, predictions, *example));

            let weights = self.weights_of(&examples);
            let score = set_metrics::score(&metric, predictions, &examples, weights.as_deref());
            let value = score.ok().map(|score| score.value).filter(|value| value.is_finite())?;
            let missing = covered_examples.len() - examples.len();
            Some((
                name.to_owned(),
                SetMetricDescription { value, missing, groups: None, detectable: None },
            ))
        };

        set_metrics::applicable_names(predictions).into_iter().filter_map(describe).collect()
    }

    /// Adds to `notes` why a gate could not test the metric, or compare it with `other`.
    fn describe_grouped_metric(
        &self,
        name: &str,
        other: Option<&Table>,
        notes: &mut Vec<String>,
    ) -> Option<SetMetricDescription> {
        let metric = self.grouped_metric(name)?.map_err(|reason| notes.push(reason)).ok()?;
        let detectable = other.filter(|other| other.ids == self.ids).and_then(|other| {
            detectable_difference(self, other, name).unwrap_or_else(|reason| {
                notes.push(format!("a gate cannot compare `{name}`: {reason}"));
                None
            })
        });

        let groups = Some(metric.groups.names.len());
        Some(SetMetricDescription { value: metric.values().whole, missing: 0, groups, detectable })
    }

    fn describe_pair(&self, other: &Table) -> PairDescription {
        let ids_only_in_first = |a: &Table, b: &Table| -> Vec<String> {
            a.ids.difference(&b.ids).take(5).map(str::to_owned).collect()
        };

        let mut discordance = BTreeMap::new();
        if self.ids == other.ids {
            for (name, metric) in self.metrics.iter().filter(|(_, metric)| metric.binary) {
                if let Some(other_metric) =
                    other.metrics.get(name).filter(|other_metric| other_metric.binary)
                {
                    let pairs = metric.values.iter().zip(&other_metric.values);
                    let pairs = pairs.filter(|(a, b)| !a.is_nan() && !b.is_nan());
                    let differing = pairs.clone().filter(|(a, b)| a != b).count();
                    discordance
                        .insert(name.clone(), differing as f64 / pairs.count().max(1) as f64);
                }
            }
        }

        let targets_agree = |example: usize| {
            self.target(example).zip(other.target(example)).is_none_or(|(a, b)| a == b)
        };
        PairDescription {
            same_set: self.ids == other.ids
                && self.targets.is_some() == other.targets.is_some()
                && (0..self.len()).all(targets_agree),
            only_here: ids_only_in_first(self, other),
            only_there: ids_only_in_first(other, self),
            discordance,
        }
    }

    fn error_row_advice(&self) -> Option<String> {
        let errors = self.notes.error_rows;
        if self.error_row_policy == ErrorRows::Drop && errors > 0 {
            let share = errors as f64 / self.notes.rows as f64;
            let limit = self.error_share_max;
            let consequence = if share > limit + 1e-9 {
                "a gate cannot test these results, because the limit is"
            } else {
                "the limit is"
            };
            return Some(format!(
                "{errors} error rows ({:.1}%) are left out; {consequence} {}%",
                share * 100.0,
                (limit * 1e6).round() / 1e4
            ));
        }

        let names = self.metrics.keys().filter(|name| self.rewards_errors(name));
        let names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
        (!names.is_empty()).then(|| {
            format!(
                "error rows count as missing in {}, because 0 would be a good score; a check needs \
                 `error-rows: drop`",
                format_first_five_ids(names)
            )
        })
    }

    fn advice(&self, has_metrics: bool, pair: Option<&PairDescription>) -> Vec<String> {
        let mut notes = self.notes.warnings.clone();
        if self.weights.is_some() {
            notes.push("the examples have weights, and all values are weighted by them".to_owned());
        }
        notes.extend(self.error_row_advice());
        if self.totals.is_some() {
            notes.push(
                "`min` and `max` can also check totals, such as `results.stats.failures`"
                    .to_owned(),
            );
        }

        if !has_metrics {
            notes.push(
                "no metrics found: add a numeric or boolean column, or y_true and y_pred; name other \
                 columns with `columns: { y_true: NAME, y_pred: NAME }`"
                    .to_owned(),
            );
        }

        if self.len() < 2 {
            notes.push("an evaluation set with a single example cannot be tested".to_owned());
        }
        if self.clusters.is_none()
            && let Some(groups) = apparent_group_count(&self.ids)
        {
            notes.push(format!(
                "the ids appear to form {groups} groups; if examples in a group are correlated, add a \
                 cluster_id column (with `examples:`, name one in `cluster:`), or intervals may be too narrow"
            ));
        }

        if self.targets.is_none() {
            notes.push(
                "no y_true, target, label or target_hash column: only ids can be used to check that two \
                 models were scored against the same targets"
                    .to_owned(),
            );
        }

        if self.has_seed_column() && self.notes.seeds.len() > 1 {
            notes.push(format!(
                "{} seeds: the figures here average them for each example; a gate's interval also covers \
                 the variation between seeds, so it is wider",
                self.notes.seeds.len()
            ));
        }

        if let Some(pair) = pair.filter(|pair| !pair.same_set) {
            notes.push(if pair.only_here.is_empty() && pair.only_there.is_empty() {
                "the two files have the same ids but different targets".to_owned()
            } else {
                format!(
                    "the two files have different examples; only in this file: {}; only in the other: {}",
                    format_ids_or_none(&pair.only_here),
                    format_ids_or_none(&pair.only_there)
                )
            });
        }
        notes
    }
}

fn format_ids_or_none(ids: &[String]) -> String {
    if ids.is_empty() { "none".to_owned() } else { format_first_five_ids(ids) }
}
