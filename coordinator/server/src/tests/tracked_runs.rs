//! Tests the life cycle of what a stage logs through MLflow.

use std::time::Duration;

use runyard_controllers::collect::{CollectOptions, collect_now};
use runyard_mlflow::tracking::open;
use runyard_proto::v1::DeleteRequest;
use runyard_proto::v1::runs_server::Runs as _;
use runyard_state::StorageKind;
use runyard_test_state::StateFixture;
use runyard_tracking::{ArtifactOwner, NewRun, StageOrigin, TrackedRunStatus};
use runyard_types::{Cause, Digest, Outcome, ProjectName};

use crate::api::runs::RunsService;
use crate::testing::{PIPELINE, TestServer};

#[tokio::test]
async fn run_of_a_stage_ends_with_it_survives_collection_and_is_freed_by_rm() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit(PIPELINE);
    env.queue("digits-1/train", Vec::new());
    let attempt = env.place("digits-1/train", &["n1"]);
    let failure = Outcome::Ended { cause: Cause::Failure, reason: "exit code 1".to_owned() };
    env.finish(attempt.clone(), failure, 0, Default::default());
    let run_uid = env.state.runs.values().next().expect("a run").uid;
    let server =
        TestServer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
    let (ctx, project) = (&server.ctx, ProjectName::default_project());
    let stage = ctx.tracking.project(&project).written_by(Some(StageOrigin { attempt, run_uid }));
    let id = stage.create_run(NewRun::default()).await.expect("a run").id.clone();
    let mut upload =
        stage.upload_artifact(&ArtifactOwner::Run(id.clone()), "a").await.expect("begun");
    for block in 0..2_000_u32 {
        // The store would compress anything more regular.
        upload.write(Digest::of(&block.to_le_bytes()).as_bytes()).await.expect("written");
    }
    upload.finish().await.expect("stored");

    let at_once = CollectOptions { dry_run: false, grace: Some(Duration::ZERO) };
    collect_now(&ctx.controller_context(), &project, at_once).await.expect("collected");
    let mut kinds = Vec::new();
    ctx.replicated.local_view().state.for_each_blob_ref(|held| kinds.push(held.kind));
    assert_eq!(kinds, [StorageKind::Tracking]);
    assert!(ctx.store.stored_bytes(&project) > 50_000);
    let loaded =
        open(&ctx.replicated, &ctx.store).project(&project).snapshot().await.expect("loaded");
    assert_eq!(loaded.run(&id).expect("a run").status, TrackedRunStatus::Failed);

    let request = DeleteRequest { project: project.to_string(), run: "digits-1".to_owned() };
    RunsService::new(ctx.clone()).delete(server.request(request)).await.expect("deleted");
    collect_now(&ctx.controller_context(), &project, at_once).await.expect("collected");
    assert_eq!(stage.snapshot().await.expect("loaded").runs().count(), 0);
    assert!(ctx.store.stored_bytes(&project) < 1_000);
}
