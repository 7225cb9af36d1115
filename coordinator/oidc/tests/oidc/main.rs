//! Tests logins against a mock provider, which can send what a real one should not.

mod vendors;

use runyard_oidc::{ClientSettings, Identity, LoginSecret, OidcError, Provider, WantedClaims};
use runyard_test_forge::MockIdentityProvider;
use serde_json::{Value, json};

const GROUPS: WantedClaims<'static> = WantedClaims { groups: "groups", email: false };
const SECRET: LoginSecret<'static> = LoginSecret("only the browser knows");

fn settings(mock: &MockIdentityProvider) -> ClientSettings {
    ClientSettings {
        issuer: mock.issuer(),
        client_id: MockIdentityProvider::CLIENT_ID.to_owned(),
        client_secret: Some(MockIdentityProvider::CLIENT_SECRET.to_owned()),
        redirect_url: "https://gpu.example/sso/callback".to_owned(),
    }
}

/// Returns the code for a user whose ID token has `claims`.
async fn code(mock: &MockIdentityProvider, claims: Value) -> String {
    let provider = Provider::discover(settings(mock)).await.expect("discovery");
    let callback = mock.approve(&provider.login_url(SECRET, &[]), claims);
    let (_, code) =
        callback.split_once(&format!("?state={}&code=", SECRET.state())).expect("state");
    code.to_owned()
}

async fn redeem(
    mock: &MockIdentityProvider,
    secret: LoginSecret<'_>,
    code: &str,
) -> Result<Identity, OidcError> {
    Provider::discover(settings(mock)).await?.identify(secret, code, GROUPS).await
}

async fn log_in(mock: &MockIdentityProvider, claims: Value) -> Result<Identity, OidcError> {
    redeem(mock, SECRET, &code(mock, claims).await).await
}

#[tokio::test]
async fn id_token_must_be_current_and_for_this_client_and_login() {
    let mock = MockIdentityProvider::start();
    let both = [MockIdentityProvider::CLIENT_ID, "other"];
    for (claims, cause) in [
        (json!({ "aud": "other" }), "Invalid audiences"),
        (json!({ "aud": both }), "another client"),
        (json!({ "aud": both, "azp": "other" }), "another client"),
        (json!({ "exp": 1_000 }), "Expired"),
        (json!({ "iss": "https://other.example" }), "Invalid issuer"),
        (json!({ "nonce": "other" }), "Invalid nonce"),
        (json!({ "sub": "" }), "subject"),
    ] {
        let error = log_in(&mock, claims).await.expect_err(cause);
        assert!(matches!(&error, OidcError::Rejected(text) if text.contains(cause)), "{error}");
    }
    log_in(&mock, json!({ "aud": both, "azp": both[0] })).await.expect("a further audience");
}

#[tokio::test]
async fn code_works_once_and_only_with_its_secret() {
    let mock = MockIdentityProvider::start();
    let stolen = code(&mock, json!({})).await;
    redeem(&mock, LoginSecret("another browser"), &stolen).await.expect_err("PKCE");

    let own = code(&mock, json!({})).await;
    redeem(&mock, SECRET, &own).await.expect("the first use");
    let replayed = redeem(&mock, SECRET, &own).await.expect_err("the second use");
    assert!(replayed.to_string().contains("invalid_grant"), "{replayed}");
}

#[tokio::test]
async fn rotated_key_is_accepted_and_an_unpublished_one_is_not() {
    let mock = MockIdentityProvider::start();
    let (first, second) = (code(&mock, json!({})).await, code(&mock, json!({})).await);
    let before_rotation = Provider::discover(settings(&mock)).await.expect("discovery");
    mock.rotate_key();

    let error = before_rotation.identify(SECRET, &first, GROUPS).await.expect_err("a new key");
    assert!(error.to_string().contains("Signature"), "{error}");
    redeem(&mock, SECRET, &second).await.expect("the keys are read again");
}

#[tokio::test]
async fn groups_come_from_the_id_token_or_else_from_userinfo_about_the_same_user() {
    let mock = MockIdentityProvider::start();
    mock.set_userinfo(json!({ "sub": "1", "email": "ada@x.example", "groups": ["info"] }));
    for (claims, group) in [(json!({ "groups": ["token"] }), "token"), (json!({}), "info")] {
        let groups = [group.to_owned()].into();
        let expected = Identity {
            subject: "1".into(),
            name: "ada".into(),
            groups,
            has_group_overage: false,
            verified_email: None,
            hosted_domain: None,
        };
        assert_eq!(log_in(&mock, claims).await, Ok(expected));
    }

    let error = log_in(&mock, json!({ "sub": "2" })).await.expect_err("another subject");
    assert!(error.to_string().contains("another user"), "{error}");
}

#[tokio::test]
async fn discovery_names_the_exact_issuer() {
    let mock = MockIdentityProvider::start();
    let with_slash = ClientSettings { issuer: format!("{}/", mock.issuer()), ..settings(&mock) };
    let error = Provider::discover(with_slash).await.expect_err("another issuer");
    assert!(error.to_string().contains(&format!("`{}`", mock.issuer())), "{error}");
}
