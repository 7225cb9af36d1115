//! Tests stages that continue the MLflow run of another task.

use std::sync::Arc;

use runyard_state::entity::{Resumption, TaskResult};
use runyard_state::{Resolution, ResolveTasks};
use runyard_test_state::task;
use runyard_types::Digest;

use super::TestClient::Stage;
use super::*;

/// Continues `run` as `worker`, and logs an accuracy and a plot to it.
async fn continue_run(world: &MlflowFixture, worker: &str, run: &str, accuracy: f64) {
    let resume = json!({ "run_id": run, "status": "RUNNING" });
    let info = world.call(Stage(worker), "POST runs/update", resume).await.ok();
    assert_eq!(info["run_info"]["run_id"], run);

    let point = json!({ "run_id": run, "key": "accuracy", "value": accuracy, "timestamp": 1 });
    assert!(world.call(Stage(worker), "POST runs/log-metric", point).await.is_task_metrics);
    world.send(Stage(worker), "PUT", &artifact(run, "plot"), worker).await.ok();
}

#[tokio::test]
async fn later_stage_continues_a_run_but_cannot_delete_it() {
    let world = MlflowFixture::new().await;
    let run = world.create_run(Stage(TRAIN), json!([])).await;
    continue_run(&world, EVAL, &run, 0.9).await;
    assert_eq!(value_of(&world.run(&run).await["data"]["metrics"], "accuracy"), 0.9);
    world.call(Stage(EVAL), "POST runs/delete", json!({ "run_id": run })).await.is_denied();

    let parent = json!([{ "key": "mlflow.parentRunId", "value": run }]);
    let child = world.create_run(Stage(EVAL), parent).await;
    let point = json!({ "run_id": child, "key": "accuracy", "value": 0, "timestamp": 1 });
    assert!(!world.call(Stage(EVAL), "POST runs/log-metric", point).await.is_task_metrics);
}

#[tokio::test]
async fn restored_run_is_continued_in_place_by_a_release_and_in_a_copy_by_a_fork() {
    let (release, fork) = ("digits-3/eval.1:0", "digits-4/eval.1:0");
    let world = MlflowFixture::with(|env| {
        for run in ["digits-3", "digits-4"] {
            env.submit(PIPELINE);
            let restore = Resolution::Restore {
                content_key: Digest::of(b"key"),
                inputs: Vec::new(),
                result: TaskResult::default(),
                reason: "no dependency has changed since digits-1/train.1".to_owned(),
            };
            let items = vec![(task(&format!("{run}/train")), restore)];
            env.ok(Command::ResolveTasks(ResolveTasks { items }));
            env.queue(&format!("{run}/eval"), Vec::new());
            env.place(&format!("{run}/eval"), &["n1"]);
        }
        env.mark_as_fork("digits-4");
    })
    .await;
    let run = world.create_run(Stage(TRAIN), json!([])).await;
    world.send(Stage(TRAIN), "PUT", &artifact(&run, "weights"), "w").await.ok();
    continue_run(&world, release, &run, 0.5).await;
    let released = world.run(&run).await;
    assert_eq!(value_of(&released["data"]["metrics"], "accuracy"), 0.5);

    continue_run(&world, fork, &run, 0.9).await;
    assert_eq!(world.run(&run).await, released);
    assert_eq!(world.send(Stage(release), "GET", &artifact(&run, "plot"), "").await.text, release);

    // The client resolves `runs:/ID/net` to the first model that a search shows with this source.
    let model = json!({ "experiment_id": "0", "name": "net", "source_run_id": run });
    world.call(Stage(fork), "POST logged-models", model).await.ok();
    for (worker, is_shown) in [(fork, true), (release, false)] {
        let search = json!({ "experiment_ids": ["0"] });
        let found = world.call(Stage(worker), "POST logged-models/search", search).await.ok();
        assert_eq!(found["models"][0]["info"]["source_run_id"] == run, is_shown, "{worker}");
    }

    let copy = world.get(Stage(fork), &format!("runs/get?run_id={run}")).await.ok()["run"].take();
    assert_eq!(value_of(&copy["data"]["metrics"], "accuracy"), 0.9);
    assert_eq!(value_of(&copy["data"]["tags"], "runyard.fork"), "true");
    for (path, text) in [("plot", fork), ("weights", "w")] {
        assert_eq!(world.send(Stage(fork), "GET", &artifact(&run, path), "").await.text, text);
    }
}

#[tokio::test]
async fn run_that_resumes_another_continues_its_mlflow_run() {
    let world = MlflowFixture::with(|env| {
        let resumed = "digits-1".parse().expect("a run name");
        let resumption = Resumption { run: resumed, points: Default::default() };
        env.submit_with(PIPELINE, |run| run.policy.resumes = Some(Arc::new(resumption)));
        env.queue("digits-3/train", Vec::new());
        env.place("digits-3/train", &["n1"]);
    })
    .await;
    let run = world.create_run(Stage(TRAIN), json!([])).await;
    continue_run(&world, "digits-3/train.1:0", &run, 0.7).await;
    assert_eq!(value_of(&world.run(&run).await["data"]["metrics"], "accuracy"), 0.7);
}
