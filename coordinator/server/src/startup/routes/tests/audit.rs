//! Tests what the audit log records about requests, and that callers cannot abuse it.

use std::time::Duration;

use runyard_proto::agent::JoinRequest;
use runyard_proto::v1::{
    CreateTokenRequest, CreateTokenResponse, ReadChunksRequest, RevokeTokenRequest, SetUserRequest,
    User,
};
use runyard_state::entity::Capture;
use runyard_test_state::deployments::serving_fixture;
use runyard_testkit::within;
use runyard_types::{CaptureSettings, ProjectName};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

impl AccessFixture {
    /// Sends a unary request that must succeed, and returns its response.
    async fn ask<T: prost::Message + Default>(
        &self,
        call: &str,
        message: &impl prost::Message,
        token: &str,
    ) -> T {
        let answer = self.send(call, message, Some(token), None).await;
        let status = Status::from_header_map(answer.headers());
        assert!(status.is_none(), "{call}: {status:?}");
        let body = axum::body::to_bytes(answer.into_body(), 1 << 20).await.expect("a body");
        T::decode(&body[5..]).expect("a message")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_unauthenticated_failures_yield_one_audit_record() {
    let world = AccessFixture::new().await;
    for _ in 0..50 {
        let join = JoinRequest { node: "no name\n".to_owned(), ..JoinRequest::default() };
        let answer = world.send("/runyard.agent.v1.Enrol/Join", &join, None, None).await;
        assert_eq!(code(&answer), Code::InvalidArgument);
    }
    let noted = world.stage.audit_records().await;
    assert_eq!(noted.len(), 1, "{noted:?}");
    assert_eq!((noted[0].call.as_str(), noted[0].result.as_str()), ("Enrol/Join", "failed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn request_abandoned_before_authorization_is_not_audited() {
    let world = AccessFixture::new().await;
    let token = world.token(None, "").await;
    let (reading, is_reading) = tokio::sync::oneshot::channel();
    let never = futures::stream::once(async move {
        reading.send(()).expect("the test waits");
        std::future::pending::<std::io::Result<Vec<u8>>>().await
    });
    let request = Request::post("/runyard.v1.Runs/Cancel")
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {token}"))
        .body(Body::from_stream(never))
        .expect("a request");
    let call = world.router.clone().oneshot(request);
    tokio::select! {
        answer = call => panic!("it did not wait: {answer:?}"),
        read = within("the body to be read", TIMEOUT, is_reading) => read.expect("it is read"),
    }
    assert_eq!(world.stage.audit_records().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn granted_access_is_audited_without_secrets() {
    let world = AccessFixture::new().await;
    let admin = world.stage.token.clone();
    let grant = |project: &str, role: &str| SetUserRequest {
        project: project.into(),
        name: "bob".into(),
        role: role.into(),
        disabled: None,
    };
    let _: User = world.ask("/runyard.v1.Fleet/SetUser", &grant(OTHER, "viewer"), &admin).await;
    // An admin of one project sees only the grants in that project.
    let own = world.token(Some(Role::Admin), OWN).await;
    let bob: User = world.ask("/runyard.v1.Fleet/SetUser", &grant(OWN, "operator"), &own).await;
    let held: Vec<_> = bob.grants.iter().map(|grant| grant.project.as_str()).collect();
    assert_eq!(held, [OWN]);

    let create = CreateTokenRequest {
        kind: "user".into(),
        name: "bob".into(),
        role: "viewer".into(),
        ..CreateTokenRequest::default()
    };
    let made: CreateTokenResponse =
        world.ask("/runyard.v1.Fleet/CreateToken", &create, &admin).await;
    // A person who finds a leaked token is likely to paste all of it.
    let revoke = RevokeTokenRequest { id: made.token.clone(), project: String::new() };
    let _: runyard_proto::v1::RevokeTokenResponse =
        world.ask("/runyard.v1.Fleet/RevokeToken", &revoke, &admin).await;
    let view = world.stage.ctx.replicated.local_view();
    assert!(view.state.tokens.get(&made.id).expect("a token").revoked);

    let login = format!("{{\"token\":\"{admin}\"}}");
    let request = Request::post("/login").header("host", HOST);
    let request = request
        .header("content-type", "application/json")
        .header("origin", format!("https://{HOST}"));
    let request = request.body(Body::from(login)).expect("a request");
    let answer = world.router.clone().oneshot(request).await.expect("it answers");
    assert_eq!(answer.status(), 200);

    let noted = world.stage.audit_records().await;
    let of = |call: &str| {
        let found = noted.iter().rev().find(|record| record.call == call);
        found.unwrap_or_else(|| panic!("{call} is not in {noted:?}"))
    };
    assert_eq!(of("Fleet/SetUser").message, "role operator");
    let created = &of("Fleet/CreateToken").message;
    assert_eq!(*created, format!("kind user, role viewer; token {}", made.id));
    assert_eq!(of("Fleet/RevokeToken").subject, format!("runyard_{}_…", made.id));
    assert_eq!(of("/login").user, "ada");
    let secret = made.token.rsplit_once('_').expect("a secret").1;
    assert!(!format!("{noted:?}").contains(secret));
}

#[tokio::test(flavor = "multi_thread")]
async fn http_request_without_token_is_rejected_but_not_audited() {
    let world = AccessFixture::new().await;
    let rule = ROUTES.iter().find(|rule| rule.path == "/api/v1/status").expect("a route");
    assert_eq!(world.visit(rule, "", None).await, 401);
    assert_eq!(world.stage.audit_records().await, [], "the page asks before anybody has logged in");
    let unknown = UserToken::generate().expose();
    assert_eq!(world.visit(rule, "", Some(&unknown)).await, 401);
    assert_eq!(world.stage.audit_records().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn submission_is_audited_with_run_name_as_subject() {
    let world = AccessFixture::new().await;
    let request = runyard_proto::v1::SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: churn\nstages: { a: { run: 'true' } }\n".into(),
        ..Default::default()
    };
    let admin = world.stage.token.clone();
    let made: runyard_proto::v1::SubmitResponse =
        world.ask("/runyard.v1.Runs/Submit", &request, &admin).await;
    let noted = world.stage.audit_records().await;
    let subjects: Vec<&str> = noted.iter().map(|record| record.subject.as_str()).collect();
    assert_eq!(subjects, [made.run.as_str()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_error_suggests_projects_the_user_can_access() {
    let world = AccessFixture::new().await;
    let token = world.token(Some(Role::Submitter), OWN).await;
    let list = runyard_proto::v1::ListRunsRequest::default();
    let answer = world.send("/runyard.v1.Runs/List", &list, Some(&token), None).await;
    let refused = Status::from_header_map(answer.headers()).expect("it is refused");
    let told = refused.message();
    assert!(told.contains("but is submitter in vision (`--project vision`)"), "{told}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_files_are_audited_only_in_a_project_that_captures() {
    let (mut state, project) = (serving_fixture().state, ProjectName::default_project());
    let settings = CaptureSettings::new("traffic".parse().expect("a name"));
    let key = (project.clone(), settings.to.clone());
    let capture = Capture::new(project, "digits".parse().expect("a name"), settings);
    state.captures.insert_mut(key, capture.into());
    let stage = TestServer::start_with_state(state, tempfile::tempdir().expect("a folder")).await;
    let router = routes::with_auth(&stage.ctx, routes::services(&stage.ctx));
    let world = AccessFixture { stage, router, tokens: Mutex::default() };

    let rpcs = ["Blobs/ReadChunks", "Blobs/LocateChunks", "Blobs/PresignChunks"];
    let paths = ["/api/v1/file", "/api/v1/table"];
    for project in ["default", OTHER] {
        // The three requests have the same fields.
        let request = ReadChunksRequest { project: project.into(), chunks: Vec::new() };
        for rpc in rpcs {
            world
                .send(&format!("/runyard.v1.{rpc}"), &request, Some(&world.stage.token), None)
                .await;
        }
        for path in paths {
            let query = format!("project={project}&source=dataset:traffic@1&path=a.parquet");
            world.stage.get(&format!("{path}?{query}")).await;
        }
    }
    // The deployment has no replay to quote.
    world.stage.get("/api/v1/deployments/digits").await;

    let records = world.stage.audit_records().await;
    let calls: Vec<&str> = records.iter().map(|record| record.call.as_str()).collect();
    assert_eq!(calls, [&rpcs[..], &paths[..]].concat());
    assert!(records.iter().all(|record| record.project == "default" && record.user == "ada"));
    assert_eq!(records[3].subject, "dataset:traffic@1 a.parquet");

    let artifact =
        Request::get("/mlflow/default/api/2.0/mlflow-artifacts/artifacts/1/a/artifacts/b")
            .header("host", HOST)
            .header("authorization", format!("Bearer {}", world.stage.token));
    world
        .router
        .clone()
        .oneshot(artifact.body(Body::empty()).expect("a request"))
        .await
        .expect("a response");
    let records = world.stage.audit_records().await;
    assert!(records.iter().any(|record| record.subject == "1/a/artifacts/b"), "{records:?}");
}
