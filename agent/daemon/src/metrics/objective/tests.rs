//! Tests the summary of an objective and the count of its reports.

use super::super::point::PointWriter;
use super::MetricLogger::{Mlflow, StageFile, TensorBoard};
use super::*;

/// A point's writer, step and value.
type Logged = (u32, i64, f64);

/// Tracks points that are logged one after another. A writer starts with its first point.
fn track(
    earlier: Option<ObjectiveSummary>,
    logger: MetricLogger,
    points: &[Logged],
) -> ObjectiveTracker {
    let rule = ObjectiveRule { metric: "loss".into(), rung_reports: vec![1, 3], earlier };
    let mut tracker = ObjectiveTracker::new(&rule, logger);
    let mut starts_ms = BTreeMap::new();
    for (at_ms, (id, step, value)) in (100..).zip(points.iter().copied()) {
        let started_ms = *starts_ms.entry(id).or_insert(at_ms);
        let writer = PointWriter { id, directory_id: 0, started_ms };
        let source = "runs".to_owned();
        tracker.add_point(
            &MetricPoint { name: "loss".into(), step, at_ms, value, writer, source },
            logger,
        );
    }
    tracker
}

/// Returns what the next attempt gets: the summary without this attempt's times.
fn inherited(tracker: &ObjectiveTracker) -> Option<ObjectiveSummary> {
    let mut summary = tracker.summary()?;
    summary.runs.iter_mut().for_each(|run| run.last_ms = 0);
    Some(summary)
}

/// Returns each run's last and lowest value.
fn runs(tracker: &ObjectiveTracker) -> Vec<(f64, Option<f64>)> {
    tracker.summary().expect("points").runs.iter().map(|run| (run.last, run.min)).collect()
}

#[test]
fn non_finite_values_and_placeholders_are_no_extremes() {
    let curve =
        [(1, 0, 0.0), (1, 5, 0.4), (1, 6, f64::NAN), (1, 7, f64::NEG_INFINITY), (1, 8, 0.5)];
    let tracker = track(None, TensorBoard, &[&curve[..], &[(2, 0, -1.0)]].concat());
    assert_eq!(runs(&tracker), [(0.5, Some(0.4))]);
    assert_eq!(tracker.rung_values[&1], 0.4);

    let real_zero = track(None, StageFile, &[(0, 0, 3.0), (0, 0, 0.0), (0, 0, 1.0)]);
    assert_eq!(runs(&real_zero), [(1.0, Some(0.0))]);
    let final_result = track(None, Mlflow, &[(1, 5, 3.0), (1, 0, 0.0)]);
    assert_eq!(runs(&final_result), [(0.0, Some(3.0))]);
}

#[test]
fn each_mlflow_run_is_a_fold_but_event_files_of_a_directory_are_one_curve() {
    let folds = [(1, 0, 0.9), (2, 0, 0.9), (3, 0, 0.7)];
    assert_eq!(runs(&track(None, Mlflow, &folds)), [0.9, 0.9, 0.7].map(|it| (it, Some(it))));
    assert_eq!(runs(&track(None, TensorBoard, &folds)), [(0.7, Some(0.7))]);

    let flood: Vec<_> = (0..=RUNS_MAX as u32).map(|id| (id, 0, 0.5)).collect();
    let summary = track(None, Mlflow, &flood).summary().expect("points");
    assert!(summary.has_omitted_runs && summary.runs.len() == RUNS_MAX);
}

#[test]
fn new_run_after_a_resume_is_a_fold_only_if_the_last_one_was_over() {
    let mut first = track(None, Mlflow, &[(1, 1, 0.2), (1, 2, 0.3)]);
    let resumed =
        |first: &ObjectiveTracker, step| runs(&track(inherited(first), Mlflow, &[(2, step, 0.4)]));
    assert_eq!(resumed(&first, 3), [(0.4, Some(0.2))]);
    assert_eq!(resumed(&first, 0), [(0.4, Some(0.2))]);

    first.finish_run(1);
    assert_eq!(resumed(&first, 3), [(0.4, Some(0.2))], "MLflow finishes a run at exit");
    assert_eq!(resumed(&first, 1), [(0.3, Some(0.2)), (0.4, Some(0.4))]);
    assert_eq!(track(inherited(&first), Mlflow, &[]).summary(), None);
}

#[test]
fn reports_are_counted_once_across_ranks_and_resumes() {
    let rungs =
        |tracker: &ObjectiveTracker| tracker.rung_values.clone().into_iter().collect::<Vec<_>>();
    let first = track(None, Mlflow, &[(1, 400, 0.9), (2, 400, 0.8), (2, 800, 0.7), (1, 800, 0.6)]);
    assert_eq!((rungs(&first), first.summary.reports), (vec![(1, 0.9)], 2));

    let repeats_a_step = track(inherited(&first), Mlflow, &[(3, 800, 0.7), (3, 1_200, 0.5)]);
    assert_eq!(rungs(&repeats_a_step), [(3, 0.5)]);
    let counts_from_zero = track(inherited(&first), Mlflow, &[(3, 0, 0.5), (3, 1, 0.4)]);
    assert_eq!(rungs(&counts_from_zero), [(3, 0.5)]);

    let no_steps = track(None, StageFile, &[(0, 0, 0.9), (0, 0, 0.9)]);
    assert_eq!(rungs(&track(inherited(&no_steps), StageFile, &[(0, 0, 0.3)])), [(3, 0.3)]);
}

#[test]
fn new_directory_whose_steps_start_over_after_a_resume_gives_a_warning() {
    use super::super::{
        latest::MergedSummary, merged_objective::MergedObjective, point::PointBatch,
    };

    for (directory_id, step, warnings) in [(7, 1, 1), (7, 3, 0), (0, 1, 0)] {
        let earlier = inherited(&track(None, TensorBoard, &[(1, 1, 0.5), (1, 2, 0.4)]));
        let rule = ObjectiveRule { metric: "loss".into(), rung_reports: Vec::new(), earlier };
        let writer = PointWriter { id: 2, directory_id, started_ms: 200 };
        let source = "runs130000".to_owned();
        let mut batch = PointBatch::default();
        batch.points.push(MetricPoint {
            name: "loss".into(),
            step,
            at_ms: 200,
            value: 0.3,
            writer,
            source,
        });

        let (mut objective, mut summary) =
            (MergedObjective::new(Some(&rule)), MergedSummary::default());
        objective.add_batch(&batch, TensorBoard);
        objective.add_to(&mut summary);
        assert_eq!(summary.notes.messages(false).count(), warnings, "{directory_id}, step {step}");
    }
}
