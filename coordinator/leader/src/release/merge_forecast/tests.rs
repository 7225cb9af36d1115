//! Tests what a pipeline file alone says about a merge.

use runyard_state::{CancelRun, Command};
use runyard_test_state::StateFixture;
use runyard_types::ProjectName;

use super::Merge;
use crate::release::NoSnapshots;

const PIPELINE: &str = "version: 3
name: p
triggers: { push: { branches: [main] }, pull_request: {} }
stages:
  train: { run: 'true', outputs: { model: { path: out, type: model } } }
  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  serve:
    needs: gate
    deploy: { name: shop, model: m@champion, run: ./serve }
";

fn forecast(pipeline: &str, base: &str, is_release_branch: bool) -> String {
    let mut env = StateFixture::new();
    env.submit(pipeline);
    let name = "p-1".parse().expect("a name");
    let run = env.state.run(&ProjectName::default_project(), &name).expect("the run");
    let triggers =
        runyard_pipeline::parse("runyard.yaml", pipeline).ok().map(|it| it.pipeline.triggers);
    Merge::new(&NoSnapshots, &env.state, run, base, triggers)
        .forecast(is_release_branch)
        .sentences
        .join(". ")
}

#[test]
fn merge_releases_only_if_a_push_runs_on_a_release_branch() {
    assert!(forecast(PIPELINE, "next", true).ends_with("because a push to next starts no run"));
    assert!(forecast(PIPELINE, "main", false).ends_with("because main is not a release branch"));
    let with_paths = PIPELINE.replace("[main]", "[main], paths: [src]");
    assert!(forecast(&with_paths, "main", true).contains("if a change matches the `paths`"));
}

#[test]
fn holdout_is_a_condition_of_the_release() {
    let holdout = "  second: { evaluates: { model: train.model }, run: 'true', results: rows.csv }
  final: { gate: { results: second, holdout: true, checks: { accuracy: { metric: correct, min: 0.5 } } } }
  gate:
    needs: final
";
    let text = forecast(&PIPELINE.replace("\n  gate:\n", &format!("\n{holdout}")), "main", true);
    assert!(text.ends_with("if its run also passes the holdout gate final"), "{text}");
}

#[test]
fn conditions_are_evaluated_for_the_base_branch_and_approvals_are_named() {
    for (key, ending) in [
        ("if: git.branch == 'main'", "to m@champion and deploy to shop, if its run passes"),
        ("if: git.branch == 'stable'", "promote the model to m@champion, if its run passes"),
        ("if: git.author == 'me'", "deploy to shop (subject to `if:`), if its run passes"),
        ("approval: admin", "Stage serve will then wait for an admin, because it has `approval:`"),
    ] {
        let text = forecast(&format!("{PIPELINE}    {key}\n"), "main", true);
        assert!(text.ends_with(ending), "{text}");
    }
}

#[test]
fn server_counts_as_evaluated_unless_its_evaluation_has_ended_without_starting() {
    let served = PIPELINE.replace("results: rows.csv", "results: rows.csv, server: serve");
    let pipeline = format!(
        "{served}  other: {{ needs: gate, deploy: {{ name: other, model: m@champion, run: x }} }}\n"
    );
    let evaluated = |env: &StateFixture| {
        let run = env.state.runs.values().next().expect("the run");
        let merge = Merge::new(&NoSnapshots, &env.state, run, "main", None);
        Vec::from_iter(merge.evaluated_servers().map(|stage| stage.name.to_string()))
    };

    let mut env = StateFixture::new();
    env.submit(&pipeline);
    assert_eq!(evaluated(&env), ["serve"], "it may still start");

    let (project, run) = env.state.runs.keys().next().expect("a run").clone();
    let (reason, principal) = ("it hangs".into(), "ann".into());
    env.ok(Command::CancelRun(CancelRun { project, run, reason, principal }));
    assert_eq!(evaluated(&env), [""; 0]);

    let task = env.state.tasks.get_mut(&runyard_test_state::task("p-1/eval")).expect("a task");
    std::sync::Arc::make_mut(task).cached = true;
    assert_eq!(evaluated(&env), ["serve"]);
}
