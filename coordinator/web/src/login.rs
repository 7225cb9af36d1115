//! HTTP authentication: a bearer token in a header, or the same token in an `HttpOnly` cookie.
//!
//! The cookie is the token itself, so every coordinator accepts it, sessions survive restarts, and
//! revoking the token ends the session. The server stores no session data.

use std::time::Instant;

use axum::Json;
use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use runyard_requests::admission;
use runyard_requests::auth::authentication;
use runyard_requests::auth::credentials::{COOKIE_NAME, credentials};
use runyard_requests::http_error::{API_VERSION, ApiError};
use serde::Deserialize;
use serde_json::json;
use tonic::{Request, Status};

use crate::context::WebContext;

/// Lifetime of the cookie.
const COOKIE_SECONDS: u32 = 12 * 3_600;

/// The body of a login request, which has one of the two fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoginForm {
    token: Option<String>,
    /// The code of a one-time link.
    code: Option<String>,
}

/// Builds a gRPC request that carries the HTTP caller's credentials.
pub(crate) fn authenticated_request<T>(
    headers: &HeaderMap,
    message: T,
) -> Result<Request<T>, Status> {
    let value = credentials(headers)?;
    let mut request = Request::new(message);
    let value = value
        .parse()
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    request.metadata_mut().insert("authorization", value);
    Ok(request)
}

/// Validates a token, or the token behind a one-time code, and sets it as the session cookie.
pub(crate) async fn login(
    State(ctx): State<WebContext>,
    extensions: Extensions,
    Json(login): Json<LoginForm>,
) -> Result<Response, ApiError> {
    let token = match (login.token, login.code) {
        (Some(token), None) => token,
        (None, Some(code)) => redeem(&ctx, &extensions, &code)?,
        _ => return Err(Status::invalid_argument("send either `token` or `code`").into()),
    };

    let token = token.trim();
    let user = authentication::authenticate_with_rate_limit(
        &ctx.auth,
        &extensions,
        &format!("Bearer {token}"),
    )?;
    let body = Json(json!({ "api_version": API_VERSION, "principal": user.name }));
    Ok(([(SET_COOKIE, session_cookie(token, COOKIE_SECONDS)?)], body).into_response())
}

/// Returns the token behind a one-time code. Invalid codes are rate-limited like invalid tokens.
fn redeem(ctx: &WebContext, extensions: &Extensions, code: &str) -> Result<String, Status> {
    let address = admission::client_ip(extensions);
    let no_token_id = "";
    ctx.auth.auth_failures.check_not_blocked(address, no_token_id)?;
    let token = ctx.login_codes.redeem(code, Instant::now()).ok_or_else(|| {
        ctx.auth.auth_failures.record_failure(address, no_token_id);
        Status::unauthenticated(
            "this login link has expired or was already used; get a new one with `runyard open`",
        )
    })?;
    Ok(token.expose())
}

/// Clears the session cookie. The token itself stays valid.
pub(crate) async fn logout() -> Result<Response, ApiError> {
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, session_cookie("", 0)?)]).into_response())
}

/// Returns the `Set-Cookie` value that logs a browser in with `token`.
pub fn session_cookie(token: &str, seconds: u32) -> Result<HeaderValue, Status> {
    let text = format!(
        "{COOKIE_NAME}={token}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict"
    );
    let mut value = HeaderValue::try_from(text)
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    value.set_sensitive(true);
    Ok(value)
}
