//! Tests which values stand for a run.

use runyard_state::entity::{BestTrial, Sweep, SweepRole, Trial};
use runyard_test_state::StateFixture;

use super::*;

/// Returns a submitted run, and its tasks.
fn submitted(stages: &str) -> (Run, Vec<Task>) {
    let mut env = StateFixture::new();
    env.submit(&format!("version: 3\nname: t\nparams: {{ lr: 0.5 }}\nstages:\n{stages}"));
    let run = env.state.runs.values().next().expect("a run");
    let tasks = env.state.tasks_of(run).map(|task| Task::clone(task)).collect();
    (Run { params: [("lr".into(), "0.5".into())].into(), ..Run::clone(run) }, tasks)
}

fn report(task: &mut Task, name: &str, value: f64) {
    task.state = TaskState::Succeeded;
    task.result.metrics.insert(name.into(), value);
}

fn values(run: &Run, tasks: &[Task]) -> RunValues {
    RunValues::of_run(run, tasks, |task| Cow::Borrowed(&task.result.metrics))
}

fn listed(values: &RunValues) -> Vec<String> {
    let params = values.params_by_key().map(|(key, value)| format!("{key}={value}"));
    params.chain(values.metrics_by_key().map(|(key, value)| format!("{key}={value}"))).collect()
}

#[test]
fn metric_of_several_stages_is_listed_per_stage_except_for_the_champions() {
    let (mut run, mut tasks) = submitted("  a: { run: x }\n  b: { run: x }\n  c: { run: x }\n");
    for (task, value) in tasks.iter_mut().zip([1.0, 2.0, 3.0]) {
        report(task, "loss", value);
    }
    report(&mut tasks[1], "recall:cat", 0.5);
    run.stages.values_mut().next_back().expect("a stage").is_added_by_gate = true;
    let values = values(&run, &tasks);
    assert_eq!(listed(&values), ["lr=0.5", "a:loss=1", "b:loss=2", "recall:cat=0.5"]);
    assert_eq!(values.metrics.get("loss"), [&1.0, &2.0]);
    assert_eq!(values.metrics.get("b:loss"), [&2.0]);
    assert_eq!(values.metrics.get("recall:cat"), values.metrics.get("b:recall:cat"));
    assert!(values.metrics.get("a:recall:cat").is_empty());
}

#[test]
fn large_matrix_is_reduced_to_its_extremes() {
    let seeds: Vec<u32> = (0..50).collect();
    let (run, mut tasks) =
        submitted(&format!("  a: {{ run: x, matrix: {{ axes: {{ seed: {seeds:?} }} }} }}\n"));
    for (task, seed) in tasks.iter_mut().zip(seeds) {
        report(task, "loss", if seed == 3 { f64::NAN } else { f64::from((seed + 10) % 50) });
    }
    let values = values(&run, &tasks);
    assert_eq!(listed(&values), ["lr=0.5", "a[40]:loss=0", "a[39]:loss=49", "a[3]:loss=NaN"]);
    assert_eq!(values.metrics.get("a:loss").len(), 3);
}

#[test]
fn shards_are_listed_and_found_by_name() {
    let (run, mut tasks) = submitted("  a: { run: x, matrix: { axes: { n: [0, 1] } } }\n");
    for (task, (name, loss)) in tasks.iter_mut().zip([("12:00", 1.0), ("cats", 2.0)]) {
        task.label = name.into();
        task.shard = Some(Box::new(runyard_types::Digest::of(name.as_bytes())));
        report(task, "loss", loss);
    }
    let values = values(&run, &tasks);
    assert_eq!(listed(&values), ["lr=0.5", "a[shard=12:00]:loss=1", "a[shard=cats]:loss=2"]);
    assert_eq!(values.metrics.get("a[shard=12:00]:loss"), [&1.0]);
    assert_eq!(values.metrics.get("a:loss"), [&1.0, &2.0]);
}

#[test]
fn sweep_is_represented_by_its_best_trial() {
    let (run, mut tasks) = submitted(
        "  a:\n    run: x\n    tune:\n      metric: { name: acc, goal: max }\n      trials: 500\n      \
         parameters: { lr: { distribution: uniform, min: 0, max: 1 } }\n",
    );
    for number in 0..500 {
        let mut trial = tasks[0].clone();
        trial.key.index = Some(number);
        trial.sweep_role = Some(Box::new(SweepRole::Trial(Trial::default())));
        trial.param_values = [("lr", number.to_string())].into_iter().collect();
        report(&mut trial, "acc", f64::from(number % 300));
        tasks.push(trial);
    }
    assert_eq!(listed(&values(&run, &tasks)), ["lr=299", "acc=299"]);
    let sweep = Sweep { best: Some(BestTrial { number: 7, value: 1.0 }), ..Sweep::default() };
    tasks[0].sweep_role = Some(Box::new(SweepRole::Sweep(Box::new(sweep))));
    assert_eq!(listed(&values(&run, &tasks)), ["lr=7", "acc=7"]);
}

#[test]
fn parameter_is_listed_per_task_only_if_its_values_differ() {
    let mut values = RunValues::default();
    for (task, name, value) in [
        ("", "lr", "1e-3"),
        ("a", "lr", "0.001"),
        ("", "seed", "9007199254740992"),
        ("a", "seed", "9007199254740993"),
    ] {
        values.params.insert(task, name, value.to_owned());
    }
    assert_eq!(listed(&values), ["lr=1e-3", "seed=9007199254740992", "a:seed=9007199254740993"]);
    assert_eq!(values.params.get("a:lr"), ["0.001"]);
}

#[test]
fn shell_has_no_score() {
    let (mut run, mut tasks) = submitted("  a: { run: x }\n");
    report(&mut tasks[0], "loss", 0.25);
    run.policy.shell = Some(Default::default());
    assert_eq!(listed(&values(&run, &tasks)), ["lr=0.5"]);
}
