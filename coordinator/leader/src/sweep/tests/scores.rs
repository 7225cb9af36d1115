//! Tests how a trial's score follows from its curve, over all its attempts.

use runyard_proto::agent::{ObjectiveRun, ObjectiveSummary, WorkerSpec};
use runyard_state::SaveCheckpoint;

use super::*;
use crate::desired_set::desired_set;
use crate::metric_summary::{checkpoint_summary, complete_result};

/// Returns a sweep of two trials with further settings of its metric and of the sweep.
fn scored_file(metric: &str, tune: &str) -> String {
    file(&format!("{RANDOM}, trials: 2{tune}"), "    checkpoint: ckpt\n")
        .replace("goal: min", &format!("goal: min{metric}"))
}

/// Returns the report of a worker whose runs have these last and lowest values.
fn report(runs: &[(f64, f64)]) -> WorkerReport {
    let runs = runs.iter().map(|(last, min)| ObjectiveRun {
        last: *last,
        min: Some(*min),
        ..Default::default()
    });
    let runs: Vec<_> = runs.collect();
    let metrics = runs.last().map(|run| ("loss".to_owned(), run.last)).into_iter().collect();
    let objective =
        ObjectiveSummary { metric: "loss".into(), runs, reports: 2, ..Default::default() };
    WorkerReport { metrics, objective: Some(objective), ..WorkerReport::default() }
}

impl SweepCluster {
    fn succeed_with(&mut self, key: AttemptKey, report: WorkerReport) {
        self.finish_with(key, Outcome::Succeeded, report);
    }

    fn finish_with(&mut self, key: AttemptKey, outcome: Outcome, report: WorkerReport) {
        let mut result =
            TaskResult { metrics: report.metrics.clone(), ..trial_result("", "", 0.0) };
        let (_, attempt) = self.env.state.attempt(&key).expect("an attempt");
        complete_result(&self.env.state, &key, attempt, &[report], &mut result);
        self.env.finish(key, outcome, 0, result);
        self.settle();
    }

    /// Saves a checkpoint of a worker that has sent `report`.
    fn save(&mut self, key: &AttemptKey, report: WorkerReport) {
        let worker = WorkerKey { attempt: key.clone(), rank: 0 };
        self.live.set_worker_report(worker.clone(), report);
        let (_, attempt) = self.env.state.attempt(key).expect("an attempt");
        let metrics = checkpoint_summary(&self.live, &self.env.state, key, attempt);
        let (step, root, saved_at) = (key.to_string(), Digest::of(b""), self.env.state.clock.wall);
        let save = SaveCheckpoint { worker, step, saved_at, root, bytes: 1, metrics };
        self.env.ok(Command::SaveCheckpoint(save));
    }

    /// Saves a checkpoint if there is a `report`, and ends the attempt without a result.
    fn lose(&mut self, key: AttemptKey, report: Option<WorkerReport>) {
        if let Some(report) = report {
            self.save(&key, report);
        }
        self.end(key, Cause::Error);
        self.env.pass(600_000);
    }

    fn spec_of(&self, key: &AttemptKey) -> WorkerSpec {
        let set = desired_set(&self.env.state, 1, 1, &"n1".parse().expect("a name"));
        let mut specs = set.workers.into_iter().filter_map(|worker| worker.spec);
        specs.find(|spec| spec.attempt == key.to_string()).expect("a worker")
    }
}

#[test]
fn score_is_the_last_or_best_value_of_the_last_run_or_of_all() {
    for (settings, expected) in [
        (", runs: last", 0.5),
        (", runs: last, summary: best", 0.25),
        (", runs: mean", 0.75),
        (", runs: mean, summary: best", 0.5),
    ] {
        let mut it = SweepCluster::new(&scored_file(settings, ""));
        let [folds, diverged] = [0, 1].map(|number| it.start(number));
        it.succeed_with(folds, report(&[(1.0, 0.75), (0.5, 0.25)]));
        it.succeed_with(diverged, report(&[(f64::NAN, 0.01)]));
        assert_eq!(it.statuses(), "complete failed");
        assert_eq!(it.summary().best.expect("a winner").value(), expected, "{settings}");
        assert!(it.summary().warnings().is_empty(), "{settings}");
    }
}

#[test]
fn first_trial_with_several_runs_fails_a_sweep_that_does_not_say_which_count() {
    let mut it = SweepCluster::new(&scored_file("", ""));
    let [folds, _] = [0, 1].map(|number| it.start(number));
    it.succeed_with(folds, report(&[(1.0, 0.75), (0.5, 0.25)]));

    let sweep = it.task("s");
    assert_eq!(sweep.state, TaskState::Failed);
    assert!(sweep.reason.contains("trial 0 reported `loss` in 2"), "{}", sweep.reason);
}

#[test]
fn metrics_survive_lost_attempts_only_through_a_checkpoint() {
    let mut it = SweepCluster::new(&scored_file(
        ", summary: best",
        ", early-stop: { by: reports, max-step: 9 }",
    ));
    let first = it.start(0);
    it.lose(first, Some(report(&[(0.5, 0.25)])));
    let second = it.start(0);
    let spec = it.spec_of(&second);
    let rule = spec.objective_rule.expect("a rule");
    assert_eq!((rule.rung_reports, spec.rung_rule), (vec![1, 3], None));
    assert_eq!(rule.earlier, report(&[(0.5, 0.25)]).objective);

    it.lose(second, Some(WorkerReport::default()));
    let third = it.start(0);
    it.succeed_with(third, WorkerReport::default());
    assert_eq!(it.task("s[0]").result.metrics["loss"], 0.5);
    assert_eq!(it.summary().trials[0].score(), Some(0.25));

    let unsaved = it.start(1);
    it.lose(unsaved, None);
    let from_the_start = it.start(1);
    it.succeed_with(from_the_start, WorkerReport::default());
    assert_eq!(it.statuses(), "complete failed");
}

#[test]
fn evaluation_after_the_checkpoint_is_inherited_but_lost_work_is_not_the_best() {
    for (reports, best) in [(3, 0.125), (4, 0.25)] {
        let mut it = SweepCluster::new(&scored_file(", summary: best", ""));
        let first = it.start(0);
        it.save(&first, report(&[(0.5, 0.25)]));
        let mut later = report(&[(0.375, 0.125)]);
        later.objective.as_mut().expect("a summary").reports = reports;
        it.finish_with(first, Outcome::Ended { cause: Cause::Error, reason: String::new() }, later);
        it.env.pass(600_000);

        let second = it.start(0);
        it.succeed_with(second, WorkerReport::default());
        assert_eq!(it.task("s[0]").result.metrics["loss"], 0.375);
        assert_eq!(it.summary().trials[0].score(), Some(best));
    }
}

#[test]
fn new_settings_avoid_results_without_their_summary() {
    let mut it = SweepCluster::new(&scored_file("", ""));

    let mut keys = vec![it.content_key("s[0]")];
    for (run, text) in [
        ("p-2", scored_file(", summary: best", "")),
        ("p-3", scored_file(", summary: best", "").replace("name: loss", "name: error")),
        ("p-4", scored_file("", ", early-stop: { by: reports }")),
    ] {
        it.submit_next(run, &text);
        assert!(!keys.contains(&it.content_key("s[0]")), "{text}");
        keys.push(it.content_key("s[0]"));
    }

    it.submit_next("p-5", &scored_file(", summary: last, runs: last", ", early-stop: asha"));
    assert_eq!(it.content_key("s[0]"), keys[0]);
    let tune = it.summary().tune;
    let encoded = serde_json::to_string(&(&tune.metric, tune.early_stop)).expect("JSON");
    assert!(!["summary", "runs", "by"].iter().any(|key| encoded.contains(key)), "{encoded}");
}

#[test]
fn winner_with_missing_or_unfinished_folds_fails_the_sweep() {
    for (folds, note, expected) in
        [(1, "only 1 run", "from only 1 of 3 runs"), (3, "mean of 3 runs", "only 0 of its 3 runs")]
    {
        let mut it = SweepCluster::new(&scored_file(", runs: mean", ""));
        let [broken, whole] = [0, 1].map(|number| it.start(number));
        it.succeed_with(broken, report(&[(0.5, 0.5); 3][..folds]));
        let mut finished = report(&[(2.0, 2.0); 3]);
        let runs = &mut finished.objective.as_mut().expect("a summary").runs;
        runs.iter_mut().for_each(|run| run.is_finished = true);
        it.succeed_with(whole, finished);

        let summary = it.summary();
        assert_eq!(summary.trials[0].score_note(summary.tune), note);
        assert_eq!(summary.task.state, TaskState::Failed);
        assert!(summary.task.reason.contains(expected), "{}", summary.task.reason);
    }
}
