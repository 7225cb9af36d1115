//! A21–A24: tests role enforcement and audit logging against a running coordinator.

use runyard_proto::agent::{Exit, NodeHealth, Phase, Result as WorkerResult, WorkerReport};
use runyard_proto::v1::models_client::ModelsClient;
use runyard_proto::v1::{
    AuditRequest, CancelRequest, CreateTokenRequest, EventsRequest, GetRunRequest,
    ListNodesRequest, ListRunsRequest, ListUsersRequest, RetryRequest, RevokeTokenRequest,
    RollbackRequest, SetUserRequest, StatusRequest, SubmitRequest,
};
use runyard_testkit::{scaled_timeout, wait_for_async};
use runyard_transport::AuthInterceptor;
use runyard_transport::token::UserToken;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use crate::common::{DEADLINE, Group, Session, hello, report};

const PLAIN: &str = "version: 3\nname: one\nstages:\n  a: { run: 'true', cache: false }\n";
const DEPLOYS: &str = "version: 3\nname: two\nstages:\n  a: { run: 'true' }\n  serve:\n    deploy: { name: digits, model: digits@1, run: x }\n    needs: a\n";

/// Creates a user token, as an admin.
pub(crate) async fn token(group: &Group, name: &str, role: &str, project: &str) -> UserToken {
    let request = CreateTokenRequest {
        kind: "user".into(),
        name: name.into(),
        project: project.into(),
        role: role.into(),
        ..CreateTokenRequest::default()
    };
    let made = group.fleet(&group.admin).create_token(request).await.expect("a token");
    made.into_inner().token.parse().expect("a user's token")
}

pub(crate) async fn submit(
    group: &Group,
    by: &UserToken,
    project: &str,
    pipeline: &str,
) -> Result<String, Status> {
    let request = SubmitRequest {
        project: project.into(),
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: pipeline.into(),
        ..SubmitRequest::default()
    };
    Ok(group.runs(by).submit(request).await?.into_inner().run)
}

#[tokio::test(flavor = "multi_thread")]
async fn a24_submitter_cannot_deploy_by_submitting_or_retrying() {
    let group = Group::start().await;
    group.grant("bob", "submitter", "vision").await;
    let bob = token(&group, "bob", "", "").await;
    submit(&group, &bob, "vision", PLAIN).await.expect("he may");
    for (project, pipeline) in [("vision", DEPLOYS), ("speech", PLAIN), ("", PLAIN)] {
        let refused = submit(&group, &bob, project, pipeline).await.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    }
    let refused = submit(&group, &bob, "vision", DEPLOYS).await.expect_err("refused");
    for part in [
        "stage serve deploys digits",
        "operator role in project vision",
        "bob has the submitter role",
        "admin can grant it",
        "runyard user set bob --role operator --project vision",
    ] {
        assert!(refused.message().contains(part), "`{part}` is missing in {}", refused.message());
    }
    let run = submit(&group, &group.admin, "vision", DEPLOYS).await.expect("an admin may");
    let cancel = CancelRequest { project: "vision".into(), run: run.clone(), ..Default::default() };
    group.runs(&bob).cancel(cancel).await.expect("he may stop it");
    let retry =
        || RetryRequest { project: "vision".into(), run: run.clone(), ..Default::default() };
    let refused = group.runs(&bob).retry(retry()).await.expect_err("it deploys");
    assert_eq!(refused.code(), Code::PermissionDenied);
    group.grant("bob", "operator", "vision").await;
    group.runs(&bob).retry(retry()).await.expect("with the same token, as soon as he may");

    // A token created with a lower role keeps that limit, and the error says so.
    let narrow = token(&group, "bob", "viewer", "vision").await;
    let refused = submit(&group, &narrow, "vision", PLAIN).await.expect_err("refused");
    assert!(refused.message().contains("this token has a narrower scope"), "{refused:?}");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a24_deploy_permission_is_rechecked_when_stage_starts() {
    let group = Group::start().await;
    group.grant("bob", "operator", "").await;
    let bob = token(&group, "bob", "", "").await;
    let run = submit(&group, &bob, "", DEPLOYS).await.expect("he may, as yet");
    group.grant("bob", "submitter", "").await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    let set = session.desired(|set| !set.workers.is_empty()).await;
    let exit = Exit { code: Some(0), ended_ms: 1, ..Exit::default() };
    let result = WorkerResult { succeeded: true, ..WorkerResult::default() };
    let ended = report(&set.workers[0].key, Phase::Released);
    session.report(WorkerReport { exit: Some(exit), result: Some(result), ..ended }).await;
    let why = async |expected: &str| {
        wait_for_async("the deploy stage to fail", DEADLINE, async || {
            let request = GetRunRequest { project: String::new(), run: run.clone() };
            let now = group.runs(&group.admin).get(request).await.expect("the run").into_inner();
            let stage = now.stages.iter().find(|stage| stage.name == "serve").expect("a stage");
            match &stage.tasks[0].reason {
                reason if reason.contains(expected) => Ok(()),
                _ => Err(format!("{now:?}")),
            }
        })
        .await;
    };
    why("run owner bob now has only the submitter role in project default").await;
    // Retried by an admin, the stage passes the role check and fails only because the model is
    // missing.
    let retry = RetryRequest { run: run.clone(), ..RetryRequest::default() };
    group.runs(&group.admin).retry(retry).await.expect("begun again");
    why("model `digits` not found").await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_role_removal_closes_open_streams() {
    let group = Group::start().await;
    group.grant("bob", "viewer", "vision").await;
    group.grant("eve", "viewer", "").await;
    let (bob, eve) = (token(&group, "bob", "", "").await, token(&group, "eve", "", "").await);
    let follow = |project: &str| EventsRequest {
        project: project.into(),
        follow: true,
        ..EventsRequest::default()
    };
    let mut his = group.runs(&bob).events(follow("vision")).await.expect("open").into_inner();
    let mut hers = group.runs(&eve).events(follow("vision")).await.expect("open").into_inner();
    group.grant("bob", "none", "vision").await;
    let disabled =
        SetUserRequest { name: "eve".into(), disabled: Some(true), ..Default::default() };
    group.fleet(&group.admin).set_user(disabled).await.expect("disabled");
    for (stream, code) in [(&mut his, Code::PermissionDenied), (&mut hers, Code::Unauthenticated)] {
        let end = async {
            loop {
                match stream.next().await {
                    Some(Ok(_)) => {}
                    Some(Err(status)) => return status,
                    None => panic!("it ended as if all were well"),
                }
            }
        };
        let status =
            tokio::time::timeout(scaled_timeout(DEADLINE), end).await.expect("it is open still");
        assert_eq!(status.code(), code, "{status:?}");
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a22_project_scoped_user_sees_nothing_of_other_projects() {
    let group = Group::start().await;
    let identity = group.join("node-1").await;
    let mut session =
        Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
    submit(&group, &group.admin, "speech", PLAIN).await.expect("submitted");
    session.desired(|set| !set.workers.is_empty()).await;
    group.grant("bob", "admin", "vision").await;
    let bob = token(&group, "bob", "", "").await;

    let nodes = async |by| {
        group.fleet(by).list_nodes(ListNodesRequest {}).await.expect("nodes").into_inner().items
    };
    assert_eq!(nodes(&group.admin).await[0].workers, ["speech/one-1/a.1:0"]);
    let seen = nodes(&bob).await.remove(0);
    assert_eq!((seen.name.as_str(), seen.workers.len()), ("node-1", 0));
    assert!(seen.holders.is_empty(), "{seen:?}");
    let holder = nodes(&group.admin).await.remove(0).holders.remove(0);
    assert_eq!((holder.worker.as_str(), holder.user.as_str()), ("speech/one-1/a.1:0", "admin"));
    let health = NodeHealth {
        trouble: "its disk is full".into(),
        owners: "3 GB by one-1/a.1:0".into(),
        ..NodeHealth::default()
    };
    session.health(health).await;
    // The owners show at once, but the trouble only once it is committed.
    let parts = ["its disk is full", "by one-1/a.1:0"];
    wait_for_async("who has the most of the disk", DEADLINE, async || {
        match nodes(&group.admin).await.remove(0) {
            node if parts.iter().all(|part| node.health.contains(part)) => Ok(()),
            node => Err(node.health),
        }
    })
    .await;
    assert_eq!(nodes(&bob).await[0].health, "its disk is full");
    // Existing and nonexistent projects get the same error.
    let ask = async |project: &str| {
        let request = ListRunsRequest { project: project.into(), all: true, ..Default::default() };
        let status = group.runs(&bob).list(request).await.expect_err("refused");
        (status.code(), status.message().replace(project, "X"))
    };
    assert_eq!(ask("speech").await, ask("nosuch").await);
    // A project admin sees what happens to nodes, but no event that names a token, a user or a worker.
    let events = EventsRequest { project: "vision".into(), ..EventsRequest::default() };
    let events = group.runs(&bob).events(events).await.expect("events").into_inner();
    let events: Vec<_> = events.collect().await;
    let events: Vec<_> = events.into_iter().map(|event| event.expect("an event")).collect();
    let mut kinds: Vec<_> = events.iter().map(|event| event.kind.as_str()).collect();
    kinds.retain(|kind| *kind != "node.liveness");
    assert_eq!(kinds, ["node.joined", "node.health"]);
    assert!(events.iter().all(|event| !event.message.contains("one-1")), "{events:?}");

    let users = ListUsersRequest { project: "vision".into() };
    let users = group.fleet(&bob).list_users(users).await.expect("users").into_inner().items;
    let names: Vec<_> = users.iter().map(|user| user.name.as_str()).collect();
    assert_eq!(names, ["admin", "bob"]);
    let status = group.fleet(&bob).status(StatusRequest {}).await.expect("anybody").into_inner();
    assert_eq!((status.grants.len(), status.grants[0].role.as_str()), (1, "admin"));
    // A project admin cannot create a join token, which gives access to the whole cluster whatever
    // project is named.
    let join =
        CreateTokenRequest { kind: "agent".into(), project: "vision".into(), ..Default::default() };
    let refused = group.fleet(&bob).create_token(join).await.expect_err("refused");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
    // Nor a token for a cluster admin.
    let of_admin = |project: &str| CreateTokenRequest {
        kind: "user".into(),
        name: "admin".into(),
        project: project.into(),
        ..Default::default()
    };
    let refused = group.fleet(&bob).create_token(of_admin("")).await.expect_err("refused");
    assert_eq!(refused.code(), Code::PermissionDenied);
    // Nor a project token for a user who has roles outside that project.
    let refused = group.fleet(&bob).create_token(of_admin("vision")).await.expect_err("refused");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let foreign =
        RevokeTokenRequest { id: group.admin.id.as_str().into(), project: "vision".into() };
    let refused = group.fleet(&bob).revoke_token(foreign).await.expect_err("refused");
    assert_eq!(refused.code(), Code::NotFound);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_denials_are_audited_with_user_address_and_subject() {
    let group = Group::start().await;
    group.grant("bob", "viewer", "vision").await;
    let bob = token(&group, "bob", "", "").await;
    let rollback = RollbackRequest {
        project: "vision".into(),
        deployment: "digits\r\n\u{1b}[2J".into(),
        ..RollbackRequest::default()
    };
    let mut models =
        ModelsClient::with_interceptor(group.anybody().lazy_channel(), AuthInterceptor::new(&bob));
    for _ in 0..20 {
        models.rollback(rollback.clone()).await.expect_err("refused");
    }
    group.runs(&UserToken::generate()).list(ListRunsRequest::default()).await.expect_err("unknown");

    let of = |user: &str, call: &str| AuditRequest {
        user: user.into(),
        call: call.into(),
        ..Default::default()
    };
    // Records are written in the background, in order. A read of the log is recorded too.
    wait_for_async("the record of a read", DEADLINE, async || {
        group.noted(of("admin", "audit")).await.pop().ok_or_else(|| "nothing".to_owned())
    })
    .await;

    let refused = group.noted(of("bob", "")).await.pop().expect("the refusal");
    assert_eq!(
        (refused.call.as_str(), refused.result.as_str(), refused.address.as_str()),
        ("Models/Rollback", "refused", "127.0.0.1")
    );
    assert_eq!(
        (refused.project.as_str(), refused.subject.as_str()),
        ("vision", "digits\r\n\u{1b}[2J")
    );
    assert_eq!(refused.token, bob.id.as_str());
    assert!(refused.message.contains("requires the operator role"), "{refused:?}");
    assert_eq!(group.noted(of("bob", "")).await.len(), 1, "the others are counted");
    let changes = group.noted(of("admin", "user")).await;
    assert_eq!(changes.len(), 1, "{changes:?}");
    assert_eq!((changes[0].call.as_str(), changes[0].subject.as_str()), ("Fleet/SetUser", "bob"));
    assert_eq!(changes[0].result, "ok");
    let strangers =
        group.noted(AuditRequest { result: "refused".into(), ..Default::default() }).await;
    assert!(strangers.iter().any(|entry| entry.user.is_empty() && entry.call == "Runs/List"));
    let newest = group.noted(AuditRequest { limit: 1, ..Default::default() }).await;
    assert_eq!(newest.len(), 1);
    // The audit file contains no secrets.
    let file = std::fs::read_dir(group.dir().join("audit")).expect("a folder").next();
    let text =
        std::fs::read_to_string(file.expect("a file").expect("an entry").path()).expect("text");
    let secret = bob.expose().rsplit_once('_').expect("a secret").1.to_owned();
    assert!(!text.contains(&secret) && !text.contains('\u{1b}') && !text.contains('\r'));
    assert!(text.lines().count() >= 5, "{text}");
    group.stop().await;
}
