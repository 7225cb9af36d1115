//! Tests the reference tasks of matrix evaluations, and the state version that gates need.

use runyard_pipeline_model::{
    Against, Anchor, Gate, IfNone, ModelAt, ModelRef, Pipeline, Results, StageKind,
};
use runyard_state::{AddReferenceTask, Command, CommandReply};
use runyard_types::Outcome;

use super::common::{TestEnv, failure, model_root, project, stage, task};

const SHARDED: &str = "version: 1
name: sharded
stages:
  train: { run: x, outputs: { model: { path: out, type: model } } }
  eval:
    evaluates: { model: train.model }
    matrix: { axes: { shard: [a, b, c] }, fail-fast: true }
    run: x
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: sharded@champion, stored: allow }
      checks: { accuracy: { metric: accuracy, margin: 0.02 } }
";

/// Runs the candidate's evaluation, and adds the champion's.
pub(crate) fn with_reference(env: &mut TestEnv) -> CommandReply {
    env.submit(SHARDED);
    for name in ["train", "eval[0]", "eval[1]", "eval[2]"] {
        env.resolve();
        env.work(&format!("sharded-1/{name}"), &["n1"], Outcome::Succeeded);
    }
    env.resolve();
    env.ok(Command::AddReferenceTask(AddReferenceTask {
        released: None,
        project: project(),
        run: "sharded-1".parse().expect("a run"),
        stage: stage("eval"),
        name: stage("eval.champion"),
        input: "model".into(),
        root: model_root("champion"),
    }))
}

#[test]
fn reference_stage_has_the_matrix_of_its_evaluation() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    let keys = [0, 1, 2].map(|index| format!("sharded-1/eval.champion[{index}]"));
    let expected = keys.iter().map(|key| task(key)).collect();
    assert_eq!(with_reference(&mut env), CommandReply::Tasks(expected));
    for (key, shard) in keys.iter().zip(["a", "b", "c"]) {
        let task = env.task(key);
        assert_eq!(task.param_values.get("shard"), Some(shard));
        assert_eq!(task.label, format!("shard={shard}"));
        assert_eq!(task.variant.as_deref(), Some(&("model".to_owned(), model_root("champion"))));
    }
    env.restart();
    env.check_replay();
}

#[test]
fn reference_stage_fails_fast_and_a_retry_keeps_its_finished_shards() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    with_reference(&mut env);
    let states = |env: &TestEnv| {
        [0, 1, 2].map(|index| env.state_of(&format!("sharded-1/eval.champion[{index}]")))
    };
    env.resolve();
    env.work("sharded-1/eval.champion[0]", &["n1"], Outcome::Succeeded);
    env.work("sharded-1/eval.champion[1]", &["n1"], failure());
    assert_eq!(states(&env), ["succeeded", "failed", "cancelled"]);
    assert_eq!(env.state_of("sharded-1/gate"), "running", "the gate reports the failure");
    env.cancel("sharded-1");
    env.retry("sharded-1", None);
    env.resolve();
    assert_eq!(states(&env), ["succeeded", "queued", "queued"]);
    env.check_replay();
}

#[test]
fn reference_stage_has_one_task_before_version_4() {
    let reply = with_reference(&mut TestEnv::with_nodes(1, 1));
    assert_eq!(reply, CommandReply::Tasks(vec![task("sharded-1/eval.champion")]));
}

fn results(pipeline: &mut Pipeline) -> &mut Results {
    pipeline.stages.iter_mut().find_map(|stage| stage.results.as_mut()).expect("an evaluation")
}

fn gate(pipeline: &mut Pipeline) -> &mut Gate {
    match &mut pipeline.stages.last_mut().expect("a stage").kind {
        StageKind::Gate(gate) => gate,
        other => panic!("{other:?}"),
    }
}

#[test]
fn new_results_and_gate_settings_need_version_4() {
    let edits: [fn(&mut Pipeline); 5] = [
        |pipeline| drop(results(pipeline).columns.insert("y_true".into(), "gold".into())),
        |pipeline| results(pipeline).error_rows_max = Some(0.1),
        |pipeline| gate(pipeline).show.push("question".into()),
        |pipeline| {
            let against = gate(pipeline).against.as_mut().expect("a comparison");
            let model = ModelRef { at: ModelAt::Version(9), ..against.model.clone() };
            against.anchor = Some(Anchor { model, margin: 0.01 });
        },
        |pipeline| {
            let against = gate(pipeline).against.as_mut().expect("a comparison");
            *against = Against { stored_allow: false, if_none: IfNone::Block, ..against.clone() };
        },
    ];
    for edit in edits {
        let mut env = TestEnv::new();
        let mut run = env.submission(SHARDED);
        edit(&mut run.pipeline);
        let submit = Command::SubmitRun(Box::new(run));
        let refused = env.refused(submit.clone());
        assert!(refused.contains("needs state version 4"), "{refused}");
        env.finalize();
        env.ok(submit);
    }
}
