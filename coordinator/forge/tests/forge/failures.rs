//! Bad credentials, outages, rate limits and servers that misbehave.

use runyard_forge::StatusState::Success;
use runyard_forge::{Forge, ForgeKind};
use runyard_test_forge::WebhookReceiver;

use crate::{Fixture, status};

const TOKEN: &str = "secret-token";

/// Returns a client whose API is `server`.
pub(crate) fn client_of(kind: ForgeKind, server: &WebhookReceiver) -> Forge {
    Forge::new(kind, &server.url(), "git@example.invalid:team/ml.git", Some(TOKEN)).unwrap()
}

#[tokio::test]
async fn outage_and_expired_token_are_not_permanent() {
    for Fixture { kind, mock, forge, head, token } in Fixture::both() {
        mock.set_down(true);
        let outage = forge.list_open_pull_requests().await.unwrap_err();
        let expected = format!("{kind} answered 503 Service Unavailable");
        assert_eq!(
            outage.to_string(),
            format!("failed to list the open pull requests: {expected}")
        );
        mock.set_down(false);
        mock.set_token("another");
        let expired = forge.set_status(&head, &status(Success)).await.unwrap_err();
        assert!(expired.remedy().contains("expired"), "{expired:?}");
        assert!(!outage.is_permanent() && !expired.is_permanent());
        mock.set_token(&token);
        forge.set_status(&head, &status(Success)).await.unwrap();
    }
}

#[tokio::test]
async fn every_form_of_the_credential_that_git_accepts_sends_the_token() {
    let server = WebhookReceiver::start();
    server.respond_with(200, &[], "[]");
    for form in ["TOKEN", "user:TOKEN", "TOKEN:x-oauth-basic\n", "TOKEN:"] {
        let (url, credential) = ("git@example.invalid:team/ml.git", form.replace("TOKEN", TOKEN));
        let forge = Forge::new(ForgeKind::Gitea, &server.url(), url, Some(&credential)).unwrap();
        forge.list_open_pull_requests().await.unwrap();
        let request = server.requests().pop().unwrap();
        assert_eq!(request.header("authorization"), Some("token secret-token"), "{form}");
    }
}

#[tokio::test]
async fn rate_limit_pauses_every_client_of_the_token() {
    for fixture in Fixture::both() {
        fixture.mock.rate_limit_next(1, 600);
        for forge in [&fixture.forge, &fixture.new_client()] {
            let error = forge.list_open_pull_requests().await.unwrap_err();
            assert!((500..=600).contains(&error.retry_after().unwrap().as_secs()), "{error:?}");
            assert!(!error.is_permanent());
        }
        assert_eq!(fixture.mock.requests().len(), 1);
    }
}

#[tokio::test]
async fn clients_of_one_github_token_share_80_writes_a_minute() {
    let Some(fixture) = Fixture::start(ForgeKind::GitHub) else { return };
    let error = loop {
        if let Err(error) = fixture.new_client().set_status(&fixture.head, &status(Success)).await {
            break error;
        }
    };
    assert!(error.retry_after().is_some(), "{error:?}");
    assert!(fixture.write_count() >= 80);
    assert!(fixture.mock.requests().iter().all(|request| request.status == 201));
    fixture.forge.list_open_pull_requests().await.unwrap();
}

#[tokio::test]
async fn redirect_or_link_to_another_origin_is_not_followed() {
    let (server, other) = (WebhookReceiver::start(), WebhookReceiver::start());
    let forge = client_of(ForgeKind::GitHub, &server);
    server.respond_with(307, &[("location", &other.url())], "");
    assert!(forge.list_open_pull_requests().await.unwrap_err().to_string().contains("307"));
    server.respond_with(200, &[("link", &format!("<{}>; rel=\"next\"", other.url()))], "[]");
    assert!(forge.list_open_pull_requests().await.unwrap_err().to_string().contains("too long"));
    assert!(other.requests().is_empty());
}

#[tokio::test]
async fn redirect_within_the_origin_is_followed_three_times() {
    let server = WebhookReceiver::start();
    server.respond_with(301, &[("location", "/renamed")], "");
    client_of(ForgeKind::Gitea, &server).list_open_pull_requests().await.unwrap_err();
    let requests = server.requests();
    assert_eq!((requests.len(), requests[3].path.as_str()), (4, "/renamed"));
    assert_eq!(requests[3].header("authorization"), Some("token secret-token"));
}

#[tokio::test]
async fn error_is_short_and_omits_a_token_that_the_server_repeats() {
    let server = WebhookReceiver::start();
    let forge = client_of(ForgeKind::GitLab, &server);
    let long = format!("bad {TOKEN}\n").repeat(1000);
    for (status, body) in [(401, long.clone()), (200, format!("{long:?}"))] {
        server.respond_with(status, &[], &body);
        let error = forge.list_open_pull_requests().await.unwrap_err();
        let text = format!("{error:?} {forge:?}");
        assert!(!text.contains(TOKEN) && text.contains("bad") && text.len() < 800, "{text}");
    }
}

#[tokio::test]
async fn oversized_response_is_refused() {
    let server = WebhookReceiver::start();
    server.respond_with(200, &[], &" ".repeat(33 << 20));
    let error = client_of(ForgeKind::GitHub, &server).list_open_pull_requests().await.unwrap_err();
    assert!(error.to_string().contains("larger than 32 MiB"), "{error}");
}

#[tokio::test]
async fn loopback_needs_no_certificates_and_bypasses_the_proxy() {
    const CHILD: &str = "RUNYARD_TEST_FORGE_API";
    if let Ok(api) = std::env::var(CHILD) {
        let forge = Forge::new(ForgeKind::Gitea, &api, "git@example.invalid:a/b", None).unwrap();
        assert_eq!(forge.list_open_pull_requests().await.unwrap(), []);
        return;
    }
    let (server, proxy) = (WebhookReceiver::start(), WebhookReceiver::start());
    server.respond_with(200, &[], "[]");
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .arg("loopback_needs_no_certificates_and_bypasses_the_proxy")
        .env_clear()
        .envs([("SSL_CERT_FILE", "/nonexistent"), ("SSL_CERT_DIR", "/nonexistent")])
        .envs([("HTTP_PROXY", proxy.url()), (CHILD, server.url())])
        .output()
        .unwrap();
    assert!(child.status.success(), "{child:?}");
    assert_eq!((server.requests().len(), proxy.requests().len()), (1, 0));
}
