//! Tests what the merger reports of a trial's objective.

use runyard_proto::agent::ObjectiveRule;

use super::*;

fn trial_spec() -> WorkerSpec {
    let rule = ObjectiveRule { metric: "loss".into(), rung_reports: vec![1, 3], earlier: None };
    WorkerSpec { objective_rule: Some(rule), ..WorkerSpec::default() }
}

impl TestWorker {
    fn log_to_run(&self, run: &str, second: u64, value: f64) {
        let at_ms = self.started_ms + second * 1_000;
        let points =
            vec![MlflowPoint { name: "loss".into(), step: 0, at_ms, bits: value.to_bits() }];
        let record = MlflowRecord {
            run: run.into(),
            at_ms,
            points,
            accepted_ms: wall_ms(),
            ..Default::default()
        };
        record.append(self.folder.path()).expect("appended");
    }
}

#[test]
fn folds_with_equal_values_survive_the_duplicate_filter_and_a_restart() {
    let worker = TestWorker::new();
    worker.log_to_run("a", 1, 0.9);
    worker.log_to_run("b", 2, 0.9);
    worker.merger_of(&trial_spec()).current_metrics();
    worker.log_to_run("c", 3, 0.7);

    let objective = worker.merger_of(&trial_spec()).finish().objective.expect("a summary");
    assert_eq!(objective.runs.iter().map(|run| run.last).collect::<Vec<_>>(), [0.9, 0.9, 0.7]);
}

#[test]
fn point_in_several_sources_is_one_report() {
    let worker = TestWorker::new();
    for (step, value) in [(1, 0.5), (2, 0.25), (3, 0.75)] {
        worker.append(EVENTS, &worker.event(step, "loss", value));
        worker.log(step as u64, step * 100, "loss", value.into());
        worker.append("run/metrics.jsonl", format!("{{\"loss\": {value}}}\n").as_bytes());
    }

    let mut merger = worker.merger_of(&trial_spec());
    let objective = merger.current_metrics().objective.expect("a summary");
    assert_eq!(
        (objective.reports, objective.runs.len(), objective.runs[0].min),
        (3, 1, Some(0.25))
    );
    assert_eq!(merger.finish().rungs.expect("reached").values, [(1, 0.5), (3, 0.75)].into());
}

#[test]
fn metrics_for_a_checkpoint_include_points_that_were_just_logged() {
    let worker = TestWorker::new();
    worker.append("run/metrics.jsonl", b"{\"accuracy\": 0.9}\n");
    worker.log_to_run("a", 1, 0.5);
    let expected = [("accuracy".into(), 0.9), ("loss".into(), 0.5)];
    assert_eq!(worker.merger().current_metrics().metrics, expected.into());
}

#[test]
fn placeholder_after_the_training_is_not_a_trials_last_value() {
    let worker = TestWorker::new();
    worker.append(EVENTS, &worker.event(5, "loss", 0.5));
    worker.append("work/test.tfevents", &scalar_record(worker.started_ms + 9_000, 0, "loss", 0.0));
    assert_eq!(worker.merger_of(&trial_spec()).finish().values["loss"], 0.5);
}

impl TestWorker {
    /// Logs `loss` at `steps` to a TensorBoard directory, `second` seconds after the start.
    fn log_to_directory(&self, directory: &str, second: u64, steps: &[i64], value: f32) {
        for step in steps {
            let at_ms = self.started_ms + second * 1_000 + step.unsigned_abs();
            self.append(
                &format!("work/{directory}/a.tfevents"),
                &scalar_record(at_ms, *step, "loss", value),
            );
        }
    }
}

fn scores(summary: &MergedSummary) -> Vec<f64> {
    summary.objective.iter().flat_map(|it| &it.runs).map(|run| run.last).collect()
}

#[test]
fn directories_are_folds_but_copies_placeholders_and_hparams_are_not() {
    let worker = TestWorker::new();
    worker.log_to_directory("a", 1, &[1, 2], 0.25);
    worker.log_to_directory("b", 1, &[1, 2], 0.75);
    worker.merger_of(&trial_spec()).poll(&[]);
    worker.log_to_directory("copy_of_a", 1, &[1, 2], 0.25);
    worker.log_to_directory("b/1798751409.25", 2, &[0], 0.5);
    worker.log_to_directory("version_1", 3, &[0], -1.0);

    let summary = worker.merger_of(&trial_spec()).finish();
    assert_eq!(scores(&summary), [0.25, 0.5]);
    assert_eq!(worker.curves_of(&summary, "a"), ["loss@1=0.25", "loss@2=0.25"]);
    assert_eq!(worker.curves_of(&summary, "b"), ["loss@1=0.75", "loss@2=0.75", "loss@0=0.5"]);
}

#[test]
fn timestamped_directory_continues_its_fold_after_a_resume() {
    let (first, second, mut spec) = (TestWorker::new(), TestWorker::new(), trial_spec());
    first.log_to_directory("120000/fold0", 1, &[1, 2], 0.25);
    first.log_to_directory("120000/fold1", 2, &[1], 9.0);
    let mut earlier = first.merger_of(&spec).finish().objective.expect("a summary");
    earlier.runs.iter_mut().for_each(|run| run.last_ms = 0);
    spec.objective_rule.as_mut().expect("a rule").earlier = Some(earlier);

    second.log_to_directory("130000/fold1", 1, &[2], 0.5);
    second.log_to_directory("130000/fold2", 2, &[1, 2], 0.75);
    assert_eq!(scores(&second.merger_of(&spec).finish()), [0.25, 0.5, 0.75]);
}
