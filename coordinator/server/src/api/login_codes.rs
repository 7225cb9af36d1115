//! The RPC that creates a one-time login code for the web UI.

use std::time::Instant;

use runyard_proto::v1::{CreateLoginCodeRequest, CreateLoginCodeResponse};
use runyard_requests::auth::authentication;
use runyard_requests::auth::login_codes::LOGIN_CODE_TTL;
use runyard_transport::token::UserToken;
use tonic::{Request, Status};

use crate::context::ServerContext;

pub(super) fn create(
    ctx: &ServerContext,
    request: &Request<CreateLoginCodeRequest>,
) -> Result<CreateLoginCodeResponse, Status> {
    authentication::request_principal(&ctx.replicated, request)?;
    let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
    let token = header.and_then(UserToken::from_authorization);
    let token = token.ok_or_else(|| Status::unauthenticated("the request has no user token"))?;

    Ok(CreateLoginCodeResponse {
        code: ctx.login_codes.create(token, Instant::now()),
        ttl_ms: LOGIN_CODE_TTL.as_millis() as u64,
        page: ctx.identity.web_url.clone(),
    })
}
