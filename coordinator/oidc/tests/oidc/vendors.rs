//! Tests logins with the claims that Google, Entra ID, Okta and Keycloak send.

use runyard_oidc::{ClientSettings, Identity, OidcError, Provider, WantedClaims};
use runyard_test_forge::MockVendor::{Entra, Google, Keycloak, Okta};
use runyard_test_forge::{MockAccount, MockIdentityProvider, MockVendor};

use super::{SECRET, settings};

const ADA: MockAccount<'static> = MockAccount {
    email: "ada@x.example",
    is_verified: true,
    workspace: Some("x.example"),
    groups: &["ml"],
};

async fn log_in(
    vendor: MockVendor,
    account: MockAccount<'_>,
    claim: &str,
) -> Result<Identity, OidcError> {
    let mock = MockIdentityProvider::imitating(vendor);
    let provider = Provider::discover(settings(&mock)).await?;
    let scopes = ["profile", "email", "groups"].into_iter().filter(|it| provider.offers_scope(it));
    let page = provider.login_url(SECRET, &Vec::from_iter(scopes.map(str::to_owned)));
    let callback = mock.approve_account(&page, account);
    let (_, code) = callback.split_once("&code=").expect("a code");
    provider.identify(SECRET, code, WantedClaims { groups: claim, email: true }).await
}

#[tokio::test]
async fn each_vendor_gives_what_the_manual_says_to_map() {
    for (vendor, group, email, domain) in [
        (Google, None, Some(ADA.email), Some("x.example")),
        (Entra, Some("ml"), Some(ADA.email), None),
        (Okta, Some("ml"), Some(ADA.email), None),
        (Keycloak, Some("/ml"), Some(ADA.email), None),
    ] {
        let ada = log_in(vendor, ADA, "groups").await.expect("a login");
        assert_eq!(ada.groups.first().map(String::as_str), group, "{vendor:?}");
        assert_eq!((ada.verified_email.as_deref(), ada.hosted_domain.as_deref()), (email, domain));
    }
}

#[tokio::test]
async fn unverified_address_is_not_used_as_email_group_or_domain() {
    for vendor in [Google, Entra, Okta, Keycloak] {
        let account = MockAccount { is_verified: false, workspace: None, ..ADA };
        let eve = log_in(vendor, account, "email").await.expect("a login");
        assert_eq!((eve.groups.len(), eve.verified_email, eve.hosted_domain), (0, None, None));
    }
    assert!(log_in(Okta, ADA, "email").await.expect("a login").groups.contains(ADA.email));
}

#[tokio::test]
async fn entra_overage_and_common_issuer_are_named() {
    let account = MockAccount { groups: &["ml"; 201], ..ADA };
    assert!(log_in(Entra, account, "groups").await.expect("a login").has_group_overage);
    assert!(!log_in(Entra, account, "roles").await.expect("a login").has_group_overage);

    let mock = MockIdentityProvider::imitating(Entra);
    let common =
        ClientSettings { issuer: format!("{}/common/v2.0", mock.issuer()), ..settings(&mock) };
    let error = Provider::discover(common).await.expect_err("no tenant");
    assert!(error.to_string().contains("your tenant's ID"), "{error}");
}
