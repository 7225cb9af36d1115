//! Tests of experiments, runs, logged models and documents, from creation to purge.

use std::time::Duration;

use serde_json::json;

use super::*;

#[tokio::test]
async fn every_entity_is_loaded_as_it_was_written() {
    let test = TestProject::new();
    let stage = test.stage("digits-1/train[2].1");
    let experiment = stage.create_experiment("x", None, pairs(&[("k", "v")])).await.expect("new");
    let new =
        NewRun { experiment_id: experiment.id.clone(), name: "top".into(), ..NewRun::default() };
    let parent = stage.create_run(new.clone()).await.expect("a run").id.clone();
    let nested = NewRun { tags: pairs(&[(PARENT_RUN_TAG, &parent)]), ..new };
    let child = stage.create_run(nested).await.expect("a run");
    assert_eq!(child.artifact_uri, format!("mlflow-artifacts:/1/{}/artifacts", child.id));
    let model = stage.create_model(NewLoggedModel::default()).await.expect("a model").id.clone();
    let scores = [0.1, 0.9].into_iter().zip(0..).map(|(value, step)| LoggedMetric {
        model_id: Some(model.clone()),
        ..metric("accuracy", step, value)
    });
    stage.log_batch(&parent, metrics(scores.collect())).await.expect("buffered");
    let dataset = DatasetInput { name: "iris".into(), ..DatasetInput::default() };
    for _retry in 0..2 {
        stage
            .log_inputs(&parent, vec![dataset.clone()], vec![model.clone()])
            .await
            .expect("logged");
        let output = ModelOutput { model_id: model.clone(), step: 1 };
        stage.log_outputs(&parent, vec![output]).await.expect("logged");
        stage.append_model_history(&parent, json!({"a": 1})).await.expect("logged");
    }
    stage.update_document("models/x", |_| Ok(Some(json!({"n": 1})))).await.expect("stored");

    let written = stage.snapshot().await.expect("loaded");
    let loaded = test.successor().snapshot().await.expect("loaded");
    assert!(written.runs().eq(loaded.runs()) && written.models().eq(loaded.models()));
    assert!(written.experiments().eq(loaded.experiments()));
    assert_eq!(loaded.experiment_named("x"), Some(&experiment));
    assert_eq!(Vec::from_iter(loaded.documents("models/")), [("models/x", json!({"n": 1}))]);
    assert_eq!(loaded.active_children(&parent), [&child]);
    assert_eq!(loaded.active_runs_of_task(&attempt("digits-1/train[2].1").task).len(), 2);
    assert!(loaded.active_runs_of_task(&attempt("digits-1/train[1].1").task).is_empty());
    let run = loaded.run(&parent).expect("a run");
    let counts = [run.dataset_inputs.len(), run.model_inputs.len(), run.model_outputs.len()];
    assert_eq!((counts, run.tags["mlflow.log-model.history"].as_str()), ([1; 3], r#"[{"a":1}]"#));
    let last = &loaded.model(&model).expect("a model").metrics;
    assert_eq!(Vec::from_iter(last.iter().map(|metric| metric.point.value)), [0.9]);
}

#[tokio::test]
async fn invalid_batch_changes_nothing() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.user.log_batch(&id, params(&[("lr", "1"), ("ünï/cödé: 1", "")])).await.expect("logged");
    let before = get_run(&test.user, &id).await;
    let (long_key, long_value) = ("k".repeat(251), "v".repeat(6_001));
    for (bad, words) in [
        (("lr", "2"), "Changing param values is not allowed"),
        (("fine", "2"), "Duplicate parameter keys"),
        (("a<b", ""), "Names may only contain"),
        (("a/../b", ""), "treated as files"),
        (("", ""), "treated as files"),
        ((long_key.as_str(), ""), "maximum length of 250"),
        (("long", long_value.as_str()), "maximum length of 6000"),
    ] {
        let batch =
            RunBatch { metrics: vec![metric("m", 0, 0.0)], ..params(&[("fine", "1"), bad]) };
        assert_invalid(test.user.log_batch(&id, batch).await, words);
    }
    let many = metrics(vec![metric("m", 0, 0.0); 1_001]);
    assert_invalid(test.user.log_batch(&id, many).await, "at most 1000");
    let huge = DatasetInput { profile: Some("p".repeat(5 << 20)), ..DatasetInput::default() };
    assert_invalid(test.user.log_inputs(&id, vec![huge], Vec::new()).await, "at most 4 MiB");
    assert_eq!(get_run(&test.user, &id).await, before);
    assert!(values(&test.user, &id, "m").await.is_empty());
}

#[tokio::test]
async fn run_ends_with_the_attempt_that_started_or_resumed_it() {
    let test = TestProject::new();
    let end = |key: &str, status| {
        let end = AttemptEnd { status, at_ms: Some(i64::MAX), exited_ms: None };
        test.host.state().ended.insert(attempt(key), end);
    };
    let status = |status| RunUpdate { status: Some(status), ..RunUpdate::default() };
    let first = test.stage("digits-1/train.1");
    let (left, finished) = (new_run(&first).await, new_run(&first).await);
    first.update_run(&finished, status(TrackedRunStatus::Finished)).await.expect("ended");
    let renamed = RunUpdate { name: Some("mine".into()), ..status(TrackedRunStatus::Running) };
    assert_eq!(
        test.user.update_run(&left, renamed).await.expect("renamed").tags[RUN_NAME_TAG],
        "mine"
    );

    end("digits-1/train.1", TrackedRunStatus::Killed);
    for tracking in [test.user.clone(), test.successor()] {
        let run = get_run(&tracking, &left).await;
        assert_eq!((run.status, run.end_ms), (TrackedRunStatus::Killed, Some(i64::MAX)));
        assert_eq!(get_run(&tracking, &finished).await.status, TrackedRunStatus::Finished);
    }
    let second = test.stage("digits-1/train.2");
    second.update_run(&left, status(TrackedRunStatus::Running)).await.expect("resumed");
    assert_eq!(get_run(&test.user, &left).await.status, TrackedRunStatus::Running);

    end("digits-1/train.2", TrackedRunStatus::Failed);
    assert_eq!(get_run(&test.user, &left).await.status, TrackedRunStatus::Failed);
    test.store.close().await;
    test.host.state().ended.clear();
    assert_eq!(get_run(&test.successor(), &left).await.status, TrackedRunStatus::Failed);
}

#[tokio::test]
async fn deleted_experiment_can_be_restored_until_purged_and_its_id_is_not_reused() {
    let test = TestProject::new();
    let id = test.user.create_experiment("x", None, Vec::new()).await.expect("new").id.clone();
    let new = NewRun { experiment_id: id.clone(), ..NewRun::default() };
    let run = test.user.create_run(new.clone()).await.expect("a run").id.clone();
    assert_invalid(test.user.delete_experiment("0").await, "cannot be deleted");
    test.user.delete_experiment(&id).await.expect("deleted");
    assert_invalid(test.user.create_run(new).await, "must be in the 'active' state");
    assert_invalid(test.user.log_batch(&run, params(&[])).await, "must be in the 'active' state");
    let again = test.user.create_experiment("x", None, Vec::new()).await;
    assert!(matches!(again, Err(TrackingError::AlreadyExists(_))));
    assert_eq!(test.user.purge(Duration::from_secs(3_600)).await, Ok(0));
    test.user.restore_experiment(&id).await.expect("restored");
    assert!(!get_run(&test.user, &run).await.is_deleted());

    test.user.delete_experiment(&id).await.expect("deleted");
    assert_eq!(test.user.purge(Duration::ZERO).await, Ok(2));
    assert_eq!(
        test.successor().create_experiment("x", None, Vec::new()).await.expect("new").id,
        "2"
    );
}

#[tokio::test]
async fn purge_frees_the_runs_and_models_of_a_deleted_pipeline_run() {
    let test = TestProject::new();
    let (stage, kept) =
        (test.stage("digits-1/train.1"), new_run(&test.stage("digits-10/a.1")).await);
    let run = new_run(&stage).await;
    let model = stage.create_model(NewLoggedModel::default()).await.expect("a model").id.clone();
    put(&stage, &ArtifactOwner::Run(run.clone()), "a", &noise(50_000)).await.expect("stored");
    put(&stage, &ArtifactOwner::Model(model), "a", &noise(60_000)).await.expect("stored");
    stage.log_batch(&run, metrics(vec![metric("m", 0, 0.0)])).await.expect("buffered");
    test.host.state().deleted.insert("digits-1".parse().expect("a run"));
    assert_eq!(test.user.purge(Duration::MAX).await, Ok(2));
    test.collect().await;
    assert!(test.stored_bytes() < 5_000, "{} bytes", test.stored_bytes());
    let loaded = test.successor().snapshot().await.expect("loaded");
    assert_eq!(Vec::from_iter(loaded.runs().map(|run| &run.id)), [&kept]);
}

#[tokio::test]
async fn run_that_finished_as_its_attempt_crashed_has_failed_but_earlier_ones_have_not() {
    use TrackedRunStatus::{Failed, Finished};

    let test = TestProject::new();
    let finished_run = async |key: &str, end_ms| {
        let stage = test.stage(key);
        let id = new_run(&stage).await;
        let update = RunUpdate { status: Some(Finished), end_ms: Some(end_ms), name: None };
        stage.update_run(&id, update).await.expect("ended");
        id
    };
    let earlier_fold = finished_run("p-1/a.1", 999_000).await;
    let ended_at_exit = finished_run("p-1/a.1", 999_900).await;
    let long_before = finished_run("p-1/b.1", 1_000).await;

    for key in ["p-1/a.1", "p-1/b.1"] {
        let end = AttemptEnd { status: Failed, at_ms: Some(2_000_000), exited_ms: Some(1_000_000) };
        test.host.state().ended.insert(attempt(key), end);
    }
    for (id, status) in [(earlier_fold, Finished), (ended_at_exit, Failed), (long_before, Finished)]
    {
        assert_eq!(get_run(&test.successor(), &id).await.status, status);
    }
}
