//! Tests what a stage may do through its agent.

use runyard_state::FinishAttempt;
use runyard_state::entity::TaskResult;
use runyard_types::{AttemptKey, Outcome};

use super::TestClient::{Admin, Stage};
use super::*;

fn point(run: &str) -> Value {
    json!({ "run_id": run, "key": "loss", "value": 1, "timestamp": 1 })
}

#[tokio::test]
async fn stage_run_gets_origin_tags_that_no_client_can_forge() {
    let world = MlflowFixture::new().await;
    let forged = json!([{ "key": "runyard.run", "value": "release-9" }]);
    let tags = async |client| {
        let run = world.create_run(client, forged.clone()).await;
        world
            .call(client, "POST runs/log-batch", json!({ "run_id": run, "tags": forged }))
            .await
            .ok();
        for call in ["POST runs/set-tag", "POST runs/delete-tag"] {
            world
                .call(client, call, json!({ "run_id": run, "key": "runyard.fork" }))
                .await
                .is_invalid();
        }
        let tags = world.run(&run).await["data"]["tags"].take();
        json!(["runyard.run", "runyard.task", "runyard.fork"].map(|key| value_of(&tags, key)))
    };
    assert_eq!(tags(Stage(TRAIN)).await, json!(["digits-1", "digits-1/train", null]));
    assert_eq!(tags(Stage(FORK)).await, json!(["digits-2", "digits-2/train", "true"]));
    assert_eq!(tags(Admin).await, json!([null, null, null]));
}

#[tokio::test]
async fn stage_changes_no_run_of_a_user_or_of_an_unrelated_pipeline_run() {
    let world = MlflowFixture::new().await;
    for creator in [Admin, Stage(FORK)] {
        let run = world.create_run(creator, json!([])).await;
        let model = json!({ "run_id": 1, "artifact_path": 1, "utc_time_created": 1, "flavors": 1 });
        let mut body = point(&run);
        (body["model_json"], body["value"]) = (model.to_string().into(), "1".into());
        for call in [
            "update",
            "delete",
            "restore",
            "log-metric",
            "log-parameter",
            "log-batch",
            "set-tag",
            "delete-tag",
            "log-inputs",
            "outputs",
            "log-model",
        ] {
            world.call(Stage(TRAIN), &format!("POST runs/{call}"), body.clone()).await.is_denied();
        }
        for method in ["PUT", "DELETE"] {
            world.send(Stage(TRAIN), method, &artifact(&run, "x"), "").await.is_denied();
        }
        let model = json!({ "experiment_id": "0", "source_run_id": run });
        world.call(Stage(TRAIN), "POST logged-models", model).await.is_denied();
        world.call(Stage(TRAIN), &format!("GET runs/get?run_id={run}"), Value::Null).await.ok();
    }
    let tag = json!({ "experiment_id": "0", "key": "a" });
    world.call(Stage(TRAIN), "POST experiments/set-experiment-tag", tag.clone()).await.ok();
    world.call(Stage(FORK), "POST experiments/set-experiment-tag", tag).await.is_denied();
}

#[tokio::test]
async fn later_stage_annotates_a_logged_model_but_cannot_change_its_files() {
    let world = MlflowFixture::new().await;
    let made =
        world.call(Stage(TRAIN), "POST logged-models", json!({ "experiment_id": "0" })).await;
    let id = made.ok()["model"]["info"]["model_id"].as_str().expect("an ID").to_owned();
    let file = format!("/api/2.0/mlflow-artifacts/artifacts/0/models/{id}/artifacts/MLmodel");
    world.send(Stage(TRAIN), "PUT", &file, "x").await.ok();
    let mut runs = Vec::new();
    for (worker, status) in [(EVAL, 200), (FORK, 403)] {
        world.send(Stage(worker), "PUT", &file, "x").await.is_denied();
        world
            .call(Stage(worker), &format!("DELETE logged-models/{id}"), Value::Null)
            .await
            .is_denied();
        // A fork's list of versions has only drafts, and is dropped.
        for (key, status) in [("a", status), ("mlflow.modelVersions", 200)] {
            let (call, tags) = (format!("PATCH logged-models/{id}/tags"), json!([{ "key": key }]));
            assert_eq!(
                world.call(Stage(worker), &call, json!({ "tags": tags })).await.status,
                status
            );
        }
        let run = world.create_run(Stage(worker), json!([])).await;
        let mut linked = point(&run);
        linked["model_id"] = id.clone().into();
        world.call(Stage(worker), "POST runs/log-metric", linked).await.ok();
        assert_eq!(value_of(&world.run(&run).await["data"]["metrics"], "loss"), 1.0);
        runs.push(run);
    }
    let model = world.call(Admin, &format!("GET logged-models/{id}"), Value::Null).await.ok();
    let metrics = model["model"]["data"]["metrics"].as_array().expect("metrics");
    assert_eq!(metrics.iter().map(|point| &point["run_id"]).collect::<Vec<_>>(), [&runs[0]]);
}

#[tokio::test]
async fn only_metrics_of_the_tasks_top_level_runs_are_the_tasks() {
    let world = MlflowFixture::new().await;
    let nested_in = |parent: &str| json!([{ "key": "mlflow.parentRunId", "value": parent }]);
    let study = world.create_run(Admin, json!([])).await;
    let top = world.create_run(Stage(TRAIN), json!([])).await;
    let trial = world.create_run(Stage(TRAIN), nested_in(&study)).await;
    let fold = world.create_run(Stage(TRAIN), nested_in(&top)).await;
    for (run, expected) in [(&top, true), (&trial, true), (&fold, false), (&study, false)] {
        let answer = world.call(Stage(TRAIN), "POST runs/log-metric", point(run)).await;
        assert_eq!(answer.is_task_metrics, expected, "{answer:?}");
    }
    let mut refused = point(&top);
    refused["key"] = "no*star".into();
    assert!(!world.call(Stage(TRAIN), "POST runs/log-metric", refused).await.is_task_metrics);
}

#[tokio::test]
async fn tunnel_serves_only_a_live_attempt_on_the_calling_node() {
    let world = MlflowFixture::new().await;
    let run = world.create_run(Stage(TRAIN), json!([])).await;
    let get = format!("/api/2.0/mlflow/runs/get?run_id={run}");
    world.tunnel(("n2", TRAIN), ("GET", &get), Vec::new()).await.is_denied();
    world.send(Stage("digits-1/train.2:0"), "GET", &get, "").await.is_denied();
    // A stage cannot name another project.
    let elsewhere = world.send(Stage(TRAIN), "GET", &format!("/mlflow/vision{get}"), "").await;
    elsewhere.fails(404, "ENDPOINT_NOT_FOUND");

    let attempt = AttemptKey { task: runyard_test_state::task("digits-1/train"), number: 1 };
    let finish = FinishAttempt {
        attempt,
        outcome: Outcome::Succeeded,
        exit: None,
        decisive_rank: Some(0),
        result: TaskResult::default(),
        log_ends: vec![0],
        device_usage: Vec::new(),
    };
    world.server.propose(Command::FinishAttempt(Box::new(finish))).await;
    let refusal = world.send(Stage(TRAIN), "GET", &get, "").await.is_denied();
    assert!(refusal.contains("has ended"), "{refusal}");

    let disabled = MlflowFixture::with(|env| env.submitter(Role::Submitter, true)).await;
    disabled.send(Stage(TRAIN), "GET", &get, "").await.is_denied();
}

#[tokio::test]
async fn later_attempt_continues_the_run_of_an_earlier_one() {
    let world = MlflowFixture::new().await;
    let tracking = world.server.ctx.tracking.project(&"default".parse().expect("a name"));
    let view = world.server.ctx.replicated.local_view();
    let task = runyard_test_state::task("digits-1/train");
    let run_uid = view.state.run(&task.project, task.run().expect("a run")).expect("known").uid;
    let other_attempt =
        runyard_tracking::StageOrigin { attempt: AttemptKey { task, number: 7 }, run_uid };
    let run = tracking.written_by(Some(other_attempt)).create_run(Default::default()).await;
    let id = run.expect("created").id.clone();
    let resume = json!({ "run_id": id, "status": "RUNNING" });
    world.call(Stage(TRAIN), "POST runs/update", resume).await.ok();
    assert!(world.call(Stage(TRAIN), "POST runs/log-metric", point(&id)).await.is_task_metrics);
}

#[tokio::test]
async fn stages_may_all_create_an_experiment_that_is_newer_than_their_run() {
    let world = MlflowFixture::new().await;
    let create = |client| world.call(client, "POST experiments/create", json!({ "name": "logs" }));
    let first = create(Stage(TRAIN)).await.ok();
    assert_eq!(create(Stage(EVAL)).await.ok(), first);
    create(Admin).await.fails(400, "RESOURCE_ALREADY_EXISTS");

    let older = world.call(Stage(EVAL), "POST experiments/create", json!({ "name": "Default" }));
    older.await.fails(400, "RESOURCE_ALREADY_EXISTS");
}
