//! Tests how a sweep opens, stops and ranks its trials, and what later stages receive.

use runyard_state::entity::{CheckpointProgress, CheckpointRef, ResolvedSource, RunState};
use runyard_state::{SetQuota, entity::Quota};
use runyard_test_state::submission;
use runyard_types::{ProjectName, Uid};

use super::*;
use crate::desired_set::desired_set;

const LATER: &str = "  use:\n    run: x\n    inputs: { best: s.best.model, top: s.top(3).model, all: s.top(1) }\n    env: { X: '${{ s.best.params.x }}', SCORE: '${{ s.best.value }}' }\n";

#[test]
fn bad_trials_do_not_fail_the_stage_and_later_stages_get_the_confirmed_winner() {
    let mut it =
        SweepCluster::new(&file(&format!("{RANDOM}, trials: 5, parallel: 2, confirm: 2"), LATER));
    assert_eq!(it.statuses(), "pending pending");
    it.crash(0);
    for (number, loss) in [(1, 0.5), (2, f64::NAN), (3, 0.25), (4, f64::NEG_INFINITY)] {
        it.complete(number, loss);
    }
    assert_eq!(it.statuses(), "failed complete failed complete failed");
    assert_eq!(it.task("use").state, TaskState::Waiting, "it waits for the confirmation");
    let seed = |name| it.task(name).trial().expect("a trial").seed;
    assert!(seed("s[3]") != seed("s[10000]") && seed("s[10000]") != seed("s[10001]"));
    assert_eq!(it.task("s[10001]").search_point(), it.task("s[3]").search_point());
    it.complete(10_000, 1.0);
    it.complete(10_001, 0.5);

    let later = it.task("use");
    assert_eq!(Some(later.env["X"].as_str()), it.task("s[3]").param_values.get("x"));
    assert_eq!(later.env["SCORE"], "0.75");
    let model = |task: &str| ResolvedSource::Tree(Digest::of(task.as_bytes()));
    let inputs: Vec<_> =
        later.inputs.iter().map(|it| (it.workspace_path.as_deref(), it.source.clone())).collect();
    let expected = [
        (Some("inputs/all/1/model"), model("p-1/s[3]")),
        (None, model("p-1/s[3]")),
        (Some("inputs/top/1"), model("p-1/s[3]")),
        (Some("inputs/top/2"), model("p-1/s[1]")),
    ];
    assert_eq!(inputs, expected);
    let attempt = it.env.place("p-1/use", &["n1"]);
    it.succeed(attempt, "none", 0.0);
    assert_eq!(it.run().state, RunState::Succeeded);
}

#[test]
fn trial_gets_a_map_as_json_and_in_hydras_grammar() {
    let tune = "method: grid, parameters: { x: { values: [{ lr: 1 }, { lr: 1, b: 2 }] } }";
    let mut it = SweepCluster::new(&file(tune, "").replace("args: flags", "args: hydra"));
    it.start(0);
    let set = desired_set(&it.env.state, 1, 1, &"n1".parse().expect("a name"));
    let spec = set.workers[0].spec.as_ref().expect("a spec");
    assert_eq!(spec.command, r#"train x="${RUNYARD_PARAM_hydra_X?}""#);
    assert!(spec.env["RUNYARD_PARAM_hydra_X"].starts_with("{lr:1"), "{:?}", spec.env);
    assert!(spec.env["RUNYARD_PARAM_X"].starts_with(r#"{"lr": 1"#), "{:?}", spec.env);
}

#[test]
fn worker_gets_the_trials_values_as_parameters_and_its_rungs() {
    let tune = format!(
        "{RANDOM}, trials: 2, early-stop: {{ type: asha, min-step: 1, max-step: 9, eta: 3 }}"
    );
    let mut it = SweepCluster::new(&file(&tune, ""));
    it.start(1);
    let set = desired_set(&it.env.state, 1, 1, &"n1".parse().expect("a name"));
    let spec = set.workers[0].spec.as_ref().expect("a spec");
    let names: Vec<_> = spec.env.keys().collect();
    assert_eq!(names, ["RUNYARD_PARAM_X", "RUNYARD_TRIAL", "RUNYARD_TRIAL_SEED"]);
    assert_eq!(spec.command, "train --x \"$RUNYARD_PARAM_X\"");
    assert_eq!(spec.rung_rule.as_ref().expect("a rule").steps, [1, 3]);
    assert_ne!(spec.pipeline_version, 0, "an agent of release 0.1.0 must not get it");
}

#[test]
fn unfinalized_cluster_refuses_a_sweep() {
    let text = file(&format!("{RANDOM}, trials: 2"), "").replace("version: 3", "version: 1");
    let refusal = State::default()
        .check_version_allows(&submission(&text, Uid::parse(&"0".repeat(26)).expect("a key")));
    let refusal = refusal.expect_err("version 1").to_string();
    assert!(refusal.contains("`tune:`") && refusal.contains("cluster finalize"), "{refusal}");
}

#[test]
fn worse_trial_is_stopped_at_a_rung_and_cannot_win() {
    let tune = format!(
        "{RANDOM}, trials: 3, early-stop: {{ type: asha, min-step: 1, max-step: 9, eta: 3 }}"
    );
    let mut it = SweepCluster::new(&file(&tune, ""));
    let attempts = [0, 1, 2].map(|number| it.start(number));
    it.report_rungs(&attempts[0], &[(1, 0.5)]);
    it.report_rungs(&attempts[1], &[(1, 0.6)]);
    it.report_rungs(&attempts[2], &[(1, 0.7)]);
    let [first, second, third] = attempts;
    it.end(second, Cause::Failure);
    it.succeed(third, "loss", 2.0);
    assert_eq!(
        it.statuses(),
        "running stopped complete",
        "the third finished before its stop arrived"
    );

    // An error is retried, and the steps that the next attempt repeats are not judged again.
    it.end(first, Cause::Error);
    it.env.pass(600_000);
    let again = it.start(0);
    it.report_rungs(&again, &[(1, 9.0), (3, 0.4)]);
    assert_eq!(it.task("s[0]").trial().expect("a trial").rungs, [(1, 0.5), (3, 0.4)].into());
    it.succeed(again, "loss", 1.0);
    assert_eq!(it.summary().best.expect("a winner").trial.number, 0, "although trial 1 has 0.6");
    assert_eq!(it.run().state, RunState::Succeeded);
}

#[test]
fn misnamed_metric_fails_the_sweep_early_and_names_the_reported_ones() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 50, parallel: 2"), LATER));
    for number in 0..3 {
        let attempt = it.start(number);
        it.succeed(attempt, "val_loss", 0.1);
    }
    let reason = &it.task("s").reason;
    assert!(reason.contains("`loss`") && reason.contains("they reported `val_loss`"), "{reason}");
    assert_eq!(it.statuses(), "failed failed failed abandoned");
    assert_eq!((it.run().state, it.task("use").reason.as_str()), (RunState::Failed, "s failed"));
}

#[test]
fn grid_tries_the_given_point_first_and_each_point_once() {
    let tune = "method: grid, parameters: { x: { values: [1, 2, 3] } }, start-with: [{ x: 2 }]";
    let mut it = SweepCluster::new(&file(tune, ""));
    (0..3).for_each(|number| it.complete(number, 1.0));
    let mut labels: Vec<_> = it.summary().trials.iter().map(|it| it.task.label.as_str()).collect();
    labels[1..].sort_unstable();
    assert_eq!(labels, ["x=2", "x=1", "x=3"]);
    assert_eq!(it.run().state, RunState::Succeeded);
}

#[test]
fn budget_counts_running_trials_and_drops_unstarted_ones() {
    let text = file(
        &format!("{RANDOM}, trials: 9, parallel: 3, budget: {{ gpu-hours: 1 }}"),
        "    resources: { gpu: 1 }\n",
    );
    let mut it = SweepCluster::new(&text);
    it.env.devices("n1", 3);
    let placed = it.env.place_on("p-1/s[2]", "n1:2");
    let attempts = [0, 1].map(|number| it.start(number));
    it.later_ms = 1_800_000;
    it.settle();
    assert!(it.task("s[2]").attempts[0].stop.is_some());
    it.end(placed, Cause::Cancelled);
    assert_eq!(it.statuses(), "running running abandoned");
    // The attempts end at that time.
    it.env.state.clock.wall.0 += std::mem::take(&mut it.later_ms);
    attempts.into_iter().for_each(|attempt| it.succeed(attempt, "loss", 1.0));
    assert_eq!(it.statuses(), "complete complete abandoned");
    assert!(it.task("s").reason.ends_with("the GPU budget is used up"), "{}", it.task("s").reason);
}

#[test]
fn task_quota_limits_open_trials_but_never_stalls_the_sweep() {
    for (tasks, expected) in [(3, "pending pending"), (1, "pending")] {
        let mut it =
            SweepCluster::unsettled(&file(&format!("{RANDOM}, trials: 9, parallel: 9"), ""));
        let quota = Quota { tasks: Some(tasks), ..Quota::default() };
        let project = ProjectName::default_project();
        it.apply(Command::SetQuota(SetQuota { project, quota, principal: "ada".into() }));
        assert_eq!(it.statuses(), expected);
    }
}

#[test]
fn false_condition_skips_the_sweep_without_a_trial() {
    let it = SweepCluster::new(&file(
        &format!("{RANDOM}, trials: 9"),
        &format!("    if: git.branch == 'main'\n{LATER}"),
    ));
    assert_eq!((it.statuses().as_str(), it.task("use").reason.as_str()), ("", "s was skipped"));
    assert!(it.run().state.is_final());
}

#[test]
fn sweep_of_4096_trials_takes_commands_of_bounded_size() {
    let mut it =
        SweepCluster::unsettled(&file(&format!("{RANDOM}, trials: 4096, parallel: 512"), ""));
    it.resolve();
    while !it.run().state.is_final() {
        while let Some(step) = it.next_step() {
            assert!(runyard_types::encode(&step).len() < 8 << 10);
            it.env.ok(step);
        }
        let waiting = it.env.state.tasks.values().filter(|task| task.state == TaskState::Waiting);
        let restore = |task: &std::sync::Arc<Task>| {
            let distance = task.key.index.expect("a trial").abs_diff(4_000);
            let (content_key, result) =
                (Digest::of(b""), trial_result("", "loss", distance.into()));
            let reason = String::new();
            (
                task.key.clone(),
                Resolution::Restore { content_key, inputs: Vec::new(), result, reason },
            )
        };
        let items = waiting.map(restore).collect();
        it.env.ok(Command::ResolveTasks(ResolveTasks { items }));
    }
    assert_eq!(check_invariants(&it.env.state), []);
    assert_eq!(
        (it.summary().trials.len(), it.summary().best.expect("a winner").trial.number),
        (4_096, 4_000)
    );
    assert!(
        runyard_types::encode(it.task("s")).len() < 2 << 10,
        "the sweep does not grow with its trials"
    );
}

#[test]
fn trial_that_resumed_after_its_last_report_does_not_count_against_its_point() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 3"), ""));
    for number in 0..2 {
        let attempt = it.start(number);
        it.succeed(attempt, "other", 0.1);
    }
    let from = CheckpointRef { attempt: 1, step: "last".into(), saved_at: TimestampMs(0) };
    let progress = CheckpointProgress { resumed_from: Some(from), ..CheckpointProgress::default() };
    let resumed = it.env.state.tasks.get_mut(&task("p-1/s[1]")).expect("a trial");
    std::sync::Arc::make_mut(resumed).attempts[0].checkpoints = Some(Box::new(progress));
    assert_eq!(it.statuses(), "failed abandoned pending");
}
