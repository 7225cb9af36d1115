//! The RPCs that set up single sign-on, and those with which `runyard login` uses it.

use std::collections::BTreeMap;
use std::time::Instant;

use axum::http::uri::Authority;
use runyard_encryption::encrypt_client_secret;
use runyard_proto::v1::{
    BeginLoginRequest, BeginLoginResponse, FinishLoginRequest, FinishLoginResponse,
    MapSsoGroupRequest, SetSsoRequest, Sso, SsoGroup,
};
use runyard_requests::admission::client_ip;
use runyard_requests::audit::pending_record::AuditDetails;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{internal, proposal_status, refusal_status};
use runyard_state::entity::{Grants, SsoAccount, SsoSettings};
use runyard_state::{ChangeSso, Command, Grant, SsoChange, State};
use runyard_types::{Digest, DurationMs};
use tonic::{Request, Status};

use super::users::{grant_messages, optional_project, role};
use crate::context::ServerContext;
use crate::sso;

const DEFAULT_LOGIN_TTL: DurationMs = DurationMs(12 * 3_600_000);
const LOGIN_TTL_MS: std::ops::RangeInclusive<u64> = 1_000..=SsoAccount::ROLES_TTL.0;
/// Maximum length of a setting or a group's name.
const TEXT_BYTES_MAX: usize = 1_024;

pub(super) async fn get(ctx: &ServerContext) -> Result<Sso, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    Ok(sso_message(&view.state))
}

fn sso_message(state: &State) -> Sso {
    let Some(stored) = &state.sso else { return Sso::default() };
    let settings = &stored.settings;
    let messages = |mappings: &BTreeMap<String, Grants>| -> Vec<SsoGroup> {
        mappings
            .iter()
            .map(|(name, grants)| SsoGroup { name: name.clone(), grants: grant_messages(grants) })
            .collect()
    };
    Sso {
        issuer: settings.issuer.clone(),
        client_id: settings.client_id.clone(),
        has_client_secret: settings.client_secret.is_some(),
        redirect_url: sso::redirect_url(settings),
        groups_claim: settings.groups_claim.clone(),
        scopes: settings.scopes.clone(),
        login_ttl_ms: settings.login_ttl.0,
        groups: messages(&stored.groups),
        emails: messages(&stored.emails),
        hosted_domains: messages(&stored.hosted_domains),
    }
}

/// Changes the settings that the request has, if the provider can be discovered with them.
pub(super) async fn set(
    ctx: &ServerContext,
    principal: Principal,
    request: SetSsoRequest,
) -> Result<Sso, Status> {
    loop {
        let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let settings = discovered_settings(ctx, &view.state, request.clone()).await?;
        principal.audit_details.set_subject(settings.issuer.clone());

        let mut is_outdated = false;
        let build = |state: &State| {
            is_outdated = stored_settings(state) != stored_settings(&view.state);
            if is_outdated {
                return Err(Status::aborted("the settings were changed concurrently"));
            }
            Ok(command(&principal, SsoChange::Set(Box::new(settings))))
        };
        let result = ctx.updates.propose(&ctx.replicated, principal.idempotency_key, build).await;
        if !is_outdated {
            return result.map(|()| sso_message(&ctx.replicated.local_view().state));
        }
    }
}

fn stored_settings(state: &State) -> Option<&SsoSettings> {
    state.sso.as_ref().map(|stored| &stored.settings)
}

/// Returns the settings of `state` with the request's changes, once the provider has answered.
async fn discovered_settings(
    ctx: &ServerContext,
    state: &State,
    mut request: SetSsoRequest,
) -> Result<SsoSettings, Status> {
    let current = stored_settings(state);
    let has_explicit_scopes = request.scopes.is_some();
    let new_secret = request.client_secret.take();
    let mut settings = changed_settings(current, &ctx.identity.web_url, request)?;

    let secret = match (new_secret, current) {
        (Some(secret), _) => Some(secret).filter(|secret| !secret.is_empty()),
        (None, Some(current)) if current.client_secret.is_some() => {
            // One provider's secret must never be sent to another.
            if current.issuer != settings.issuer || current.client_id != settings.client_id {
                return Err(Status::invalid_argument(
                    "a new issuer or client ID needs `--client-secret-stdin` or `--no-client-secret`",
                ));
            }
            sso::client_secret(ctx, state, current)?
        }
        (None, _) => None,
    };
    if let Some(secret) = &secret {
        check_text("the client secret", secret)?;
        let key = ctx.identity.encryption_key_for_state(state).map_err(|error| internal(&error))?;
        let encrypted = encrypt_client_secret(&key, state, secret);
        settings.client_secret = Some(encrypted.map_err(|error| internal(&error))?);
    }

    let provider = sso::discover(&settings, secret).await?;
    // Some providers refuse a scope that they do not know.
    if !has_explicit_scopes && current.is_none_or(|current| current.issuer != settings.issuer) {
        settings.scopes.retain(|scope| scope != "groups");
        settings.scopes.extend(provider.offers_scope("groups").then(|| "groups".to_owned()));
    }
    Ok(settings)
}

/// Returns `current` with the request's changes, and without a client secret.
fn changed_settings(
    current: Option<&SsoSettings>,
    web_url: &str,
    request: SetSsoRequest,
) -> Result<SsoSettings, Status> {
    let base = current.cloned().unwrap_or_else(|| SsoSettings {
        issuer: String::new(),
        client_id: String::new(),
        client_secret: None,
        url: web_url.to_owned(),
        groups_claim: "groups".to_owned(),
        scopes: vec!["profile".to_owned(), "email".to_owned()],
        login_ttl: DEFAULT_LOGIN_TTL,
    });
    let split_scopes = |text: String| {
        let scopes = text.split([' ', ',']).filter(|scope| !matches!(*scope, "" | "openid"));
        scopes.map(str::to_owned).collect::<Vec<_>>()
    };
    let settings = SsoSettings {
        issuer: request.issuer.unwrap_or(base.issuer),
        client_id: request.client_id.unwrap_or(base.client_id),
        client_secret: None,
        url: request.url.unwrap_or(base.url).trim_end_matches('/').to_owned(),
        groups_claim: request.groups_claim.unwrap_or(base.groups_claim),
        scopes: request.scopes.map_or(base.scopes, split_scopes),
        login_ttl: request.login_ttl_ms.map_or(base.login_ttl, DurationMs),
    };

    check_text("`--issuer`", &settings.issuer)?;
    check_text("`--client-id`", &settings.client_id)?;
    check_text("`--url`", &settings.url)?;
    check_text("`--groups-claim`", &settings.groups_claim)?;
    check_text("`--scopes`", &format!("openid {}", settings.scopes.join(" ")))?;
    let host = settings.url.strip_prefix("https://").filter(|host| !host.contains('@'));
    if host.is_none_or(|host| host.parse::<Authority>().is_err()) {
        return Err(Status::invalid_argument(
            "`--url` must be https://HOST or https://HOST:PORT, without a path",
        ));
    }
    if !LOGIN_TTL_MS.contains(&settings.login_ttl.0) {
        return Err(Status::invalid_argument("`--expires` must be between 1s and 30d"));
    }
    Ok(settings)
}

fn check_text(label: &str, text: &str) -> Result<(), Status> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
        return Err(Status::invalid_argument(format!(
            "{label} is required, as one line of at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

pub(super) async fn map_group(
    ctx: &ServerContext,
    principal: Principal,
    request: MapSsoGroupRequest,
) -> Result<Sso, Status> {
    change(ctx, principal, mapping(request)?).await
}

fn mapping(request: MapSsoGroupRequest) -> Result<SsoChange, Status> {
    let project = optional_project(&request.in_project)?;
    let role = if request.role == "none" { None } else { Some(role(&request.role)?) };
    let grant = Grant { project, role };
    let is_exact = |part: &str| !part.is_empty() && !part.contains(['@', '*', ',', ' ']);

    match (request.group.as_str(), request.email.as_str(), request.hosted_domain.as_str()) {
        (group, "", "") => {
            check_text("the group", group)?;
            Ok(SsoChange::MapGroup { group: group.to_owned(), grant })
        }
        ("", email, "") => {
            check_text("`--email`", email)?;
            if !email.split_once('@').is_some_and(|(user, host)| is_exact(user) && is_exact(host)) {
                return Err(Status::invalid_argument(
                    "`--email` takes one exact address; for everyone in a Google Workspace, use `--hosted-domain`",
                ));
            }
            Ok(SsoChange::MapEmail { email: sso::fold_case(email), grant })
        }
        ("", "", domain) => {
            check_text("`--hosted-domain`", domain)?;
            if !is_exact(domain) {
                return Err(Status::invalid_argument(
                    "`--hosted-domain` takes one exact domain, such as example.com",
                ));
            }
            Ok(SsoChange::MapHostedDomain { domain: sso::fold_case(domain), grant })
        }
        _ => Err(Status::invalid_argument("give only one of a group, an address and a domain")),
    }
}

pub(super) async fn change(
    ctx: &ServerContext,
    principal: Principal,
    change: SsoChange,
) -> Result<Sso, Status> {
    // A concurrent `set` must not bring back settings that this removes.
    let build = |_: &State| Ok(command(&principal, change));
    ctx.updates.propose(&ctx.replicated, principal.idempotency_key, build).await?;
    Ok(sso_message(&ctx.replicated.local_view().state))
}

fn command(principal: &Principal, change: SsoChange) -> Command {
    Command::ChangeSso(ChangeSso { change, principal: principal.token_id.clone() })
}

/// Returns the link with which a browser logs in for the holder of the challenge's verifier.
pub(super) fn begin_login(
    ctx: &ServerContext,
    request: &BeginLoginRequest,
) -> Result<BeginLoginResponse, Status> {
    let view = ctx.replicated.local_view();
    let stored = view.state.require_sso().map_err(|refusal| refusal_status(&refusal))?;
    let challenge = Digest::parse(&request.challenge)
        .map_err(|_| Status::invalid_argument("the challenge must be 64 hexadecimal digits"))?;
    Ok(BeginLoginResponse { url: format!("{}?cli={challenge}", sso::start_url(&stored.settings)) })
}

/// Returns the token behind the code that the browser showed.
pub(super) fn finish_login(
    ctx: &ServerContext,
    request: &Request<FinishLoginRequest>,
) -> Result<FinishLoginResponse, Status> {
    let (failures, address) = (ctx.auth_context().auth_failures, client_ip(request.extensions()));
    let no_token_id = "";
    failures.check_not_blocked(address, no_token_id)?;

    let FinishLoginRequest { code, verifier } = request.get_ref();
    let challenge = Digest::of(verifier.as_bytes());
    let token = ctx.login_codes.redeem_for_cli(code, challenge, Instant::now()).ok_or_else(|| {
        failures.record_failure(address, no_token_id);
        Status::unauthenticated(
            "the code is wrong, used or expired, belongs to another `runyard login`, or was lost in a change of \
             leader; run `runyard login` again and open its new link",
        )
    })?;

    if let Some(details) = request.extensions().get::<AuditDetails>() {
        details.set_text(format!("token {}", token.id));
    }
    let view = ctx.replicated.local_view();
    let expires_at = view.state.tokens.get(token.id.as_str()).and_then(|it| it.expires_at);
    Ok(FinishLoginResponse { token: token.expose(), expires_ms: expires_at.map_or(0, |at| at.0) })
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::fleet_server::Fleet as _;
    use runyard_test_forge::{MockIdentityProvider, MockVendor};

    use super::*;
    use crate::api::fleet::FleetService;
    use crate::testing::TestServer;

    #[test]
    fn settings_keep_what_is_not_given_and_refuse_bad_values() {
        let text = |text: &str| Some(text.to_owned());
        let empty = SetSsoRequest::default;
        let first = SetSsoRequest { issuer: text("https://id"), client_id: text("c"), ..empty() };
        let current = changed_settings(None, "https://gpu:7443/", first).expect("valid");
        assert_eq!(sso::redirect_url(&current), "https://gpu:7443/sso/callback");
        changed_settings(None, "https://gpu:7443/", empty()).expect_err("no issuer");

        let change = |request| changed_settings(Some(&current), "https://other/", request);
        let changed = change(SetSsoRequest { scopes: text("openid, a b"), ..empty() });
        let scopes = vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(changed.expect("valid"), SsoSettings { scopes, ..current.clone() });
        for url in ["http://gpu", "https://gpu/path", "https://a@gpu", "https://"] {
            change(SetSsoRequest { url: text(url), ..empty() }).expect_err(url);
        }
        change(SetSsoRequest { login_ttl_ms: Some(u64::MAX), ..empty() }).expect_err("too long");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_changes_of_different_settings_are_both_kept() {
        let (server, provider) = (TestServer::new().await, MockIdentityProvider::start());
        let service = FleetService::new(server.ctx.clone());
        let set = async |request: SetSsoRequest| {
            service.set_sso(server.request(request)).await.expect("set");
        };
        let (text, empty) = (|text: &str| Some(text.to_owned()), SetSsoRequest::default);
        let (issuer, url) = (text(&provider.issuer()), text("https://localhost"));
        set(SetSsoRequest { issuer, client_id: text("c"), url, ..empty() }).await;

        tokio::join!(
            set(SetSsoRequest { groups_claim: text("teams"), ..empty() }),
            set(SetSsoRequest { login_ttl_ms: Some(5_000), ..empty() }),
        );
        let stored = get(&server.ctx).await.expect("read");
        assert_eq!((stored.groups_claim.as_str(), stored.login_ttl_ms), ("teams", 5_000));
    }

    #[test]
    fn mapping_names_exactly_one_group_address_or_domain() {
        let map = |names: [&str; 3]| {
            let [group, email, hosted_domain] = names.map(str::to_owned);
            let (in_project, role) = (String::new(), "viewer".to_owned());
            mapping(MapSsoGroupRequest { group, in_project, role, email, hosted_domain }).ok()
        };
        let ada = map(["", "Ada@X.example", ""]);
        assert!(matches!(ada, Some(SsoChange::MapEmail { email, .. }) if email == "ada@x.example"));
        for names in [["", "*@x", ""], ["", "@x", ""], ["", "", "@x"], ["ml", "a@x", ""], [""; 3]] {
            assert_eq!(map(names), None, "{names:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn groups_scope_follows_the_issuer() {
        let server = TestServer::new().await;
        let service = FleetService::new(server.ctx.clone());
        let [google, okta] =
            [MockVendor::Google, MockVendor::Okta].map(MockIdentityProvider::imitating);

        for (provider, has_scope) in [(&google, false), (&okta, true), (&google, false)] {
            let request = SetSsoRequest {
                issuer: Some(provider.issuer()),
                client_id: Some("c".into()),
                url: Some("https://localhost".into()),
                ..Default::default()
            };
            let stored = service.set_sso(server.request(request)).await.expect("set").into_inner();
            assert_eq!(stored.scopes.iter().any(|scope| scope == "groups"), has_scope);
        }
    }
}
