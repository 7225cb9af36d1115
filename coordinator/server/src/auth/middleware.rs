//! The auth middleware: the single place where every request is admitted, authorized and audited
//! before a service sees it.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::header::{AUTHORIZATION, COOKIE, SET_COOKIE};
use axum::http::{Extensions, HeaderMap, Response, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodRouter, any};
use runyard_support::wall_ms;
use runyard_transport::{ClientIdentity, ConnectInfo, FairPermit};
use runyard_types::ProjectName;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status};

use super::authentication::{self, Principal, authenticate_header};
use super::authorization::{AuthzContext, AuthzScope};
use super::context::AuthContext;
use super::revocation::{self, StreamOwner};
use super::split_prefix_body::SplitPrefixBody;
use super::{audit_fields, credentials, request_peek};
use crate::audit::pending_record::{AuditOutcome, PendingAuditRecord};
use crate::rpc_policy::{CALLS, CallerKind, ROUTES, RequiredRole, RoleScope, RpcPolicy, find};
use crate::{admission, http_error};

/// Marks the response of an HTTP route that made a gRPC request, which has its own audit record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AuditedAsRpc;

/// Wraps the gRPC services so that each request is checked against its policy, and open requests
/// end when the caller loses access.
pub(crate) fn calls(ctx: &AuthContext, services: Router) -> Router {
    // Peer RPCs are served on a separate port. Route them here only so that the middleware can
    // reject them with an explanation.
    let peers = CALLS.iter().filter(|rule| rule.whom == CallerKind::Peers);
    let services = peers.fold(services, |services, rule| {
        services.route(rule.call, any(async || StatusCode::NOT_FOUND))
    });
    // Wrap the context in one `Arc`, so that each request increments one reference count instead of
    // one per field.
    services.layer(from_fn_with_state(Arc::new(ctx.clone()), call))
}

/// Wraps an HTTP route so that each request is checked against its policy.
pub(crate) fn route<S: Clone + Send + Sync + 'static>(
    ctx: &AuthContext,
    path: &'static str,
    handler: MethodRouter<S>,
) -> MethodRouter<S> {
    handler.layer(from_fn_with_state((ctx.clone(), path), visit))
}

async fn call(
    State(ctx): State<Arc<AuthContext>>,
    mut request: Request,
    next: Next,
) -> Response<Body> {
    let Some(rule) = find(CALLS, request.uri().path()) else {
        // The client may be newer than this coordinator.
        return Status::unimplemented("this coordinator does not implement this RPC").into_http();
    };
    let begun = Instant::now();
    let answered = |code| ctx.counters.timings.answered(rule.name(), code, begun.elapsed());
    let here = match enter(&ctx, rule, request.extensions()) {
        Ok(here) => here,
        Err(status) => {
            answered(status.code());
            return status.into_http();
        }
    };
    let mut note = PendingAuditRecord::of(rule, &request, &ctx.audit);
    request.extensions_mut().insert(note.told.clone());
    let caller = match rule.whom {
        CallerKind::Users(need) => user(&ctx, rule, need, &mut request, &mut note).await.map(Some),
        CallerKind::UsersAndAgents(need) if !is_agent(request.extensions()) => {
            user(&ctx, rule, need, &mut request, &mut note).await.map(Some)
        }
        // If the certificate is invalid from the start, the service rejects the request or allows a
        // renewal.
        CallerKind::Agents | CallerKind::UsersAndAgents(_) => {
            Ok(StreamOwner::connection_owner(request.extensions())
                .filter(|caller| caller.check(&ctx.replicated, wall_ms()).is_ok()))
        }
        CallerKind::Newcomers | CallerKind::Everybody => Ok(None),
        CallerKind::Peers => Err(Status::permission_denied(
            "this RPC is only available to the cluster's coordinators, on the peer port",
        )),
    };
    if rule.whom == CallerKind::Agents {
        request = request.map(|body| Body::new(SplitPrefixBody::new(body)));
    }
    let turn = match (&here, &caller) {
        (Some(_), Ok(_)) => turn(&ctx, &mut request).await.map(Some),
        _ => Ok(None),
    };
    // The processing permit is held until the response starts.
    let response = match caller.and_then(|caller| Ok((caller, turn?))) {
        Ok((Some(caller), _turn)) => {
            revocation::follow(&ctx.replicated, caller, next.run(request)).await
        }
        Ok((None, _turn)) => next.run(request).await,
        Err(status) => status.into_http(),
    };
    let status = Status::from_header_map(response.headers());
    answered(status.map_or(Code::Ok, |status| status.code()));
    note.end(&ctx.audit, &AuditOutcome::for_grpc_response(response.headers()));
    response
}

async fn visit(
    State((ctx, path)): State<(AuthContext, &'static str)>,
    mut request: Request,
    next: Next,
) -> Response<Body> {
    let Some(rule) = find(ROUTES, path) else {
        return http_error::refuse(Status::permission_denied("access to this path is not allowed"));
    };
    let _here = match enter(&ctx, rule, request.extensions()) {
        Ok(here) => here,
        Err(status) => return http_error::refuse(status),
    };
    let mut note = PendingAuditRecord::of(rule, &request, &ctx.audit);
    if let Some((before, _)) = path.split_once('{') {
        // Record the path parameter: the run or the log that was requested.
        note.subject = request.uri().path().strip_prefix(before).unwrap_or_default().to_owned();
    }
    let pass = match rule.whom {
        CallerKind::Everybody => Ok(None),
        CallerKind::Users(need) => visitor(&ctx, need, &request, &mut note).map(Some),
        _ => Err(Status::permission_denied("this path is not served here")),
    };
    let pass = match pass {
        Ok(pass) => pass,
        Err(status) => {
            // Do not audit requests without credentials. The web UI sends them before login
            // and after its cookie expires.
            if credentials::credentials(request.headers()).is_ok() {
                note.end(&ctx.audit, &AuditOutcome::of(&status));
            }
            return http_error::refuse(status);
        }
    };
    // Streaming handlers use this to recheck access.
    if let Some(pass) = pass {
        request.extensions_mut().insert(pass);
    }
    let response = next.run(request).await;
    if response.extensions().get::<AuditedAsRpc>().is_some() {
        return response;
    }
    if let Some(principal) = login_cookie_user(&ctx, response.headers()) {
        (note.user, note.token) = (principal.name, principal.token);
    }
    note.end(&ctx.audit, &AuditOutcome::for_http_status(response.status()));
    response
}

/// Returns the user whose login cookie this response sets, if any.
fn login_cookie_user(ctx: &AuthContext, headers: &HeaderMap) -> Option<Principal> {
    let mut given = HeaderMap::new();
    given.insert(COOKIE, headers.get(SET_COOKIE)?.clone());
    authenticate_header(&ctx.replicated.local_view().state, &credentials::credentials(&given).ok()?)
        .ok()
}

fn is_agent(extensions: &Extensions) -> bool {
    let info = extensions.get::<ConnectInfo>();
    matches!(info.map(|info| &info.identity), Some(ClientIdentity::Agent { .. }))
}

/// Applies admission control to requests from users and joining hosts. Agents are exempt, and so
/// are public routes, which are cheap.
fn enter(
    ctx: &AuthContext,
    rule: &RpcPolicy,
    extensions: &Extensions,
) -> Result<Option<FairPermit>, Status> {
    let is_counted = match rule.whom {
        CallerKind::Users(_) | CallerKind::Newcomers => true,
        CallerKind::UsersAndAgents(_) => !is_agent(extensions),
        CallerKind::Everybody | CallerKind::Agents | CallerKind::Peers => false,
    };
    // Only tests send requests without a peer address.
    let Some(ip) = admission::address(extensions).filter(|_| is_counted) else { return Ok(None) };
    if !rule.gives_back {
        ctx.admission.check_memory()?;
    }
    match rule.is_long {
        true => Ok(None),
        false => ctx.admission.enter(ip).map(Some),
    }
}

/// Reads the whole request body, then acquires a processing permit. In the other order, a client
/// that never finishes its request would block others.
async fn turn(ctx: &AuthContext, request: &mut Request) -> Result<OwnedSemaphorePermit, Status> {
    let body = std::mem::take(request.body_mut());
    *request.body_mut() = request_peek::whole(body).await?;
    ctx.admission.turn().await
}

/// Authenticates and authorizes a user's gRPC request, peeking at its first message to find the
/// required role and project.
async fn user(
    ctx: &AuthContext,
    rule: &RpcPolicy,
    need: RequiredRole,
    request: &mut Request,
    note: &mut PendingAuditRecord,
) -> Result<StreamOwner, Status> {
    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let header = header.ok_or_else(authentication::missing_token_error)?;
    // Authenticate before reading any of the body.
    let principal = authentication::admit(ctx, request.extensions(), header)?;
    note.user.clone_from(&principal.name);
    let (mut need, mut place) = (need, AuthzScope::Somewhere);
    if rule.also.is_some()
        || rule.subject_field > 0
        || !rule.audit_fields.is_empty()
        || matches!(need.scope, RoleScope::Project | RoleScope::ProjectOrAll(_))
    {
        let body = std::mem::take(request.body_mut());
        let (message, body) = request_peek::message(body).await?;
        *request.body_mut() = body;
        if rule.subject_field > 0 {
            note.subject = request_peek::text(&message, rule.subject_field)?.to_owned();
        }
        note.asked = audit_fields::format_fields(&message, rule.audit_fields)?;
        if let Some(also) = rule.also
            && request_peek::is_set(&message, also.field)?
        {
            need = also.need;
        }
        place = match need.scope {
            RoleScope::Project => AuthzScope::Project(project(request_peek::text(&message, 1)?)?),
            RoleScope::ProjectOrAll(field) => match request_peek::text(&message, field)? {
                "" => AuthzScope::All,
                text => AuthzScope::Project(project(text)?),
            },
            RoleScope::All | RoleScope::Somewhere => place,
        };
    }
    if need.scope == RoleScope::All {
        place = AuthzScope::All;
    }
    let pass = pass(principal.token, need, place, note);
    pass.permit(&ctx.replicated.local_view().state)?;
    note.is_let_in = true;
    Ok(StreamOwner::User(pass))
}

/// Authenticates and authorizes a user's HTTP request.
fn visitor(
    ctx: &AuthContext,
    need: RequiredRole,
    request: &Request,
    note: &mut PendingAuditRecord,
) -> Result<AuthzContext, Status> {
    let header = credentials::credentials(request.headers())?;
    let principal = authentication::admit(ctx, request.extensions(), &header)?;
    note.user = principal.name;
    let place = match need.scope {
        RoleScope::Project | RoleScope::ProjectOrAll(_) => {
            AuthzScope::Project(project(&asked(request.uri())?)?)
        }
        RoleScope::All => AuthzScope::All,
        RoleScope::Somewhere => AuthzScope::Somewhere,
    };
    let pass = pass(principal.token, need, place, note);
    pass.permit(&ctx.replicated.local_view().state)?;
    note.is_let_in = true;
    Ok(pass)
}

fn pass(
    token: String,
    need: RequiredRole,
    place: AuthzScope,
    note: &mut PendingAuditRecord,
) -> AuthzContext {
    if let AuthzScope::Project(project) = &place {
        note.project = project.to_string();
    }
    note.token.clone_from(&token);
    AuthzContext { token, role: need.role, place }
}

/// Returns the `project` query parameter of `uri`.
fn asked(uri: &Uri) -> Result<String, Status> {
    #[derive(Deserialize)]
    struct ProjectParam {
        #[serde(default)]
        project: String,
    }
    let query = Query::<ProjectParam>::try_from_uri(uri);
    query.map(|query| query.0.project).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Parses a project name. An empty name means `default`, as it does in the services.
fn project(text: &str) -> Result<ProjectName, Status> {
    match text {
        "" => Ok(ProjectName::default_project()),
        text => ProjectName::new(text).map_err(|error| Status::invalid_argument(error.to_string())),
    }
}
