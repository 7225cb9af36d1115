//! Tests the webhook route through the real router.

use axum::body::Body;
use runyard_ci::hooks::{BODY_BYTES_MAX, REFUSAL};
use runyard_proto::v1::SetSecretRequest;
use runyard_proto::v1::fleet_server::Fleet as _;
use runyard_state::entity::{RepositoryRef, RepositorySettings};
use runyard_state::{ChangeRepository, Command, RepositoryChange};
use runyard_types::{DurationMs, ProjectName};

use crate::api::fleet::FleetService;
use crate::testing::{TestResponse, TestServer};

// The example from GitHub's documentation.
const SECRET: &str = "It's a Secret to Everybody";
const BODY: &str = "Hello, World!";
const SIGNATURE: &str = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

fn key(name: &str) -> RepositoryRef {
    (ProjectName::default_project(), name.parse().expect("a name"))
}

/// Starts a coordinator with the repositories `signed` and `unsigned`.
async fn server() -> TestServer {
    let server = TestServer::new().await;
    let secret =
        SetSecretRequest { name: "HOOK".into(), value: SECRET.into(), ..Default::default() };
    FleetService::new(server.ctx.clone()).set_secret(server.request(secret)).await.expect("set");
    for (name, secret) in [("signed", Some("HOOK")), ("unsigned", None)] {
        let change = RepositoryChange::Add(RepositorySettings {
            url: "/srv/ml.git".into(),
            forge: None,
            api: String::new(),
            credential: None,
            github_app: None,
            ssh_key: None,
            webhook_secret: secret.and_then(|name| runyard_pipeline::SecretName::new(name).ok()),
            poll_interval: DurationMs(30_000),
            files: vec!["runyard.yaml".into()],
            release_refs: Vec::new(),
            branch_secrets: Default::default(),
            web_ui_url: String::new(),
        });
        let add = ChangeRepository { repository: key(name), change, principal: "ada".into() };
        server.propose(Command::ChangeRepository(Box::new(add))).await;
    }
    server
}

async fn deliver(
    server: &TestServer,
    name: &str,
    header: (&str, &str),
    body: Body,
) -> TestResponse {
    let request = axum::http::Request::post(format!("/hooks/default/{name}"))
        .header("host", "proxy.example")
        .header(header.0, header.1);
    TestResponse::of(server.send(request.body(body).expect("a request")).await).await
}

#[tokio::test]
async fn signed_webhook_requests_a_poll_without_token_origin_or_known_host() {
    let server = server().await;
    let response =
        deliver(&server, "signed", ("x-hub-signature-256", SIGNATURE), BODY.into()).await;
    assert_eq!(response.status, 202, "{}", response.text);
    assert_eq!(server.ctx.repositories.status(&key("signed")).polls_requested, 1);
}

#[tokio::test]
async fn all_refusals_look_the_same_and_request_no_poll() {
    let server = server().await;
    for (name, header, body) in [
        ("signed", "x-hub-signature-256", "another body"),
        ("signed", "x-other", BODY),
        ("unsigned", "x-hub-signature-256", BODY),
        ("unknown", "x-hub-signature-256", BODY),
        ("Not%20a%20name", "x-hub-signature-256", BODY),
    ] {
        let response = deliver(&server, name, (header, SIGNATURE), body.into()).await;
        assert_eq!(response.status, 401, "{name}");
        assert_eq!(response.json()["error"]["message"], REFUSAL);
    }
    for name in ["signed", "unsigned", "unknown"] {
        assert_eq!(server.ctx.repositories.status(&key(name)).polls_requested, 0);
    }
}

#[tokio::test]
async fn body_is_accepted_up_to_the_limit() {
    let server = server().await;
    for (bytes, status) in [(BODY_BYTES_MAX, 202), (BODY_BYTES_MAX + 1, 413)] {
        let body = Body::from(vec![b' '; bytes]);
        let response = deliver(&server, "signed", ("x-gitlab-token", SECRET), body).await;
        assert_eq!(response.status, status, "{}", response.text);
    }
}
