//! HTTP authentication: a bearer token in a header, or a browser's session in an `HttpOnly` cookie.
//!
//! A session is its token's ID with a secret of its own. The token's record in the replicated state
//! holds its hash, so it survives a change of leader, has the token's rights, and ends with the token.

use std::time::Instant;

use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use runyard_replication::ReplicatedState;
use runyard_requests::admission;
use runyard_requests::auth::authentication;
use runyard_requests::auth::credentials::{COOKIE_NAME, credentials};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::http_error::{API_VERSION, ApiError};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::{Command, EndBrowserSession, OpenBrowserSession};
use runyard_transport::token::UserToken;
use runyard_types::DurationMs;
use serde::Deserialize;
use serde_json::json;
use tonic::{Request, Status};

use crate::context::WebContext;

/// Lifetime of a session that begins with a token or a one-time link.
const SESSION_TTL: DurationMs = DurationMs(12 * 3_600_000);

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

/// Validates a token, or the token behind a one-time code, and opens a session with it.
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

    let bearer = format!("Bearer {}", token.trim());
    let user = authentication::authenticate_with_rate_limit(&ctx.auth, &extensions, &bearer)?;
    user.require_own_token()?;
    let token = token.parse().map_err(|_| Status::unauthenticated("the token is malformed"))?;
    let cookie = open_session(&ctx.replicated, token, SESSION_TTL).await?;

    let body = Json(json!({ "api_version": API_VERSION, "principal": user.name }));
    // The audit log reads the user from the extension.
    Ok(([(SET_COOKIE, cookie)], Extension(user), body).into_response())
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

/// Opens a session with `token`, which the caller has verified, and returns its `Set-Cookie` value.
pub async fn open_session(
    replicated: &ReplicatedState,
    token: UserToken,
    ttl: DurationMs,
) -> Result<HeaderValue, Status> {
    // Until `cluster finalize`, the next leader may be a coordinator that accepts only the token.
    if !replicated.local_view().state.version_has_browser_sessions() {
        return session_cookie(&token.expose(), ttl.0 / 1_000);
    }

    let session = UserToken { id: token.id, secret: UserToken::generate().secret };
    let open = OpenBrowserSession { token_id: session.id.to_string(), hash: session.hash(), ttl };
    propose_idempotent(replicated, None, Command::OpenBrowserSession(open)).await?;
    session_cookie(&session.expose(), ttl.0 / 1_000)
}

/// Ends the browser's session and clears its cookie. The token stays valid.
pub(crate) async fn logout(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let session = credentials(&headers).ok().and_then(|it| UserToken::from_authorization(&it));
    if let Some(session) = session {
        let end = EndBrowserSession { token_id: session.id.to_string(), hash: session.hash() };
        let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        // Anyone can call this route, so only a session that exists causes a write.
        let token = view.state.tokens.get(&end.token_id);
        if token.is_some_and(|token| token.sessions.iter().any(|it| it.hash == end.hash)) {
            propose_idempotent(&ctx.replicated, None, Command::EndBrowserSession(end)).await?;
        }
    }
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, session_cookie("", 0)?)]).into_response())
}

fn session_cookie(token: &str, seconds: u64) -> Result<HeaderValue, Status> {
    let text = format!(
        "{COOKIE_NAME}={token}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict"
    );
    let mut value = HeaderValue::try_from(text)
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    value.set_sensitive(true);
    Ok(value)
}
