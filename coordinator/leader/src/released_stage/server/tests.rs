use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_proto::agent::WorkerSpec;
use runyard_state::entity::{Run, ShellSetup, TaskResult};
use runyard_state::{AddReferenceTask, Command, Resolution, ResolveTasks};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Digest, Outcome, ProjectName};

use crate::content_key::{CacheKeyInputs, components};
use crate::desired_set::desired_set;
use crate::private_server::check_tested_base;
use crate::release::RunInState;
use crate::released_stage::released_stage;
use crate::resolve::{TaskReadiness, task_readiness, task_variables};
use crate::run_starter::started_by;

const PIPELINE: &str = "version: 3
name: m
stages:
  train: { run: x, outputs: { model: out } }
  eval: { run: ask, evaluates: { model: train.model }, server: production }
  gate:
    gate:
      results: eval
      checks: { a: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  production:
    needs: gate
    env: { PROMPT: first }
    inputs: { adapter: 'model://m@champion' }
    deploy: { name: d, model: digits@1, run: serve first }
";

/// Runs a task, and returns what its agent got and its cache key.
fn evaluate(env: &mut StateFixture, name: &str) -> (WorkerSpec, CacheKeyInputs) {
    let (state, key) = (&env.state, task(name));
    let run = state.run(&key.project, key.run().expect("a run")).expect("a run");
    let waiting = &state.tasks[&key];
    let stage = run.definition_of(waiting).expect("a stage");
    let Ok(TaskReadiness::Runs(inputs)) = task_readiness(state, run, stage, waiting) else {
        panic!("{name} cannot start")
    };
    let variables = task_variables(state, run, stage, waiting).expect("variables");
    let cache_key = components(run, stage, waiting, &inputs, &variables, &BTreeMap::new());

    let queue =
        Resolution::Queue { content_key: None, inputs, env: variables, reason: String::new() };
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(key, queue)] }));
    let attempt = env.place(name, &["n1"]);
    let mut set = desired_set(&env.state, 1, 1, &"n1".parse().expect("a name"));
    env.finish(attempt, Outcome::Succeeded, 0, TaskResult::default());
    (set.workers.remove(0).spec.expect("a spec"), cache_key)
}

/// Evaluates `m-1` with the `first` file, and `m-2` with another server. Returns their cache keys.
fn two_runs(first: &str) -> (StateFixture, [CacheKeyInputs; 2]) {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.model();
    let second = PIPELINE.replace("first", "second");
    let keys = [("m-1", first), ("m-2", second.as_str())].map(|(run, file)| {
        env.submit_with(file, |submit| submit.code_root = Some(Digest::of(run.as_bytes())));
        env.work(&format!("{run}/train"), "n1", "model");
        evaluate(&mut env, &format!("{run}/eval")).1
    });
    (env, keys)
}

fn champion_task(env: &StateFixture) -> Result<Command, String> {
    let (state, project) = (&env.state, ProjectName::default_project());
    let [released, today] = ["m-1", "m-2"].map(|name| {
        let run = state.run(&project, &name.parse().expect("a name"));
        RunInState { state, run: run.expect("a run") }
    });
    let evaluation = today.run.pipeline.stage("eval").expect("a stage");
    let stage = released_stage((today, evaluation), (released, &task("m-1/gate")))?;
    Ok(Command::AddReferenceTask(AddReferenceTask {
        project,
        run: today.run.name.clone(),
        stage: evaluation.name.clone(),
        name: "eval.champion".parse().expect("a name"),
        input: "model".into(),
        root: Digest::of(b"m-1/train"),
        released: Some(Box::new(stage)),
    }))
}

#[test]
fn champion_gets_its_released_server_and_the_current_client() {
    let (mut env, [released_key, candidate_key]) = two_runs(PIPELINE);
    env.ok(champion_task(&env).expect("a released server"));
    let (client, key) = evaluate(&mut env, "m-2/eval.champion");
    assert_eq!(key, released_key, "the released result can be restored");
    assert_eq!(
        candidate_key.describe_changes_since(&key),
        ["input model", "the command of the server", "variable server.PROMPT"]
    );

    let root = |text: &str| Digest::of(text.as_bytes()).to_string();
    assert_eq!((client.code_root, client.inputs.len(), client.env.len()), (root("m-2"), 1, 0));
    let server = client.server.and_then(|server| server.spec).expect("a server");
    assert_eq!([&server.command, &server.env["PROMPT"]], ["serve first", "first"]);
    assert_eq!(server.code_root, root("m-1"));
    assert_eq!(server.inputs[0].name, "adapter");
    assert_eq!(server.inputs[0].root, root("m-1/train"));
    assert_eq!(server.serve.expect("a model").model_root, root("model"));
}

#[test]
fn adapter_is_deployed_only_on_the_base_that_it_was_tested_with() {
    let (env, _) = two_runs(PIPELINE);
    let key = task("m-2/production");
    let run = env.state.run(&key.project, key.run().expect("a run")).expect("a run");
    let stage = run.pipeline.stage("production").expect("a stage");
    assert!(check_tested_base(&env.state, run, stage, Digest::of(b"model")).is_ok());
    assert!(check_tested_base(&env.state, run, stage, Digest::of(b"newer")).is_err());
}

#[test]
fn server_that_never_ran_or_may_not_be_read_is_not_used() {
    let (env, _) = two_runs(&PIPELINE.replace(", server: production", ""));
    assert_eq!(champion_task(&env).err().as_deref(), Some("m-1/production has no result"));

    let (mut env, _) = two_runs(PIPELINE);
    env.mark_as_fork("m-2");
    assert!(champion_task(&env).is_err_and(|reason| reason.contains("a fork's run")));
}

#[test]
fn released_code_has_a_starter_only_if_the_same_user_released_it() {
    for (releaser, expected) in [("ann", Some("ann")), ("bob", None)] {
        let (mut env, _) = two_runs(PIPELINE);
        let [released, today] = ["m-1", "m-2"].map(|name| {
            (
                ProjectName::default_project(),
                name.parse::<runyard_types::RunName>().expect("a name"),
            )
        });
        Arc::make_mut(env.state.runs.get_mut(&released).expect("a run")).principal =
            releaser.into();
        env.ok(champion_task(&env).expect("a released server"));
        let (spec, _) = evaluate(&mut env, "m-2/eval.champion");
        assert_eq!(spec.started_by, expected.unwrap_or_default());

        let starter_of_shell = |env: &StateFixture, origin: &str| {
            let mut shell = Run::clone(&env.state.runs[&today]);
            let setup = ShellSetup { origin: Some(task(origin)), ..ShellSetup::default() };
            shell.policy.shell = Some(Arc::new(setup));
            started_by(&env.state, &shell, None).map(str::to_owned)
        };
        assert_eq!(starter_of_shell(&env, "m-2/eval").as_deref(), Some("ann"));
        assert_eq!(starter_of_shell(&env, "m-2/eval.champion").as_deref(), expected);

        env.state.runs.remove_mut(&released);
        assert_eq!(starter_of_shell(&env, "m-2/eval.champion"), None, "its release is archived");
    }
}

#[test]
fn champion_keeps_the_rules_of_its_pipeline_version() {
    let first = PIPELINE.replace("version: 3", "version: 1");
    let (mut env, [_, candidate_key]) = two_runs(&first);
    let add = champion_task(&env).expect("a released server");

    env.state.version = 8;
    assert!(env.state.check_version_allows(&add).is_err());
    assert!(champion_task(&env).is_err_and(|reason| reason.contains("cluster finalize")));
    env.state.version = runyard_state::STATE_VERSION;

    env.ok(add);
    let (client, key) = evaluate(&mut env, "m-2/eval.champion");
    let server = client.server.and_then(|server| server.spec).expect("a server");
    assert_eq!([client.pipeline_version, server.pipeline_version], [2, 1]);
    let changes = candidate_key.describe_changes_since(&key);
    assert!(changes.iter().any(|it| it.contains("version of the server")), "{changes:?}");
}

#[test]
fn champion_with_a_test_runs_whole_under_its_pipeline_version() {
    let today = PIPELINE.replace("server: production", "test: { files: [score.py] }");
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.model();
    let keys =
        [("m-1", today.replace("version: 3", "version: 1")), ("m-2", today)].map(|(run, file)| {
            env.submit(&file);
            env.work(&format!("{run}/train"), "n1", "model");
            evaluate(&mut env, &format!("{run}/eval")).1
        });

    env.ok(champion_task(&env).expect("a released evaluation"));
    let (spec, key) = evaluate(&mut env, "m-2/eval.champion");
    assert_eq!(spec.pipeline_version, 1);
    assert_eq!(key, keys[0], "the released result can be restored");
}
