//! HTTP authentication: a bearer token in a header, or the same token in an `HttpOnly` cookie.
//!
//! The cookie is the token itself, so every coordinator accepts it, sessions survive restarts, and
//! revoking the token ends the session. The server stores no session data.

use axum::Json;
use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use serde_json::json;
use tonic::{Request, Status};

use crate::auth::authentication;
use crate::auth::credentials::{COOKIE_NAME, credentials};
use crate::context::ServerContext;
use crate::http_error::{API_VERSION, ApiError};

/// Lifetime of the cookie.
const COOKIE_SECONDS: u32 = 12 * 3_600;

/// The body of a login request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LoginForm {
    token: String,
}

/// Builds a gRPC request that carries the HTTP caller's credentials.
pub(super) fn request<T>(headers: &HeaderMap, message: T) -> Result<Request<T>, Status> {
    let value = credentials(headers)?;
    let mut request = Request::new(message);
    let value = value
        .parse()
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    request.metadata_mut().insert("authorization", value);
    Ok(request)
}

/// Validates a token and sets it as the session cookie.
pub(super) async fn login(
    State(ctx): State<ServerContext>,
    extensions: Extensions,
    Json(login): Json<LoginForm>,
) -> Result<Response, ApiError> {
    let token = login.token.trim();
    let user = authentication::admit(&ctx.auth_context(), &extensions, &format!("Bearer {token}"))?;
    let body = Json(json!({ "api_version": API_VERSION, "principal": user.name }));
    Ok(([(SET_COOKIE, cookie(token, COOKIE_SECONDS)?)], body).into_response())
}

/// Clears the session cookie. The token itself stays valid.
pub(super) async fn logout() -> Result<Response, ApiError> {
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, cookie("", 0)?)]).into_response())
}

fn cookie(token: &str, seconds: u32) -> Result<HeaderValue, Status> {
    let text = format!(
        "{COOKIE_NAME}={token}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict"
    );
    let mut value = HeaderValue::try_from(text)
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    value.set_sensitive(true);
    Ok(value)
}
