//! A browser's login by single sign-on, for the web UI or for `runyard login`.
//!
//! Between its two requests, a login exists only in the browser's cookie. So it survives a change of
//! leader, and a visitor who has not logged in makes the coordinator store nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Query, Request, State};
use axum::http::header::{LOCATION, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use runyard_oidc::{Identity, LoginSecret, OidcError, WantedClaims};
use runyard_requests::admission::client_ip;
use runyard_requests::auth::authentication::authenticate_header;
use runyard_requests::auth::credentials::cookie_value;
use runyard_requests::grpc_status::refusal_status;
use runyard_requests::http_error::API_VERSION;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Sso;
use runyard_state::{Command, RecordSsoLogin};
use runyard_text::shorten;
use runyard_transport::FairLimiter;
use runyard_transport::retry::busy_status;
use runyard_transport::token::UserToken;
use runyard_types::Digest;
use runyard_web::{HttpRoute, open_session};
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

use super::sso_page::{code_page, error_page};
use crate::context::ServerContext;
use crate::sso::{self, CALLBACK_PATH, START_PATH};

/// Holds `RANDOM.CHALLENGE.NEXT`: the CLI's challenge if there is one, and the page to return to in
/// hexadecimal. The whole value is the login's secret.
const PENDING_COOKIE: &str = "__Host-runyard-sso";
/// How long the user has at the provider.
const PENDING_SECONDS: u32 = 1_800;
const NEXT_BYTES_MAX: usize = 1_024;
/// Maximum number of requests that wait for the provider at once. One address may use half.
const REQUESTS_MAX: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of a text from the provider is proposed or shown.
const PROVIDER_TEXT_CHARS_MAX: usize = 300;

/// Returns the routes of a login. The two that other sites lead to ignore the login cookie.
pub(super) fn routes(ctx: &ServerContext) -> [HttpRoute; 3] {
    let limiter = FairLimiter::new(REQUESTS_MAX / 2, REQUESTS_MAX);
    let login_route = get(respond).with_state((ctx.clone(), limiter));
    [
        HttpRoute::guarded("/api/v1/sso", get(describe).with_state(ctx.clone())),
        HttpRoute::unguarded(START_PATH, login_route.clone()),
        HttpRoute::unguarded(CALLBACK_PATH, login_route),
    ]
}

/// Tells the login page where its button leads, if anywhere.
async fn describe(State(ctx): State<ServerContext>) -> Response {
    let view = ctx.replicated.local_view();
    let url = view.state.sso.as_ref().map(|stored| sso::start_url(&stored.settings));
    Json(json!({ "api_version": API_VERSION, "url": url })).into_response()
}

async fn respond(
    State((ctx, limiter)): State<(ServerContext, Arc<FairLimiter>)>,
    request: Request,
) -> Response {
    let (request, _) = request.into_parts();
    // Only tests send requests without a peer address.
    let permit = client_ip(&request.extensions).map(|ip| limiter.try_acquire_for_ip(ip));
    if matches!(permit, Some(None)) {
        return error_page(busy_status("too many logins are in progress; reload this page"));
    }

    let step = Box::pin(async {
        let view = ctx.replicated.local_view();
        let stored = view.state.require_sso().map_err(|refusal| refusal_status(&refusal))?;
        if request.uri.path() == START_PATH {
            return start(stored, &request).await;
        }
        let client_secret = sso::client_secret(&ctx, &view.state, &stored.settings)?;
        finish(&ctx, stored, client_secret, &request).await
    });
    let timed_out = || Status::deadline_exceeded("the identity provider is too slow; log in again");
    let result = tokio::time::timeout(REQUEST_TIMEOUT, step).await;
    result.unwrap_or_else(|_| Err(timed_out())).unwrap_or_else(error_page)
}

#[derive(Deserialize)]
struct StartQuery {
    /// The challenge of `runyard login`.
    cli: Option<String>,
    /// The query and fragment of the web UI's page to return to.
    #[serde(default)]
    next: String,
}

/// Sends the browser to the provider.
async fn start(stored: &Sso, request: &Parts) -> Result<Response, Status> {
    let damaged = || Status::invalid_argument("this link is damaged; copy all of it");
    let Query(query) = Query::<StartQuery>::try_from_uri(&request.uri).map_err(|_| damaged())?;
    let challenge = query.cli.as_deref().map(Digest::parse).transpose().map_err(|_| damaged())?;

    let random = UserToken::generate().secret;
    let challenge = challenge.map(String::from).unwrap_or_default();
    let next = hex::encode(own_page(&query.next));
    let pending = format!("{}.{challenge}.{next}", random.expose());

    let provider = sso::discover(&stored.settings, None).await?;
    let url = provider.login_url(LoginSecret(&pending), &stored.settings.scopes);
    let mut response = redirect(&url)?;
    response.headers_mut().append(SET_COOKIE, pending_cookie(&pending, PENDING_SECONDS)?);
    Ok(response)
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct CallbackQuery {
    state: String,
    code: String,
    error: String,
    error_description: String,
}

/// Verifies the provider's answer, and gives a session to the browser or a code for the token to the CLI's user.
async fn finish(
    ctx: &ServerContext,
    stored: &Sso,
    client_secret: Option<String>,
    request: &Parts,
) -> Result<Response, Status> {
    let query = Query::<CallbackQuery>::try_from_uri(&request.uri);
    let query = query.map(|query| query.0).unwrap_or_default();
    let pending = cookie_value(&request.headers, PENDING_COOKIE);
    let pending = pending.filter(|it| LoginSecret(it).state() == query.state).ok_or_else(|| {
        Status::permission_denied(
            "this login was not started in this browser, or is finished, too old or replaced by a newer one; log \
             in again",
        )
    })?;
    if query.code.is_empty() {
        let reason = format!("{} {}", query.error, query.error_description);
        return Err(Status::permission_denied(format!(
            "the identity provider refused the login: {}",
            shorten(reason.trim(), PROVIDER_TEXT_CHARS_MAX)
        )));
    }

    let provider = sso::discover(&stored.settings, client_secret).await?;
    let wanted =
        WantedClaims { groups: &stored.settings.groups_claim, email: !stored.emails.is_empty() };
    let identity = provider.identify(LoginSecret(pending), &query.code, wanted).await;
    let identity = identity.map_err(|error| match error {
        OidcError::Provider(message) => Status::failed_precondition(message),
        OidcError::Rejected(message) => Status::permission_denied(message),
    })?;
    // The audit log merges the refusals of one address, which a whole office may share.
    let token = record_login(ctx, stored, &identity).await.inspect_err(|status| {
        tracing::warn!(reason = status.message(), "refused a login by single sign-on");
    })?;
    let bearer = format!("Bearer {}", token.expose());
    let principal = authenticate_header(&ctx.replicated.local_view().state, &bearer)?;

    let mut parts = pending.split('.').skip(1);
    let (challenge, next) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let mut response = if let Ok(challenge) = Digest::parse(challenge) {
        let code = ctx.login_codes.create_for_cli(token, challenge, Instant::now());
        code_page(&principal.name, &code)
    } else {
        let next = hex::decode(next).ok().and_then(|next| String::from_utf8(next).ok());
        let mut response = redirect(&format!("/{}", own_page(&next.unwrap_or_default())))?;
        let cookie = open_session(&ctx.replicated, token, stored.settings.login_ttl).await?;
        response.headers_mut().append(SET_COOKIE, cookie);
        response
    };
    response.headers_mut().append(SET_COOKIE, pending_cookie("", 0)?);
    // The audit log reads the user from here.
    response.extensions_mut().insert(principal);
    Ok(response)
}

/// Sets the user's roles, and returns a new token if the user has any.
async fn record_login(
    ctx: &ServerContext,
    stored: &Sso,
    identity: &Identity,
) -> Result<UserToken, Status> {
    let (token, settings) = (UserToken::generate(), &stored.settings);
    let mapped_groups = identity.groups.iter().filter(|group| stored.groups.contains_key(*group));
    let email = identity.verified_email.as_deref().map(sso::fold_case);
    let hosted_domain = identity.hosted_domain.as_deref().map(sso::fold_case);
    let login = RecordSsoLogin {
        issuer: settings.issuer.clone(),
        subject: identity.subject.clone(),
        preferred_name: shorten(&identity.name, PROVIDER_TEXT_CHARS_MAX),
        groups: mapped_groups.cloned().collect(),
        email: email.filter(|email| stored.emails.contains_key(email)),
        hosted_domain: hosted_domain.filter(|domain| stored.hosted_domains.contains_key(domain)),
        token_id: token.id.as_str().to_owned(),
        token_hash: token.hash(),
    };
    // Unknown groups must not end the user's other logins, as no groups would.
    if identity.has_group_overage && login.email.is_none() {
        let condition = match identity.verified_email {
            Some(_) => "",
            None => ", for which the ID token needs the optional claims `email` and `xms_edov`",
        };
        return Err(Status::failed_precondition(format!(
            "the identity provider left out the groups of {:?}, who is in too many (Entra ID's group overage, \
             above 200 groups); ask an admin to make it send only the groups assigned to the application, or \
             to map your address with `runyard sso map --email`{condition}",
            login.preferred_name
        )));
    }
    propose_idempotent(&ctx.replicated, None, Command::RecordSsoLogin(Box::new(login))).await?;

    let view = ctx.replicated.local_view();
    if view.state.tokens.contains_key(token.id.as_str()) {
        return Ok(token);
    }
    Err(Status::permission_denied(match view.state.sso_user(&settings.issuer, &identity.subject) {
        Some(user) if user.disabled => format!("user {} is disabled; ask an admin", user.name),
        _ => no_role_message(stored, identity),
    }))
}

/// Says why each kind of mapping gives the user no role.
fn no_role_message(stored: &Sso, identity: &Identity) -> String {
    let short = |text: &str| shorten(text, PROVIDER_TEXT_CHARS_MAX);
    let claim = &stored.settings.groups_claim;
    let mut causes = vec![if identity.groups.is_empty() {
        format!("the identity provider sent no group in the claim `{claim}`")
    } else {
        let groups = format!("{:?}", Vec::from_iter(&identity.groups));
        format!("none of the groups {} is mapped", short(&groups))
    }];

    if let Some(email) = &identity.verified_email {
        causes.push(format!("the address {:?} is not mapped", short(email)));
    } else if !stored.emails.is_empty() || claim == "email" {
        let cause =
            "the provider sent no verified address (Entra ID needs the optional claim `xms_edov`)";
        causes.push(cause.to_owned());
    }
    if let Some(domain) = &identity.hosted_domain {
        causes.push(format!("the hosted domain {:?} is not mapped", short(domain)));
    } else if !stored.hosted_domains.is_empty() {
        causes.push("the account belongs to no Google Workspace".to_owned());
    }

    format!(
        "{:?} has no role here, because {}; an admin can check the claim and scopes with `runyard sso get`, and \
         give a role with `runyard sso map`",
        short(&identity.name),
        causes.join(", and ")
    )
}

/// Returns `next` if it can follow `/` in a redirect without leading to another site or path.
fn own_page(next: &str) -> &str {
    let is_own = next.starts_with(['?', '#'])
        && next.len() <= NEXT_BYTES_MAX
        && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_own { next } else { "" }
}

fn redirect(url: &str) -> Result<Response, Status> {
    Ok((StatusCode::SEE_OTHER, [(LOCATION, header_value(url)?)]).into_response())
}

/// `SameSite=Lax` lets the browser send the cookie when the provider sends it back.
fn pending_cookie(value: &str, seconds: u32) -> Result<HeaderValue, Status> {
    header_value(&format!(
        "{PENDING_COOKIE}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Lax"
    ))
}

fn header_value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::try_from(text).map_err(|_| Status::internal("failed to build a response header"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_returns_only_to_the_web_ui() {
        assert_eq!(own_page("?project=a#/runs/b-1"), "?project=a#/runs/b-1");
        for next in ["/other.example", "\\other.example", "api/v1/me", "#a\r\nb: c"] {
            assert_eq!(own_page(next), "", "{next}");
        }
    }
}
