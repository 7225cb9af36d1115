//! Tests the RPC bridge, `me` and one-time logins.

use runyard_proto::JsonMethod;
use runyard_proto::v1::CreateLoginCodeRequest;
use runyard_proto::v1::fleet_server::Fleet as _;
use runyard_requests::rpc_policy::{RPCS, is_exempt_from_memory_limit};
use runyard_state::entity::Role;
use serde_json::json;

use super::browser::TestBrowser;
use super::*;
use crate::api::fleet::FleetService;

/// The methods that change something, with a role that is too low and the lowest that is enough.
const ACTIONS: [(&str, Role, Role); 14] = [
    ("Runs/Cancel", Role::Viewer, Role::Submitter),
    ("Runs/Retry", Role::Viewer, Role::Submitter),
    ("Pipelines/Start", Role::Viewer, Role::Submitter),
    ("Pipelines/Repeat", Role::Viewer, Role::Submitter),
    ("Runs/DecideStage", Role::Viewer, Role::Submitter),
    ("Models/ControlRollout", Role::Viewer, Role::Submitter),
    ("Models/DecideGate", Role::Submitter, Role::Operator),
    ("Models/Rollback", Role::Submitter, Role::Operator),
    ("Models/RollbackModel", Role::Submitter, Role::Operator),
    ("Models/Pin", Role::Submitter, Role::Operator),
    ("Models/Unpin", Role::Submitter, Role::Operator),
    ("Models/ScaleDeployment", Role::Submitter, Role::Operator),
    ("Models/RestartDeployment", Role::Submitter, Role::Operator),
    ("Repositories/ApproveRun", Role::Submitter, Role::Operator),
];

#[tokio::test]
async fn bridge_serves_only_the_listed_methods() {
    let page = fs_err::read_to_string("../../docs/reference/http-api.md").expect("the page");
    for rule in RPCS.iter().filter(|rule| rule.allows_browser) {
        let name = rule.name();
        assert!(JsonMethod::find(&format!("/runyard.v1.{name}")).is_some(), "{name}");
        assert!(page.contains(&format!("`{name}`")), "the docs lack {name}");
        assert_eq!(rule.is_audited, ACTIONS.iter().any(|action| action.0 == name), "{name}");
        assert_eq!(
            is_exempt_from_memory_limit(&format!("/api/v1/rpc/{name}")),
            rule.is_exempt_from_memory_limit,
            "{name}"
        );
    }
    let browser = TestBrowser::new(TestServer::new().await);
    let others = RPCS.iter().filter(|rule| !rule.allows_browser).map(|rule| rule.name());
    for name in others.chain(["runs/get", "Runs/Get/", "Runs/Get/..%2FDelete", "Runs/Get%3Fx"]) {
        let answer = browser.rpc(name, &browser.server.token, &json!({})).await;
        assert_eq!(answer.status, 403, "{name}: {}", answer.text);
    }
}

#[tokio::test]
async fn bridge_converts_messages_streams_and_errors() {
    let browser = TestBrowser::new(TestServer::new().await);
    let (run, token) = (browser.server.submit(EVIL).await, &browser.server.token);
    let shown = browser.rpc("Runs/Get", token, &json!({ "run": run })).await.json();
    assert_eq!(shown, browser.server.get(&format!("/api/v1/runs/{run}")).await.json());
    browser.server.submit("another").await;
    let events = browser.rpc("Runs/Events", token, &json!({})).await.json();
    let items = events["items"].as_array().expect("a list");
    assert_eq!(items.iter().filter(|event| event["kind"] == "run.submitted").count(), 2);
    let none = browser.rpc("Runs/Events", token, &json!({ "subject": "other-9" })).await;
    assert_eq!(none.json(), json!({ "items": [] }));
    for (method, body, status, words) in [
        ("Runs/Get", json!({ "run": "digits-99" }), 404, "run `digits-99` not found"),
        ("Runs/Get", json!({ "rnu": "x" }), 400, "rnu"),
        ("Runs/Get", json!([]), 400, "not a JSON object"),
        ("Runs/Get", json!({ "run": "x".repeat(300_000) }), 400, "limit of 256 KiB"),
        ("Runs/Events", json!({ "follow": true }), 400, "`follow`"),
    ] {
        let answer = browser.rpc(method, token, &body).await;
        assert!(answer.status == status && answer.text.contains(words), "{answer:?}");
        assert!(answer.json()["error"]["code"].is_string());
    }
}

#[tokio::test]
async fn actions_need_their_role_and_are_audited_once_under_their_own_name() {
    let browser = TestBrowser::new(TestServer::new().await);
    let stranger = browser.user("eve", Role::Admin, "speech").await;
    let mut expected = Vec::new();
    for (method, too_low, enough) in ACTIONS {
        let low = browser.user(too_low.as_str(), too_low, "default").await;
        let high = browser.user(enough.as_str(), enough, "default").await;
        // The project in the query does not count.
        let path = format!("/api/v1/rpc/{method}?project=speech");
        assert_eq!(browser.post(&path, &stranger, &json!({})).await.status, 403, "{method}");
        assert_eq!(browser.rpc(method, &low, &json!({})).await.status, 403, "{method}");
        let allowed = browser.rpc(method, &high, &json!({})).await;
        assert!([400, 404].contains(&allowed.status), "it names nothing: {allowed:?}");
        let outcomes =
            [("eve", "refused"), (too_low.as_str(), "refused"), (enough.as_str(), "failed")];
        expected.extend(outcomes.map(|(user, result)| format!("{method} {user} {result}")));
    }
    let run = browser.server.submit("a change").await;
    let cancel = json!({ "run": run, "reason": "typo" });
    assert_eq!(browser.rpc("Runs/Cancel", &browser.server.token, &cancel).await.status, 200);
    expected.push("Runs/Cancel ada ok".to_owned());
    let records = browser.server.audit_records().await;
    let found = records.iter().map(|it| format!("{} {} {}", it.call, it.user, it.result));
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let last = records.last().expect("a record");
    assert_eq!(
        [&last.address, &last.project, &last.subject, &last.message],
        ["10.0.0.7", "default", run.as_str(), "reason typo"]
    );
}

#[tokio::test]
async fn a34_another_site_cannot_make_a_browser_act() {
    let browser = TestBrowser::new(TestServer::new().await);
    let (run, token) = (browser.server.submit("a change").await, &browser.server.token);
    let (body, own) = (json!({ "run": run }), "https://gpu.example:7443");
    let cookie = session_cookie(&browser.server, HOUR).await;
    for (method, headers, status) in [
        (
            "POST",
            &[("origin", "https://evil.example"), ("content-type", "application/json")][..],
            403,
        ),
        ("POST", &[("origin", "null"), ("content-type", "application/json")], 403),
        ("POST", &[("content-type", "application/json")], 403),
        ("POST", &[("origin", own), ("content-type", "text/plain;application/json")], 400),
        // This header lifts the check of the origin, so the cookie must not count.
        ("POST", &[("authorization", "Basic eDp5"), ("content-type", "application/json")], 401),
        ("GET", &[("content-type", "application/json")], 405),
    ] {
        let request = Request::builder().method(method).uri("/api/v1/rpc/Runs/Cancel");
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
        let answer = browser.send(request.header("cookie", &cookie), body.to_string()).await;
        assert_eq!(answer.status(), status, "{method} {headers:?}");
    }
    assert_eq!(browser.rpc("Runs/Get", token, &body).await.json()["state"], "queued");
    browser.server.revoke().await;
    assert_eq!(browser.rpc("Runs/Cancel", token, &body).await.status, 401);
}

#[tokio::test]
async fn login_code_works_once_with_the_rights_of_its_token() {
    let browser = TestBrowser::new(TestServer::new().await);
    browser.server.submit("in the default project").await;
    let create = async |token: &str| {
        let mut request = tonic::Request::new(CreateLoginCodeRequest {});
        let value = format!("Bearer {token}").parse().expect("a value");
        request.metadata_mut().insert("authorization", value);
        let fleet = FleetService::new(browser.server.ctx.clone());
        json!({ "code": fleet.create_login_code(request).await.expect("a code").into_inner().code })
    };
    let code = create(&browser.user("bob", Role::Viewer, "vision").await).await;
    let login = browser.post("/login", "", &code).await;
    let cookie = login.header("set-cookie").split(';').next().expect("a cookie");
    let me = browser.send(Request::get("/api/v1/me").header("cookie", cookie), Body::empty()).await;
    let me = TestResponse::of(me).await.json();
    assert_eq!((&me["principal"], &me["cluster_role"]), (&json!("bob"), &json!(null)));
    assert_eq!(me["projects"], json!([{ "name": "vision", "role": "viewer" }]));
    let admin = browser.server.get("/api/v1/me").await.json();
    assert_eq!(
        admin["projects"],
        json!([{ "name": "default", "role": "admin" }, { "name": "vision", "role": "admin" }])
    );

    let revoked = create(&browser.server.token).await;
    browser.server.revoke().await;
    for (body, status) in [(code, 401), (revoked, 401), (json!({}), 400)] {
        let answer = browser.post("/login", "", &body).await;
        assert_eq!((answer.status, answer.header("set-cookie")), (status, ""), "{body}");
    }
    let first = browser.server.audit_records().await.swap_remove(0);
    assert_eq!([first.call, first.user, first.result], ["/login", "bob", "ok"]);
    let mut statuses = Vec::new();
    for guess in 0..100 {
        statuses
            .push(browser.post("/login", "", &json!({ "code": guess.to_string() })).await.status);
    }
    assert!(statuses.contains(&429), "guesses are rate-limited: {statuses:?}");
}
