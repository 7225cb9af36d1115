//! Identifies the user behind a request by its bearer token.

use runyard_replication::ReplicatedState;
use runyard_state::State;
use runyard_state::entity::{Grants, Token, TokenKind};
use runyard_transport::RequestKey;
use runyard_transport::token::{TokenPurpose, UserToken, verify};
use runyard_types::{Digest, NodeName};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use super::authorization;
use super::context::AuthContext;
use crate::admission::client_ip;
use crate::audit::pending_record::AuditDetails;

/// The authenticated user behind a request.
#[derive(Debug, Clone)]
pub struct Principal {
    pub name: String,
    /// The token's ID.
    pub token_id: String,
    /// The hash of the browser session that was presented instead of the token's own secret.
    pub session: Option<Digest>,
    /// The token's permissions.
    pub grants: Grants,
    /// Lets the handler add details to the audit record.
    pub audit_details: AuditDetails,
    /// The request's idempotency key, if any.
    pub idempotency_key: Option<RequestKey>,
}

impl Principal {
    /// Refuses a browser session, which must not obtain anything that outlasts it.
    pub fn require_own_token(&self) -> Result<(), Status> {
        if self.session.is_some() {
            return Err(Status::unauthenticated(
                "a browser's session works only in the web UI; use a token",
            ));
        }
        Ok(())
    }
}

/// Returns the current permissions of the token with ID `token`. Used by streaming responses,
/// during which permissions may change.
pub fn current_token_grants(state: &State, token: &str) -> Grants {
    state.tokens.get(token).map(|token| state.grants_of(token)).unwrap_or_default()
}

/// Returns the user behind a request. The auth middleware has already authorized it.
pub fn request_principal<T>(
    replicated: &ReplicatedState,
    request: &Request<T>,
) -> Result<Principal, Status> {
    let audit_details = request.extensions().get::<AuditDetails>().cloned().unwrap_or_default();
    let principal = authenticate_metadata(&replicated.local_view().state, request.metadata())?;
    let key = RequestKey::from_metadata(request.metadata(), &principal.token_id)?;
    Ok(Principal { audit_details, idempotency_key: key, ..principal })
}

/// Authenticates the bearer token in `metadata`.
pub(crate) fn authenticate_metadata(
    state: &State,
    metadata: &MetadataMap,
) -> Result<Principal, Status> {
    let header = metadata.get("authorization").and_then(|header| header.to_str().ok());
    authenticate_header(state, header.ok_or_else(missing_token_error)?)
}

/// Authenticates an `Authorization` header value for the middleware. Invalid tokens are
/// rate-limited per address.
pub fn authenticate_with_rate_limit(
    ctx: &AuthContext,
    extensions: &Extensions,
    header: &str,
) -> Result<Principal, Status> {
    rate_limited(ctx, extensions, header, authenticate_header)
}

/// Like [`authenticate_with_rate_limit`], but also accepts a token that is only for the MLflow API.
pub fn authenticate_for_mlflow(
    ctx: &AuthContext,
    extensions: &Extensions,
    header: &str,
) -> Result<Principal, Status> {
    let principal = rate_limited(ctx, extensions, header, authenticate_any_token);
    principal.and_then(|it| it.require_own_token().map(|()| it)).map_err(|status| {
        if status.code() != Code::Unauthenticated {
            return status;
        }
        Status::unauthenticated(format!(
            "{}; `runyard token mlflow` prints a new MLFLOW_TRACKING_TOKEN",
            status.message()
        ))
    })
}

fn rate_limited(
    ctx: &AuthContext,
    extensions: &Extensions,
    header: &str,
    authenticate: fn(&State, &str) -> Result<Principal, Status>,
) -> Result<Principal, Status> {
    let ip = client_ip(extensions);
    let token = UserToken::from_authorization(header);
    let id = token.as_ref().map_or("", |token| token.id.as_str());
    ctx.auth_failures.check_not_blocked(ip, id)?;

    let state = &ctx.replicated.local_view().state;
    let result = authenticate(state, header);
    match &result {
        Ok(_) => ctx.auth_failures.record_success(ip, id),
        // An expired or revoked token with the right secret is not a guess; its owner has just not
        // noticed yet.
        Err(_) if token.as_ref().is_some_and(|token| verify_token(state, token).is_some()) => {}
        Err(_) => ctx.auth_failures.record_failure(ip, id),
    }
    result
}

pub(super) fn missing_token_error() -> Status {
    Status::unauthenticated("no token was sent; run `runyard login`, or set RUNYARD_TOKEN")
}

/// Authenticates the token in an `Authorization` header value.
pub fn authenticate_header(state: &State, header: &str) -> Result<Principal, Status> {
    let principal = authenticate_any_token(state, header)?;
    if state.tokens.get(&principal.token_id).is_some_and(|token| token.is_mlflow_only()) {
        return Err(Status::unauthenticated(
            "this token works only as MLFLOW_TRACKING_TOKEN; for anything else, run `runyard login`",
        ));
    }
    Ok(principal)
}

fn authenticate_any_token(state: &State, header: &str) -> Result<Principal, Status> {
    // Use one message for every failure, so as not to reveal whether a token exists.
    let invalid_token = || {
        Status::unauthenticated(format!(
            "the token is unknown, expired or revoked, or its user is disabled; {}",
            authorization::renewal_hint(state)
        ))
    };

    let token = UserToken::from_authorization(header).ok_or_else(invalid_token)?;
    let (stored_token, session) = verify_token(state, &token)
        .filter(|(stored, session)| authorization::is_token_valid(state, stored, *session))
        .ok_or_else(invalid_token)?;
    Ok(Principal {
        name: stored_token.name.clone(),
        token_id: stored_token.id.clone(),
        session,
        grants: state.grants_of(stored_token),
        audit_details: AuditDetails::default(),
        idempotency_key: None,
    })
}

/// Returns the stored user token with this ID and secret, even if it has expired or been revoked.
/// If the secret is that of a browser session, also returns the session's hash.
fn verify_token<'a>(state: &'a State, token: &UserToken) -> Option<(&'a Token, Option<Digest>)> {
    let stored = state.tokens.get(token.id.as_str()).filter(|it| it.kind == TokenKind::User)?;
    let has_secret = |hash: &Digest| verify(TokenPurpose::User, &token.id, &token.secret, hash);
    let session = stored.sessions.iter().map(|session| session.hash).find(has_secret);
    (session.is_some() || has_secret(&stored.hash)).then_some((stored, session))
}

/// Returns the error for an agent whose certificate expired while its connection was open.
pub fn certificate_expired_error(node: &NodeName) -> Status {
    Status::unauthenticated(format!(
        "the certificate of node {node} has expired, or is not yet valid by this coordinator's clock; it \
         can only be used for renewal"
    ))
}
