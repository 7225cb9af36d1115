//! Tests which results a run takes over, on the real state machine.

use runyard_state::check_invariants;
use runyard_state::entity::{ResolvedSource, TaskResult};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Digest, Outcome, ProjectName};

use super::*;
use crate::release::NoSnapshots;
use crate::{TaskReadiness, task_readiness, task_variables};

const FILE: &str = "version: 3
name: t
stages:
  prep: { run: x, outputs: { rows: out } }
  stats: { run: x }
  train: { run: x, inputs: { rows: prep.rows }, matrix: { axes: { fold: [0, 1] } }, outputs: { model: out } }
  eval: { run: x, needs: stats, inputs: { model: train.model }, env: { MEAN: '${{ stats.metrics.mean }}' } }
";

fn run(env: &StateFixture, name: &str) -> Run {
    let name = name.parse().expect("a name");
    Run::clone(env.state.run(&ProjectName::default_project(), &name).expect("a run"))
}

/// Submits the stages `only` of `file` on the results of `earlier`, and returns the warnings.
pub(crate) fn submit_reusing(
    env: &mut StateFixture,
    file: &str,
    only: &[&str],
    earlier: &str,
) -> Result<Vec<String>, String> {
    let earlier = run(env, earlier);
    let mut pipeline = runyard_pipeline::parse("runyard.yaml", file).expect("valid").pipeline;
    let selected = only.iter().map(|name| name.parse().expect("a name")).collect();
    let (stages, _) = select_for_reuse(&mut pipeline, &selected)?;

    let mut new = Run { pipeline: pipeline.into(), policy: Default::default(), ..earlier.clone() };
    let has_tree = |root| Ok(root != Digest::of(b"collected-1/train"));
    let warnings = plan_reuse(&NoSnapshots, (&env.state, &earlier), &mut new, &stages, &has_tree)
        .map_err(|status| status.message().to_owned())?;
    env.submit_with(file, |run| {
        (run.pipeline, run.policy) = (Arc::unwrap_or_clone(new.pipeline), new.policy);
    });
    assert_eq!(check_invariants(&env.state), []);
    Ok(warnings)
}

fn trained() -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(FILE);
    env.work("t-1/prep", "n1", "rows");
    env.work("t-1/train[0]", "n1", "model");
    env.work("t-1/train[1]", "n1", "model");
    env.queue("t-1/stats", Vec::new());
    let attempt = env.place("t-1/stats", &["n1"]);
    let result = TaskResult { metrics: [("mean".into(), 0.5)].into(), ..TaskResult::default() };
    env.finish(attempt, Outcome::Succeeded, 0, result);
    env.work("t-1/eval", "n1", "report");
    env
}

#[test]
fn outputs_and_metrics_are_kept_and_can_be_reused_again() {
    let mut env = trained();
    let warnings = submit_reusing(&mut env, &FILE.replace("[0, 1]", "[5]"), &["eval"], "t-1");
    assert_eq!(warnings.expect("it fits"), ["stage train keeps the matrix of t-1"]);

    let models = ["t-1/train[0]", "t-1/train[1]"].map(|key| Digest::of(key.as_bytes()));
    let mut roots = Vec::new();
    env.state.for_each_blob_ref(|blob| roots.push(blob.digest));
    assert_eq!(roots.iter().filter(|root| models.contains(root)).count(), 4, "both runs keep both");

    submit_reusing(&mut env, FILE, &["eval"], "t-2").expect("it fits");
    let (state, run) = (&env.state, run(&env, "t-3"));
    let eval = &state.tasks[&task("t-3/eval")];
    let stage = run.stage_of(&eval.key).expect("a stage");
    let Ok(TaskReadiness::Runs(inputs)) = task_readiness(state, &run, stage, eval) else {
        panic!("eval does not run")
    };
    assert!(inputs.into_iter().map(|it| it.source).eq(models.map(ResolvedSource::Tree)));
    assert_eq!(task_variables(state, &run, stage, eval).expect("it has the metric")["MEAN"], "0.5");
    let ancestors =
        Vec::from_iter(state.made_from(&run, &eval.key).iter().map(ToString::to_string));
    assert_eq!(ancestors, ["reused:t-1/stats", "reused:t-1/train"]);
}

#[test]
fn results_that_do_not_fit_are_refused() {
    let mut env = trained();
    env.submit(FILE);
    env.submit(FILE);
    env.mark_as_fork("t-3");
    let small = "version: 3\nname: collected\nstages:\n  train: { run: x, outputs: { model: out } }\n  \
                 eval: { run: x, inputs: { model: train.model } }\n";
    env.submit(small);
    env.work("collected-1/train", "n1", "model");

    let (new_output, new_stage) = (FILE.replace("model", "weights"), FILE.replace("train", "fit"));
    for (file, only, earlier, expected) in [
        (FILE, "prep", "t-1", "use no result of another stage"),
        (FILE, "prep eval", "t-1", "results of prep, which runs again"),
        (FILE, "eval", "t-2", "has not succeeded"),
        (FILE, "eval", "t-3", "from a fork"),
        (new_output.as_str(), "eval", "t-1", "kept no output `weights`, only [model]"),
        (new_stage.as_str(), "eval", "t-1", "did not run a stage fit"),
        (small, "eval", "t-1", "gained or lost a matrix"),
        (small, "eval", "collected-1", "no longer stored"),
    ] {
        let only = Vec::from_iter(only.split(' '));
        let refusal = submit_reusing(&mut env, file, &only, earlier).expect_err(expected);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn approval_and_needs_of_a_reused_stage_pass_to_the_next() {
    let mut env = trained();
    let file =
        FILE.replace("train: {", "build: { run: x }\n  train: { needs: build, approval: admin,");
    submit_reusing(&mut env, &file, &["build", "eval"], "t-1").expect("it fits");
    let run = run(&env, "t-2");
    let eval = run.pipeline.stage("eval").expect("a stage");
    assert!(eval.approval.is_some() && eval.needs.iter().any(|need| need.as_str() == "build"));
}
