//! Tests authentication, roles, auditing and the form of errors.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use runyard_mlflow::JSON_BYTES_MAX;
use runyard_mlflow::policy::MLFLOW_CALLS;
use runyard_requests::audit::{self, AuditQuery};
use runyard_testkit::scaled_timeout;

use super::TestClient::{Admin, Stage, Token};
use super::*;

const GET: &str = "/api/2.0/mlflow/experiments/get?experiment_id=0";

#[tokio::test(flavor = "multi_thread")]
async fn a21_each_mlflow_call_requires_its_role_in_the_project_of_the_path() {
    let world = MlflowFixture::with(|env| env.submitter(Role::Operator, false)).await;
    let outsider = world.user("outsider", Role::Admin, "default").await;
    let mut tokens = Vec::new();
    for role in Role::ALL {
        tokens.push((role, world.user(role.as_str(), role, "vision").await));
    }
    for policy in MLFLOW_CALLS {
        let (call, method) = (policy.rpc_policy.path, policy.method());
        let bare = policy.path().replace(['{', '*', '}'], "");
        let path = format!("/mlflow/vision{bare}");
        assert_eq!(world.http(method, &path, &[], Body::empty()).await.status, 401, "{call}");
        world.send(Token(&outsider), method, &path, "{}").await.is_denied();
        for (role, token) in &tokens {
            let answer = world.send(Token(token), method, &path, "{}").await;
            assert_eq!(answer.status == 403, *role < policy.role, "{call} by {role:?}: {answer:?}");
            assert!(!answer.text.contains("does not serve `"), "{call}");
        }
        let answer = world.send(Stage(TRAIN), method, &bare, "{}").await;
        assert_eq!(answer.status != 403, policy.allows_stages, "{call}: {answer:?}");
    }
}

#[tokio::test]
async fn token_is_a_bearer_or_a_password_but_never_a_cookie() {
    let world = MlflowFixture::new().await;
    let token = &world.server.token;
    let basic = format!("Basic {}", STANDARD.encode(format!("any name:{token}")));
    let cookie = format!("{}={token}", runyard_requests::auth::credentials::COOKIE_NAME);
    for (headers, status) in [
        (&[("authorization", basic.as_str())][..], 200),
        (&[("authorization", basic.as_str()), ("sec-fetch-site", "cross-site")][..], 401),
        (&[("authorization", "Basic !")][..], 401),
        (&[("authorization", "Bearer runyard_0_0")][..], 401),
        (&[("cookie", cookie.as_str())][..], 401),
    ] {
        let response = world.http("GET", GET, headers, Body::empty()).await;
        assert_eq!(response.status, status, "{headers:?}: {}", response.text);
        assert_eq!(response.json()["error_code"] == "UNAUTHENTICATED", status == 401);
    }
}

#[tokio::test]
async fn projects_have_separate_data_and_the_printed_link_opens_the_web_ui() {
    let world = MlflowFixture::new().await;
    let get =
        format!("/api/2.0/mlflow/runs/get?run_id={}", world.create_run(Admin, json!([])).await);
    world.send(Admin, "GET", &format!("/mlflow/default{get}"), "").await.ok();
    let elsewhere = world.send(Admin, "GET", &format!("/mlflow/vision{get}"), "").await;
    elsewhere.fails(404, "RESOURCE_DOES_NOT_EXIST");
    world.send(Admin, "GET", &format!("/mlflow/No%20Name{get}"), "").await.is_invalid();
    for path in ["/mlflow/vision", "/mlflow/vision/"] {
        let response = world.http("GET", path, &[], Body::empty()).await;
        assert_eq!((response.status, response.header("location")), (303, "/?project=vision"));
    }
}

#[tokio::test]
async fn unserved_calls_and_bad_bodies_get_errors_that_the_client_does_not_retry() {
    let world = MlflowFixture::new().await;
    let create = "/api/2.0/mlflow/runs/create";
    for client in [Admin, Stage(TRAIN)] {
        for (method, path) in [("POST", "/api/3.0/mlflow/traces"), ("GET", create)] {
            world.send(client, method, path, "").await.fails(404, "ENDPOINT_NOT_FOUND");
        }
        for body in ["{", "[]", r#"{"start_time": "soon"}"#, r#"{"tags": [1]}"#] {
            world.send(client, "POST", create, body).await.is_invalid();
        }
        let large = world.send(client, "POST", create, &" ".repeat(JSON_BYTES_MAX + 1)).await;
        large.fails(413, "INVALID_PARAMETER_VALUE");
    }
}

#[tokio::test]
async fn changes_and_refusals_are_audited_but_values_are_not() {
    let world = MlflowFixture::new().await;
    let run = world.create_run(Stage(TRAIN), json!([])).await;
    let tag = json!({ "run_id": run, "key": "a", "value": "b" });
    world.call(Admin, "POST runs/set-tag", tag.clone()).await.ok();
    world.call(Stage(FORK), "POST runs/set-tag", tag).await.is_denied();
    world.call(Admin, "POST runs/delete", json!({ "run_id": run })).await.ok();
    let read = async {
        loop {
            let mut records = Vec::new();
            let take = |it: audit::AuditRecord| {
                records.push(format!("{}: {} {}: {}", it.user, it.call, it.subject, it.result));
                true
            };
            audit::read(world.server.ctx.audit.dir(), &AuditQuery::default(), take).expect("read");
            if records.len() >= 3 {
                return records;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let records =
        tokio::time::timeout(scaled_timeout(std::time::Duration::from_secs(60)), read).await;
    let expected = [
        format!("stage digits-1/train.1: POST mlflow/runs/create {run}: ok"),
        format!("stage digits-2/train.1: POST mlflow/runs/set-tag {run}: refused"),
        format!("ada: POST mlflow/runs/delete {run}: ok"),
    ];
    assert_eq!(records.expect("they are written"), expected);
}

#[tokio::test]
async fn deleting_another_users_run_or_changing_its_files_takes_an_operator() {
    let world = MlflowFixture::new().await;
    let bob = world.user("bob", Role::Submitter, "default").await;
    let eve = world.user("eve", Role::Submitter, "default").await;
    let run = world.create_run(Token(&bob), json!([])).await;
    let (id, file) = (json!({ "run_id": run }), artifact(&run, "model/weights"));
    let model = json!({ "experiment_id": "0", "name": "model", "source_run_id": run });
    world.call(Token(&eve), "POST runs/set-tag", json!({ "run_id": run, "key": "a" })).await.ok();
    world.send(Token(&eve), "PUT", &file, "x").await.is_denied();
    world.send(Token(&eve), "DELETE", &file, "").await.is_denied();
    world.call(Token(&eve), "POST logged-models", model).await.is_denied();
    let refusal = world.call(Token(&eve), "POST runs/delete", id.clone()).await.is_denied();
    assert!(refusal.contains("belongs to bob") && refusal.contains("operator"), "{refusal}");
    world.call(Token(&bob), "POST runs/delete", id.clone()).await.ok();
    world.call(Admin, "POST runs/restore", id).await.ok();
}
