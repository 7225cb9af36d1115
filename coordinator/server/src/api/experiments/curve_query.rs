//! The curves that a comparison asks for, and one target's share of the response's size.

use std::ops::RangeInclusive;

use runyard_history::curves::{CurvePoint, CurveSample};
use runyard_history::run_values::qualified_name;
use runyard_proto::v1::{CompareRunsRequest, MetricCurve, Point};
use runyard_types::KnownMetric;
use tonic::Status;

const TARGETS_MAX: usize = 100;
const NAMES_MAX: usize = 100;
const CURVE_POINTS_DEFAULT: usize = 500;
/// The points that a curve gets however many curves there are.
const CURVE_POINTS_MIN: usize = 16;

/// What a comparison returns of each target (each compared run). The limits are those of one
/// target.
#[derive(Debug, Clone)]
pub(super) struct CurveQuery {
    /// The requested metrics; empty for all.
    names: Vec<String>,
    pub(super) is_summary_only: bool,
    /// Whether the comparison fails instead of leaving something out.
    pub(super) is_whole: bool,
    /// Whether that also holds for the curves' points.
    pub(super) has_all_points: bool,
    /// The steps to zoom in on, if any.
    pub(super) steps: Option<RangeInclusive<i64>>,
    /// Maximum number of points in one curve.
    curve_points_max: usize,
    /// The points that all metric curves share. The GPU curves share `gpu_points_max`.
    pub(super) points_max: usize,
    pub(super) gpu_points_max: usize,
    /// Maximum number of curves that were not asked for by name.
    pub(super) curves_max: usize,
    /// Maximum number of tasks per stage.
    pub(super) tasks_per_stage_max: usize,
    pub(super) mlflow_runs_max: usize,
    /// Maximum size of the series that are parsed again for a range of steps.
    pub(super) detail_bytes_max: u64,
}

impl CurveQuery {
    pub(super) const ALL_STEPS: RangeInclusive<i64> = i64::MIN..=i64::MAX;

    pub(super) fn new(request: &CompareRunsRequest) -> Result<Self, Status> {
        let target_count = request.targets.len();
        if !(1..=TARGETS_MAX).contains(&target_count) {
            return Err(Status::invalid_argument(format!(
                "cannot compare {target_count} runs; name 1 to {TARGETS_MAX}"
            )));
        }
        if request.names.len() > NAMES_MAX {
            return Err(Status::invalid_argument(format!(
                "cannot select more than {NAMES_MAX} metrics by name; name none to get all"
            )));
        }
        let steps = request.from_step.unwrap_or(i64::MIN)..=request.to_step.unwrap_or(i64::MAX);
        if steps.is_empty() {
            return Err(Status::invalid_argument("`from_step` is greater than `to_step`"));
        }

        let has_all_points = request.whole && request.points_max == 0;
        let unless_whole = |limit: usize| if request.whole { usize::MAX } else { limit };
        Ok(Self {
            is_whole: request.whole,
            has_all_points,
            names: request.names.clone(),
            is_summary_only: request.summary_only,
            steps: Some(steps).filter(|steps| *steps != Self::ALL_STEPS),
            curve_points_max: match request.points_max {
                0 => CURVE_POINTS_DEFAULT,
                points => points as usize,
            },
            points_max: if has_all_points { 2_000_000 } else { 250_000 / target_count },
            gpu_points_max: 50_000 / target_count,
            curves_max: if request.whole { 200_000 } else { 50_000 / target_count },
            tasks_per_stage_max: unless_whole((1_000 / target_count).min(200)),
            mlflow_runs_max: unless_whole((1_000 / target_count).min(100)),
            detail_bytes_max: (128 << 20) / target_count as u64,
        })
    }

    /// Returns whether the request names this metric of `task`, as `loss` or as `train:loss`.
    pub(super) fn is_requested_by_name(&self, task: &str, name: &str) -> bool {
        let stage = task.split('[').next().unwrap_or(task);
        self.names.iter().filter(|requested| requested.ends_with(name)).any(|requested| {
            requested == name
                || [task, stage]
                    .iter()
                    .any(|qualifier| *requested == qualified_name(qualifier, name))
        })
    }

    pub(super) fn wants_points(&self, task: &str, name: &str) -> bool {
        !self.is_summary_only && (self.names.is_empty() || self.is_requested_by_name(task, name))
    }

    /// Returns how many points each of `curves` gets if they have `points` in all.
    pub(super) fn points_per_curve(&self, points: usize, curves: usize) -> usize {
        if self.has_all_points {
            return self.points_max;
        }
        (points / curves.max(1)).max(CURVE_POINTS_MIN).min(self.curve_points_max)
    }

    /// Fails if all points are wanted, and a target's `points` do not fit.
    pub(super) fn check_points(&self, points: u64) -> Result<(), Status> {
        if self.has_all_points && points > self.points_max as u64 {
            Err(too_large())
        } else {
            Ok(())
        }
    }

    pub(super) fn omitted_curves_note(
        &self,
        target: &str,
        omitted: usize,
    ) -> Result<Option<String>, Status> {
        // A metric that is requested by name is never omitted.
        if self.is_whole && self.names.is_empty() && omitted > 0 {
            return Err(too_large());
        }
        Ok((omitted > 0).then(|| {
            format!("{omitted} more curves of {target} are left out; select metrics by name")
        }))
    }
}

pub(super) fn too_large() -> Status {
    Status::failed_precondition(
        "the whole comparison does not fit in one response; compare fewer runs or only their stages, \
         or ask for less with `--points 500`, `--no-curves` or `--metric NAME`",
    )
}

/// Returns a curve with the statistics of `full_sample`, and `points` ordered by step.
pub(super) fn curve_message(
    name: &str,
    full_sample: &CurveSample,
    mut points: Vec<CurvePoint>,
) -> MetricCurve {
    points.sort_by_key(|point| point.step);
    let message =
        |point: CurvePoint| Point { step: point.step, at_ms: point.at_ms, value: point.value };
    MetricCurve {
        name: name.to_owned(),
        key: name.to_owned(),
        steps: points.iter().map(|point| point.step).collect(),
        times_ms: points.iter().map(|point| point.at_ms).collect(),
        values: points.iter().map(|point| point.value).collect(),
        count: full_sample.count(),
        last: full_sample.last().map(message),
        lowest: full_sample.lowest().map(message),
        highest: full_sample.highest().map(message),
        lower_is_better: lower_is_better(name),
        ..MetricCurve::default()
    }
}

/// Returns the direction that a name such as `train/loss` or `eval_f1_macro` implies.
fn lower_is_better(name: &str) -> Option<bool> {
    let direction = |name: &str| KnownMetric::of(name).map(|metric| metric.lower_is_better);
    let last_part = name.rsplit('/').next().unwrap_or(name);
    let without_split = ["train_", "val_", "valid_", "validation_", "eval_", "test_"]
        .into_iter()
        .find_map(|split| last_part.strip_prefix(split));
    direction(name).or_else(|| direction(without_split.unwrap_or(last_part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_comparison_fails_where_another_leaves_something_out() {
        let query = |whole: bool, points_max: u32| {
            let targets = vec![String::new(); 2];
            let request = CompareRunsRequest { targets, whole, points_max, ..Default::default() };
            CurveQuery::new(&request).expect("valid")
        };
        let fits = |query: CurveQuery| {
            [query.check_points(2_000_001).is_ok(), query.omitted_curves_note("t-1", 1).is_ok()]
        };
        assert_eq!(fits(query(false, 0)), [true, true]);
        assert_eq!(fits(query(true, 500)), [true, false]);
        assert_eq!(fits(query(true, 0)), [false, false]);
        assert!(query(true, 0).check_points(2_000_000).is_ok());
    }

    #[test]
    fn direction_of_a_metric_is_known_only_from_a_clear_name() {
        for (name, expected) in [
            ("train/loss", Some(true)),
            ("val/cross_entropy", Some(true)),
            ("val/acc", Some(false)),
            ("eval_f1_macro", Some(false)),
            ("test_neg_log_loss", None),
            ("learning_rate", None),
            ("grad_acc", None),
        ] {
            assert_eq!(lower_is_better(name), expected, "{name}");
        }
    }
}
