//! Tests of the tracking store against a real replicated state.

use runyard_state::SetQuota;
use runyard_state::entity::Quota;
use runyard_test_peer::BarePeer;
use runyard_test_state::StateFixture;
use runyard_tracking::NewRun;

use super::*;

#[tokio::test]
async fn root_changes_only_from_its_current_value_in_the_current_term_and_within_the_quota() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = BarePeer::start_with_state(StateFixture::new().state, dir).await;
    let (ctx, project) = (&server.ctx, ProjectName::default_project());
    let tracking = open(&ctx.replicated, &ctx.store).project(&project);
    tracking.create_run(NewRun::default()).await.expect("a run");
    let host = ReplicatedHost { replicated: ctx.replicated.clone(), store: Arc::clone(&ctx.store) };
    let root = host.root(&project);

    host.commit(&project, None, Digest::of(b"stale")).await.expect_err("it has changed");
    let deposed = open(&ctx.replicated.in_term(ctx.replicated.raft_status().term - 1), &ctx.store);
    let refused = deposed.project(&project).create_run(NewRun::default()).await;
    assert!(matches!(refused, Err(TrackingError::Unavailable(_))), "{refused:?}");
    let quota = Quota { stored: Some(ByteSize(1)), ..Quota::default() };
    let set = SetQuota { project: project.clone(), quota, principal: "ada".to_owned() };
    server.propose(Command::SetQuota(set)).await;
    let refused = tracking.create_run(NewRun::default()).await.expect_err("over quota");
    assert!(matches!(refused, TrackingError::Refused(why) if why.contains("quota")));
    assert_eq!(host.root(&project), root);
}
