//! Tests how a browser's session ends, and what it cannot do.

use runyard_test_state::StateFixture;
use serde_json::json;
use tonic::{Code, Status};

use super::browser::TestBrowser;
use super::*;

async fn send(server: &TestServer, method: &str, path: &str, cookie: &str) -> u16 {
    let request = browser(method, path, HOST, Some("https://gpu.example:7443"), cookie);
    server.send(request).await.status().as_u16()
}

#[tokio::test]
async fn session_ends_at_its_logout_its_expiry_or_with_its_token() {
    let server = TestServer::new().await;
    let me = async |cookie: &str| send(&server, "GET", "/api/v1/me", cookie).await;
    let (first, second) =
        (session_cookie(&server, HOUR).await, session_cookie(&server, HOUR).await);
    assert_eq!(me(&session_cookie(&server, DurationMs(0)).await).await, 401);
    assert_eq!(me(&format!("__Host-runyard={}", server.token)).await, 401, "an old cookie");

    let stream = server.send(browser("GET", "/api/v1/events/stream", HOST, None, &first)).await;
    assert_eq!(stream.status(), 200);
    assert_eq!(send(&server, "POST", "/logout", &first).await, 204);
    assert_eq!([me(&first).await, me(&second).await], [401, 200]);
    assert_eq!(server.get("/api/v1/me").await.status, 200);
    let end =
        tokio::time::timeout(scaled_timeout(Duration::from_secs(30)), TestResponse::of(stream));
    assert!(end.await.expect("the stream ends").text.contains("failed"));

    server.revoke().await;
    assert_eq!(me(&second).await, 401);
}

#[tokio::test]
async fn session_obtains_no_token_and_no_further_session() {
    let browser = TestBrowser::new(TestServer::new().await);
    let cookie = session_cookie(&browser.server, HOUR).await;
    let (_, session) = cookie.split_once('=').expect("a cookie");
    assert_eq!(browser.rpc("Fleet/Status", session, &json!({})).await.status, 200);
    assert_eq!(browser.post("/login", "", &json!({ "token": session })).await.status, 401);

    for method in ["CreateToken", "CreateMlflowToken", "CreateLoginCode"] {
        let request = Request::post(format!("/runyard.v1.Fleet/{method}"))
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {session}"));
        let response = browser.send(request, vec![0_u8; 5]).await;
        let code = Status::from_header_map(response.headers()).map(|status| status.code());
        assert_eq!(code, Some(Code::Unauthenticated), "{method}");
    }
}

#[tokio::test]
async fn login_works_before_the_cluster_is_finalized() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with_state(StateFixture::at_version(8).state, dir).await;
    let cookie = session_cookie(&server, HOUR).await;
    assert_eq!(send(&server, "GET", "/api/v1/me", &cookie).await, 200);
    assert_eq!(send(&server, "POST", "/logout", &cookie).await, 204);
}
