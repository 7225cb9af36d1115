//! Tests that a task's logged models reach its result.

use std::sync::Arc;

use runyard_agents::ingest::ingest_workers;
use runyard_proto::agent::{Phase, Result as WorkerResult, WorkerReport};
use runyard_state::entity::{Task, TaskState};
use runyard_test_state::task;

use super::TestClient::{Admin, Stage};
use super::*;

const WORKER: &str = "kept-1/train.1:0";

async fn fixture() -> MlflowFixture {
    MlflowFixture::with(|env| {
        env.submit(
            "version: 3\nname: kept\nstages:\n  train:\n    run: x\n    \
             outputs: { model: { logged-model: net, register: churn } }\n",
        );
        env.queue("kept-1/train", Vec::new());
        env.place("kept-1/train", &["n1"]);
    })
    .await
}

/// Logs a model as MLflow 3 does, and returns the ID of its run.
async fn log_model(world: &MlflowFixture, name: &str, text: &str) -> String {
    let run = world.create_run(Stage(WORKER), json!([])).await;
    let request = json!({ "experiment_id": "0", "name": name, "source_run_id": run });
    let made = world.call(Stage(WORKER), "POST logged-models", request).await.ok();
    let id = made["model"]["info"]["model_id"].as_str().expect("an ID");

    let file = format!("/api/2.0/mlflow-artifacts/artifacts/0/models/{id}/artifacts/MLmodel");
    world.send(Stage(WORKER), "PUT", &file, text).await.ok();
    let ready = json!({ "status": "LOGGED_MODEL_READY" });
    world.call(Stage(WORKER), &format!("PATCH logged-models/{id}"), ready).await.ok();
    run
}

async fn finish(world: &MlflowFixture) -> Arc<Task> {
    let report = WorkerReport {
        project: "default".to_owned(),
        key: WORKER.to_owned(),
        phase: Phase::Released as i32,
        result: Some(WorkerResult { succeeded: true, ..Default::default() }),
        ..Default::default()
    };
    let (ctx, node) = (&world.server.ctx, "n1".parse().expect("a name"));
    // A busy machine can make the first try time out.
    loop {
        ingest_workers(&ctx.session_context().report_context(), &node, vec![report.clone()])
            .await
            .expect("ingested");
        let ended = ctx.replicated.local_view().state.tasks.get(&task("kept-1/train")).cloned();
        if let Some(ended) = ended.filter(|task| task.state.is_final()) {
            return ended;
        }
    }
}

#[tokio::test]
async fn logged_model_becomes_an_output_whose_version_names_its_run() {
    let world = fixture().await;
    let run = log_model(&world, "net", "weights").await;
    log_model(&world, "tokenizer", "words").await;

    let ended = finish(&world).await;
    assert_eq!((ended.result.outputs["model"].bytes, ended.result.trees().count()), (7, 3));
    let version = world.get(Admin, "model-versions/get?name=churn&version=1").await.ok();
    assert_eq!(version["model_version"]["run_id"], run);
}

#[tokio::test]
async fn model_of_mlflow_2_becomes_an_output() {
    let world = fixture().await;
    let run = world.create_run(Stage(WORKER), json!([])).await;
    world.send(Stage(WORKER), "PUT", &artifact(&run, "net/MLmodel"), "weights").await.ok();
    let model =
        json!({ "run_id": run, "artifact_path": "net", "utc_time_created": 1, "flavors": {} });
    let request = json!({ "run_id": run, "model_json": model.to_string() });
    world.call(Stage(WORKER), "POST runs/log-model", request).await.ok();
    assert_eq!(finish(&world).await.result.outputs["model"].files, 1);
}

#[tokio::test]
async fn missing_or_ambiguous_model_fails_the_task() {
    for (names, problem) in [
        (&["other"][..], "no model named `net`; it logged `other`"),
        (&["net", "net"], "2 models named `net`"),
    ] {
        let world = fixture().await;
        for (index, name) in names.iter().enumerate() {
            log_model(&world, name, &index.to_string()).await;
        }
        let ended = finish(&world).await;
        assert_eq!(ended.state, TaskState::Failed);
        assert!(ended.reason.contains(problem), "{}", ended.reason);
    }
}
