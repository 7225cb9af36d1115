//! Identifies the user behind a request by its bearer token.

use runyard_replication::ReplicatedState;
use runyard_state::State;
use runyard_state::entity::{Grants, Token, TokenKind};
use runyard_transport::RequestKey;
use runyard_transport::token::{TokenPurpose, UserToken, verify};
use runyard_types::NodeName;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use super::authorization;
use super::context::AuthContext;
use crate::admission::address;
use crate::audit::pending_record::AuditDetails;

/// The caller of a user's service.
#[derive(Debug, Clone)]
pub(crate) struct Principal {
    pub(crate) name: String,
    /// The id of the token.
    pub(crate) token: String,
    /// What the token opens.
    pub(crate) grants: Grants,
    /// Where a service tells the audit what only it knows.
    pub(crate) told: AuditDetails,
    /// That of the call, if it has one.
    pub(crate) key: Option<RequestKey>,
}

/// What a token opens at this moment, by its id: for answers that go on while that may change.
pub(crate) fn grants_now(state: &State, token: &str) -> Grants {
    state.tokens.get(token).map(|token| state.grants_of(token)).unwrap_or_default()
}

/// The user behind a call. Whether the call is for it was judged at the door.
pub(crate) fn user<T>(
    replicated: &ReplicatedState,
    request: &Request<T>,
) -> Result<Principal, Status> {
    let told = request.extensions().get::<AuditDetails>().cloned().unwrap_or_default();
    let principal = user_of(&replicated.local_view().state, request.metadata())?;
    let key = RequestKey::of(request.metadata(), &principal.token)?;
    Ok(Principal { told, key, ..principal })
}

/// The user whose token the metadata carries.
pub(crate) fn user_of(state: &State, metadata: &MetadataMap) -> Result<Principal, Status> {
    let value = metadata.get("authorization").and_then(|value| value.to_str().ok());
    user_by_header(state, value.ok_or_else(no_token)?)
}

/// The user whose token a caller at the door shows. Wrong ones are counted by address.
pub(crate) fn admit(
    ctx: &AuthContext,
    extensions: &Extensions,
    value: &str,
) -> Result<Principal, Status> {
    let from = address(extensions);
    let token = UserToken::from_authorization(value);
    let id = token.as_ref().map_or("", |token| token.id.as_str());
    ctx.auth_failures.check(from, id)?;
    let state = &ctx.replicated.local_view().state;
    let found = user_by_header(state, value);
    match &found {
        Ok(_) => ctx.auth_failures.record_success(from, id),
        // One that is over was right: its owner has yet to notice.
        Err(_) if token.as_ref().is_some_and(|token| verify_token(state, token).is_some()) => {}
        Err(_) => ctx.auth_failures.record_failure(from, id),
    }
    found
}

pub(super) fn no_token() -> Status {
    Status::unauthenticated("no token was sent; run `runyard login`, or set RUNYARD_TOKEN")
}

/// The user whose token an `Authorization` header carries.
pub(crate) fn user_by_header(state: &State, value: &str) -> Result<Principal, Status> {
    // One text for all: whether a token exists is nobody's business.
    let refused = || {
        Status::unauthenticated(
            "the token is unknown, expired or revoked, or its user is disabled; get a new one from an admin",
        )
    };
    let token = UserToken::from_authorization(value).ok_or_else(refused)?;
    let known = verify_token(state, &token).filter(|known| authorization::is_good(state, known));
    let known = known.ok_or_else(refused)?;
    Ok(Principal {
        name: known.name.clone(),
        token: known.id.clone(),
        grants: state.grants_of(known),
        told: AuditDetails::default(),
        key: None,
    })
}

/// The user's token that has this id and secret, be it good or over.
fn verify_token<'a>(state: &'a State, token: &UserToken) -> Option<&'a Token> {
    let known = state.tokens.get(token.id.as_str())?;
    let is_right = verify(TokenPurpose::User, &token.id, &token.secret, &known.hash);
    (known.kind == TokenKind::User && is_right).then_some(known)
}

/// What an agent is told whose connection has outlived its certificate.
pub(crate) fn certificate_over(node: &NodeName) -> Status {
    Status::unauthenticated(format!(
        "the certificate of node {node} is over, or not good yet by this coordinator's clock; it can only be renewed with it"
    ))
}
