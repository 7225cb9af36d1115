//! Logging in as a GitHub App.

use runyard_forge::{Forge, ForgeKind};
use runyard_test_forge::{MockApp, MockForge};
use runyard_testkit::skip_without;
use serde_json::json;

use crate::Fixture;

fn start() -> Option<Fixture> {
    Fixture::start(ForgeKind::GitHub).filter(|_| !skip_without(&["openssl"]))
}

fn app(mock: &MockForge, id: &str) -> Forge {
    Forge::for_github_app(&mock.api_url(), &mock.clone_url(), id, &MockApp::key_pem(), &[]).unwrap()
}

#[tokio::test]
async fn token_covers_only_the_repository_and_the_named_submodules() {
    let Some(Fixture { mock, .. }) = start() else { return };
    let last_scope = || mock.requests().last().unwrap().json()["repositories"].take();
    let (api, url, key) = (mock.api_url(), mock.clone_url(), MockApp::key_pem());
    let with = |name: &str| {
        Forge::for_github_app(&api, &url, MockApp::ID, &key, &[name.to_owned()]).unwrap()
    };

    app(&mock, MockApp::ID).token().await.unwrap();
    assert_eq!(last_scope(), json!(["ml"]));
    with("lib").token().await.unwrap();
    assert_eq!(last_scope(), json!(["lib", "ml"]));
    assert!(with("other").token().await.unwrap_err().remedy().contains("--app-submodule"));
}

#[tokio::test]
async fn token_is_reused_until_it_nears_expiry_or_is_revoked() {
    let Some(Fixture { mock, .. }) = start() else { return };
    let forge = app(&mock, MockApp::ID);
    mock.update_app(|app| app.token_lifetime_s = 600);
    let ending = forge.token().await.unwrap();
    mock.update_app(|app| app.token_lifetime_s = 3_600);
    let renewed = forge.token().await.unwrap();
    assert_ne!(renewed, ending);
    assert_eq!(forge.token().await.unwrap(), renewed);

    mock.update_app(MockApp::revoke_tokens);
    assert_eq!(forge.list_open_pull_requests().await.unwrap().len(), 1);
}

#[tokio::test]
async fn new_leader_edits_the_comment_without_posting_another() {
    let Some(Fixture { mock, .. }) = start() else { return };
    mock.add_comment(1, "runyard", false, "<!-- m --> by a namesake");
    for (id, body) in [(MockApp::ID, "first"), (MockApp::CLIENT_ID, "second")] {
        app(&mock, id).upsert_comment(1, "<!-- m -->", body).await.unwrap();
    }
    assert_eq!(Vec::from_iter(mock.comments(1).iter().map(|comment| comment.edits)), [0, 1]);
    assert!(mock.requests().iter().all(|request| request.method != "DELETE"));
}

#[tokio::test]
async fn refused_login_has_a_remedy_and_answers_no_other_request() {
    let Some(Fixture { mock, forge, .. }) = start() else { return };
    mock.add_comment(1, "ada", true, "/runyard run");
    let comments = forge.comments(1).await.unwrap();
    for (id, is_installed, can_write, remedy) in [
        ("1", true, true, "private key"),
        (MockApp::ID, false, true, "install the app"),
        (MockApp::ID, true, false, "write access"),
    ] {
        mock.update_app(|app| (app.is_installed, app.can_write) = (is_installed, can_write));
        let error = app(&mock, id).author_can_write(&comments[0]).await.unwrap_err();
        assert!(error.remedy().contains(remedy), "{error:?}");
        assert!(error.is_credential_refused() && !error.is_permanent(), "{error:?}");
    }

    let error =
        Forge::for_github_app(&mock.api_url(), &mock.clone_url(), "1", "hunter2", &[]).unwrap_err();
    assert!(error.remedy().contains(".pem") && !error.to_string().contains("hunter2"));
}
