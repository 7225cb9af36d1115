//! Lines up the parameters and metrics of compared runs.

use std::collections::{BTreeMap, BTreeSet};

use runyard_proto::v1::{CompareRunsResponse, ComparedRun, ExperimentRun, MetricCurve, Point};
use runyard_text::shorten;

/// Maximum length of a title in column headings and legends.
const TITLE_CHARS_MAX: usize = 40;

/// The answer to `runyard compare`.
pub(super) struct RunComparison {
    pub(super) response: CompareRunsResponse,
    /// Whether the user named the metrics, so that each gets a chart.
    pub(super) has_chosen_metrics: bool,
}

/// One run's curve of a metric.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunCurve<'a> {
    /// The run's position in the comparison.
    pub(super) run_index: usize,
    pub(super) curve: &'a MetricCurve,
    pub(super) last_value: Option<f64>,
}

impl RunCurve<'_> {
    /// Returns the best point, if the metric's direction is known.
    pub(super) fn best(&self) -> Option<Point> {
        if self.curve.lower_is_better? { self.curve.lowest } else { self.curve.highest }
    }
}

impl RunComparison {
    /// Returns each run's name and title. An MLflow run has its label, unless another has the same.
    pub(super) fn labels(&self) -> Vec<String> {
        let summaries = || self.response.items.iter().map(|item| item.summary.as_ref());
        let labels = summaries().map(|summary| {
            let Some(run) = summary else { return String::new() };
            if !run.title.is_empty() {
                return format!("{} {}", target_name(run), shorten(&run.title, TITLE_CHARS_MAX));
            }

            let label_uses = summaries().flatten().filter(|other| other.label == run.label).count();
            let has_name = run.mlflow.is_some() && !run.label.is_empty() && label_uses == 1;
            if has_name { run.label.clone() } else { target_name(run).to_owned() }
        });
        labels.collect()
    }

    /// Returns each parameter's value in each run. Without `include_equal`, returns only the
    /// parameters that differ, unless there is just one run.
    pub(super) fn params(&self, include_equal: bool) -> Vec<(&str, Vec<Option<&str>>)> {
        let items = &self.response.items;
        let names = items.iter().flat_map(|item| &item.summary).flat_map(|run| run.params.keys());
        let rows = BTreeSet::from_iter(names).into_iter().map(|name| {
            let values = items.iter().map(|item| item.summary.as_ref()?.params.get(name));
            (name.as_str(), values.map(|value| value.map(String::as_str)).collect::<Vec<_>>())
        });
        let differs =
            |values: &[Option<&str>]| values.windows(2).any(|pair| !is_same(pair[0], pair[1]));
        rows.filter(|(_, values)| include_equal || items.len() == 1 || differs(values)).collect()
    }

    /// Groups the curves of all runs by `group`, which returns their metric's name or task-qualified key.
    pub(super) fn curves_by(
        &self,
        group: fn(&MetricCurve) -> &str,
    ) -> BTreeMap<&str, Vec<RunCurve<'_>>> {
        let mut groups: BTreeMap<&str, Vec<RunCurve<'_>>> = BTreeMap::new();
        for (index, ComparedRun { summary, curves, .. }) in self.response.items.iter().enumerate() {
            for curve in curves {
                let last = summary.as_ref().and_then(|run| run.metrics.get(&curve.key)).copied();
                let own_last = curve.last.filter(|_| !curve.source.is_empty());
                groups.entry(group(curve)).or_default().push(RunCurve {
                    run_index: index,
                    curve,
                    last_value: own_last.map(|point| point.value).or(last),
                });
            }
        }
        groups
    }
}

/// Returns the name by which commands address a compared run.
pub(super) fn target_name(run: &ExperimentRun) -> &str {
    run.shard_target.as_ref().unwrap_or(&run.target)
}

/// Returns whether two runs have the same value, as they do with `1e-3` and `0.001`.
fn is_same(a: Option<&str>, b: Option<&str>) -> bool {
    let (Some(a), Some(b)) = (a, b) else { return a == b };
    // Seeds may have more digits than a float.
    if let (Ok(a), Ok(b)) = (a.parse::<i128>(), b.parse::<i128>()) {
        return a == b;
    }
    let both_are = |word: &str| a.eq_ignore_ascii_case(word) && b.eq_ignore_ascii_case(word);
    let is_same_number = a.parse::<f64>().is_ok_and(|a| b.parse() == Ok(a));
    a == b || is_same_number || both_are("true") || both_are("false")
}

/// Returns whether `name`, such as `loss`, `train:loss`, `train[2]:loss` or `embed[shard=cats]:loss`,
/// means `curve`.
pub(super) fn curve_matches_name(curve: &MetricCurve, name: &str) -> bool {
    let task = curve.task.split_once('/').map_or("", |(_, task)| task);
    let stage = task.split('[').next().unwrap_or(task);
    let shard = format!("{stage}[shard={}]", curve.label);
    let prefix = name.strip_suffix(&curve.name).and_then(|rest| rest.strip_suffix(':'));
    name == curve.name
        || prefix.is_some_and(|prefix| [task, stage, shard.as_str()].contains(&prefix))
}
