//! Decides which series of a metric are the same curve: a second logger's copy, or the continuation
//! after a resume. Any other [source](runyard_evaluation::metrics::sources) has a curve of its own.

use std::collections::{BTreeMap, BTreeSet};

use runyard_evaluation::metrics::sources::{EarlierCurve, MetricLogger, continued_curve, family};

use super::sample::{CurvePoint, CurveSample};
use super::stream::split_key;

/// A series' key and sample.
type KeyedSeries<'a> = (&'a str, &'a CurveSample);

/// The curve that a series belongs to.
#[derive(Debug)]
pub(super) struct SeriesLink {
    /// The key of the curve's newest series.
    pub(super) curve: String,
    /// The step from which later attempts have reported the curve.
    pub(super) resume_step: Option<i64>,
}

/// Links the series of a task's attempts to curves, from the newest attempt backwards.
#[derive(Debug, Default)]
pub(super) struct CurveLinker {
    /// By metric, the key of each curve's oldest series so far, in the order of their starts.
    later: BTreeMap<String, Vec<(String, SeriesLink)>>,
}

impl CurveLinker {
    /// Returns the link of each of a stream's series, except for copies.
    pub(super) fn link(
        &mut self,
        series: &BTreeMap<String, CurveSample>,
    ) -> BTreeMap<String, SeriesLink> {
        let mut by_metric: BTreeMap<&str, Vec<KeyedSeries<'_>>> = BTreeMap::new();
        for (key, sample) in series {
            by_metric.entry(split_key(key).0).or_default().push((key, sample));
        }

        let mut links = BTreeMap::new();
        for (name, series) in by_metric {
            let mut series = without_copies(series);
            series.sort_by_key(|(_, sample)| sample.points.first().map(|point| point.at_ms));
            let later = self.later.entry(name.to_owned()).or_default();
            let mut continuations = take_continuations(&series, later);

            for (index, (key, sample)) in series.into_iter().enumerate() {
                let new = || SeriesLink { curve: key.to_owned(), resume_step: None };
                let link = continuations.remove(&index).unwrap_or_else(new);
                let resume_step = link.resume_step.into_iter().chain(sample.lowest_step()).min();
                later.insert(
                    index,
                    (key.to_owned(), SeriesLink { curve: link.curve.clone(), resume_step }),
                );
                links.insert(key.to_owned(), link);
            }
        }
        links
    }
}

/// Removes the curves that continue one of `series` from `later`, and returns them by its index.
fn take_continuations(
    series: &[KeyedSeries<'_>],
    later: &mut Vec<(String, SeriesLink)>,
) -> BTreeMap<usize, SeriesLink> {
    let earlier_curve = |(key, sample): &KeyedSeries<'_>| EarlierCurve {
        family: family(split_key(key).1),
        first_step: sample.lowest_step().unwrap_or(0),
        last_step: sample.lowest_step().and(sample.last()).map_or(0, |point| point.step),
    };
    let earlier: Vec<_> = series.iter().map(earlier_curve).collect();
    let position = |key: &str| series.iter().position(|(own, _)| *own == key);
    // A source that has kept its name comes first.
    later.sort_by_cached_key(|(key, _)| position(key).is_none());

    let mut continuations = BTreeMap::new();
    for (key, link) in std::mem::take(later) {
        let renamed = match series {
            // The attempts have kept different loggers' copies, or an older agent named no source.
            [(only, _)] if logger(only) != logger(&key) => Some(0),
            _ => continued_curve(&earlier, split_key(&key).1, link.resume_step.unwrap_or(0)),
        };
        // Steps that start over may be the next fold's, so they must not replace the earlier curve.
        let keeps_start =
            |index: &usize| link.resume_step.is_none_or(|step| step > earlier[*index].first_step);
        let index = position(&key).or(renamed.filter(keeps_start));
        match index.filter(|index| !continuations.contains_key(index)) {
            Some(index) => drop(continuations.insert(index, link)),
            None => later.push((key, link)),
        }
    }
    continuations
}

fn logger(key: &str) -> MetricLogger {
    MetricLogger::of(split_key(key).1)
}

/// Removes each series whose values another logger has too, unless that distinguishes fewer folds.
fn without_copies(mut series: Vec<KeyedSeries<'_>>) -> Vec<KeyedSeries<'_>> {
    series.sort_by_cached_key(|(key, sample)| (sample.count(), logger(key)));
    let mut by_logger: BTreeMap<MetricLogger, Vec<KeyedSeries<'_>>> = BTreeMap::new();
    series.iter().for_each(|one| by_logger.entry(logger(one.0)).or_default().push(*one));

    let mut copies = BTreeSet::new();
    for &(key, sample) in &series {
        let own = logger(key);
        let others = by_logger
            .iter()
            .filter(|(other, all)| **other != own && all.len() >= by_logger[&own].len());
        let mut others = others.flat_map(|(_, all)| all);
        if others.any(|(other, whole)| !copies.contains(other) && is_part_of(sample, whole)) {
            copies.insert(key);
        }
    }
    series.retain(|(key, _)| !copies.contains(key));
    series
}

/// Returns whether `whole` has the values of `part`: at the same steps, in the same order, or as its
/// final result.
fn is_part_of(part: &CurveSample, whole: &CurveSample) -> bool {
    // TensorBoard has single precision.
    let is_same = |a: &CurvePoint, b: &CurvePoint| {
        a.value as f32 == b.value as f32 || a.value.is_nan() && b.value.is_nan()
    };
    let is_sampled = whole.count() > whole.points.len() as u64;
    let agrees_by = |position: fn(&CurvePoint) -> i64| {
        let mut matches = part.points.iter().filter_map(|point| {
            match whole.points.binary_search_by_key(&position(point), position) {
                Ok(index) => Some(is_same(point, &whole.points[index])),
                // Between two sampled points, the value is unknown.
                Err(index) if is_sampled && (1..whole.points.len()).contains(&index) => None,
                Err(_) => Some(false),
            }
        });
        matches.next() == Some(true) && matches.all(|is_match| is_match)
    };

    let is_result = matches!((&part.points[..], whole.points.last()), ([only], Some(last)) if is_same(only, last));
    is_result || agrees_by(|point| point.step) || agrees_by(|point| point.index as i64)
}
