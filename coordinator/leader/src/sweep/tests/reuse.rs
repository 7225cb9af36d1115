//! Tests what a sweep takes from earlier ones: cached trials, and `start-with`.

use runyard_pipeline::SearchPoint;

use super::*;
use crate::content_key::components;
use crate::reuse::tests::submit_reusing;
use crate::sweep::trials_to_remember;

impl SweepCluster {
    pub(super) fn submit_next(&mut self, run: &'static str, text: &str) {
        self.env.submit(text);
        self.run = run;
        self.settle();
    }

    pub(super) fn content_key(&self, name: &str) -> Digest {
        let (run, none) = (self.run(), BTreeMap::new());
        components(run, &run.pipeline.stages[0], self.task(name), &[], &none, &none).key()
    }

    fn points(&self) -> Vec<SearchPoint> {
        self.summary().trials.iter().map(|trial| trial.task.search_point()).collect()
    }
}

#[test]
fn content_key_has_the_values_and_seed_but_not_the_limits() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 1, confirm: 1"), ""));
    it.complete(0, 1.0);
    let key = it.content_key("s[0]");
    assert_ne!(key, it.content_key("s[10000]"));
    it.submit_next("p-2", &file(&format!("{RANDOM}, trials: 7, parallel: 2"), ""));
    assert_eq!(key, it.content_key("s[0]"));
    assert_ne!(key, it.content_key("s[1]"));
}

#[test]
fn identical_sweep_repeats_the_points_and_the_stops() {
    let tune = |parallel| {
        let rule = "early-stop: { type: asha, min-step: 1, max-step: 9, eta: 3 }";
        format!(
            "parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}, trials: 14, parallel: {parallel}, {rule}"
        )
    };
    let mut it = SweepCluster::new(&file(&tune(2), ""));
    let [first, second] = [0, 1].map(|number| it.start(number));
    it.report_rungs(&first, &[(1, 0.5)]);
    it.report_rungs(&second, &[(1, 0.6)]);
    it.end(second, Cause::Cancelled);
    it.succeed(first, "loss", 0.1);
    (2..14).for_each(|number| it.complete(number, number.into()));
    let points = it.points();
    it.store.sweeps.extend(trials_to_remember(&it.env.state, it.task("s")));

    // Without any result, TPE would sample other points.
    it.submit_next("p-2", &file(&tune(14), ""));
    assert_eq!(it.points(), points);
    assert!(it.statuses().starts_with("pending stopped pending"), "{}", it.statuses());
    it.submit_next("p-3", &file(&tune(14), "").replace("run: train", "run: other"));
    assert!(it.points() != points && !it.statuses().contains("stopped"));
}

#[test]
fn earlier_sweep_informs_the_sampler_and_its_winner_runs_first() {
    let grid = |values| format!("method: grid, parameters: {{ x: {{ values: {values} }} }}");
    let mut it = SweepCluster::new(&file(&grid("[1, 2, 3]"), ""));
    for (number, point) in (0..).zip(it.points()) {
        let x = point.values().next().and_then(|x| x.parse().ok()).expect("a number");
        it.complete(number, x);
    }
    it.submit_next("p-2", &file(&format!("{}, start-with: p-1", grid("[2, 3, 4]")), ""));
    let labels: Vec<_> = it.summary().trials.iter().map(|it| it.task.label.as_str()).collect();
    assert_eq!(labels, ["x=2", "x=4"], "1 is outside the space, and 3 is known");
}

#[test]
fn unusable_earlier_sweep_fails_the_sweep_with_the_cause() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 1"), ""));
    let with = |run: &str| file(&format!("{RANDOM}, trials: 1, start-with: {run}"), "");
    for (run, text, cause) in [
        ("p-2", with("p-9"), "no such run"),
        ("p-3", with("p-1/other"), "name one of p-1/s"),
        ("p-4", with("p-1").replace("name: loss", "name: error"), "metric is `loss`"),
        ("p-5", with("p-1").replace("goal: min", "goal: max"), "opposite goal"),
    ] {
        it.submit_next(run, &text);
        let sweep = it.task("s");
        assert!(
            sweep.state == TaskState::Failed && sweep.reason.contains(cause),
            "{}",
            sweep.reason
        );
    }
}

/// Runs a sweep whose first trial is stopped and whose second wins, and caches its trials.
fn remembered_sweep(text: &str) -> SweepCluster {
    let mut it = SweepCluster::new(text);
    let [first, second] = [0, 1].map(|number| it.start(number));
    it.report_rungs(&second, &[(1, 0.5)]);
    it.report_rungs(&first, &[(1, 0.6)]);
    it.end(first, Cause::Cancelled);
    it.succeed(second, "loss", 0.1);
    it.store.sweeps.extend(trials_to_remember(&it.env.state, it.task("s")));
    it
}

#[test]
fn stops_are_not_repeated_once_the_trials_get_their_values_another_way() {
    let text = file(&format!("{RANDOM}, trials: 2, early-stop: asha"), "");
    let without_args = text.replace("    args: flags\n", "");
    let mut it = remembered_sweep(&without_args);
    it.submit_next("p-2", &without_args);
    assert_eq!(it.statuses(), "stopped pending");
    it.submit_next("p-3", &text);
    assert_eq!(it.statuses(), "pending pending");
}

#[test]
fn shorter_sweep_runs_its_trials_if_all_of_them_were_stopped() {
    let text = file(&format!("{RANDOM}, trials: 2, early-stop: asha"), "");
    let mut it = remembered_sweep(&text);
    it.submit_next("p-2", &text.replace("trials: 2", "trials: 1"));
    assert_eq!(it.statuses(), "pending");
}

#[test]
fn reused_sweep_keeps_its_ranking_and_the_outputs_that_are_read() {
    let rest = "  mix: { run: x, inputs: { models: s.top(2).model } }\n";
    let text = file(&format!("{RANDOM}, trials: 4, parallel: 4"), rest);
    let mut it = SweepCluster::new(&text);
    for (number, loss) in [(0, 0.3), (1, 0.1), (2, 0.2)] {
        it.complete(number, loss);
    }
    it.crash(3);
    let (statuses, inputs) = (it.statuses(), it.task("mix").inputs.clone());
    assert_eq!(inputs.len(), 2);

    submit_reusing(&mut it.env, &text.replace("min }", "max }"), &["mix"], "p-1").expect("it fits");
    it.run = "p-2";
    it.settle();
    assert_eq!((it.statuses(), &it.task("mix").inputs), (statuses, &inputs));
    assert!(submit_reusing(&mut it.env, &text.replace("(2)", "(3)"), &["mix"], "p-2").is_err());
}
