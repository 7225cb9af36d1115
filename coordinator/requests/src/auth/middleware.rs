//! The auth middleware: the single place where every request is admitted, authorized and audited
//! before a service sees it.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::header::{AUTHORIZATION, USER_AGENT};
use axum::http::{Extensions, Response, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use runyard_support::wall_ms;
use runyard_transport::{ClientIdentity, ConnectInfo, FairPermit};
use runyard_types::ProjectName;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status};

use super::authentication::{self, Principal};
use super::authorization::{AuthzContext, AuthzScope};
use super::captured_reads::{self, ReadRequest};
use super::context::AuthContext;
use super::revocation::{self, StreamOwner};
use super::split_prefix_body::SplitPrefixBody;
use super::{audit_fields, credentials, request_peek};
use crate::audit::pending_record::{AuditOutcome, PendingAuditRecord};
use crate::rpc_policy::{
    CallerKind, ROUTES, RPCS, RequiredRole, RoleScope, RpcPolicy, find_policy,
};
use crate::{admission, http_error, old_programs};

/// The protobuf field number of the project in every request with [`RoleScope::Project`].
const PROJECT_FIELD: u32 = 1;

/// Marks the response of an HTTP route that made a gRPC request, which has its own audit record.
#[derive(Debug, Clone, Copy)]
pub struct AuditedAsRpc;

/// Marks the response to a failed login, whose reason the audit log records.
#[derive(Debug, Clone)]
pub struct FailedLogin(pub Status);

/// Wraps the gRPC services so that each request is checked against its policy, and open requests
/// end when the caller loses access.
pub fn guard_services(ctx: &AuthContext, services: Router) -> Router {
    // Peer RPCs are served on a separate port. Route them here only so that the middleware can
    // reject them with an explanation.
    let peer_rpcs = RPCS.iter().filter(|policy| policy.callers == CallerKind::Peers);
    let services = peer_rpcs.fold(services, |services, policy| {
        services.route(policy.path, any(async || StatusCode::NOT_FOUND))
    });
    // Wrap the context in one `Arc`, so that each request increments one reference count instead of
    // one per field.
    services.layer(from_fn_with_state(Arc::new(ctx.clone()), guard_rpc))
}

/// Wraps an HTTP route so that each request is checked against its policy.
pub fn guard_route(ctx: &AuthContext, path: &'static str, handler: MethodRouter) -> MethodRouter {
    handler.layer(from_fn_with_state((ctx.clone(), path), guard_http_request))
}

async fn guard_rpc(
    State(ctx): State<Arc<AuthContext>>,
    mut request: Request,
    next: Next,
) -> Response<Body> {
    let Some(policy) = find_policy(RPCS, request.uri().path()) else {
        // The client may be newer than this coordinator.
        return Status::unimplemented("this coordinator does not implement this RPC").into_http();
    };

    let started_at = Instant::now();
    let record_latency =
        |code| ctx.latency.record_request(policy.name(), code, started_at.elapsed());
    let admission_permit = match apply_admission_control(&ctx, policy, request.extensions()) {
        Ok(admission_permit) => admission_permit,
        Err(status) => {
            record_latency(status.code());
            return status.into_http();
        }
    };

    let mut audit_record = PendingAuditRecord::for_request(policy, &request, &ctx.audit);
    request.extensions_mut().insert(audit_record.details.clone());
    let caller = match policy.callers {
        CallerKind::Users(required) => {
            authorize_rpc_user(&ctx, policy, required, &mut request, &mut audit_record)
                .await
                .map(Some)
        }
        CallerKind::UsersAndAgents(required) if !is_agent(request.extensions()) => {
            authorize_rpc_user(&ctx, policy, required, &mut request, &mut audit_record)
                .await
                .map(Some)
        }
        // If the certificate is invalid from the start, the service rejects the request or allows a
        // renewal.
        CallerKind::Agents | CallerKind::UsersAndAgents(_) => {
            Ok(StreamOwner::for_agent_connection(request.extensions())
                .filter(|caller| caller.check_access(&ctx.replicated, wall_ms()).is_ok()))
        }
        CallerKind::JoiningHosts | CallerKind::Autoscalers | CallerKind::Everybody => Ok(None),
        CallerKind::Peers => Err(Status::permission_denied(
            "this RPC is only available to the cluster's coordinators, on the peer port",
        )),
    };

    if policy.callers == CallerKind::Agents {
        // Keeps tonic from reserving twice a message's size for the life of an agent's stream.
        request = request.map(|body| Body::new(SplitPrefixBody::new(body)));
    }
    let processing_permit = match (&admission_permit, &caller) {
        (Some(_), Ok(_)) => read_body_and_acquire_permit(&ctx, &mut request).await.map(Some),
        _ => Ok(None),
    };
    // The processing permit is held until the response starts.
    let response = match caller.and_then(|caller| Ok((caller, processing_permit?))) {
        Ok((Some(caller), _processing_permit)) => {
            revocation::run_until_revoked(&ctx.replicated, caller, next.run(request)).await
        }
        Ok((None, _processing_permit)) => next.run(request).await,
        Err(status) => status.into_http(),
    };

    let status = Status::from_header_map(response.headers());
    record_latency(status.map_or(Code::Ok, |status| status.code()));
    audit_record.finish(&ctx.audit, &AuditOutcome::for_grpc_response(response.headers()));
    response
}

async fn guard_http_request(
    State((ctx, path)): State<(AuthContext, &'static str)>,
    mut request: Request,
    next: Next,
) -> Response<Body> {
    let Some(policy) = find_policy(ROUTES, path) else {
        return http_error::status_response(Status::permission_denied(
            "access to this path is not allowed",
        ));
    };
    let _admission_permit = match apply_admission_control(&ctx, policy, request.extensions()) {
        Ok(admission_permit) => admission_permit,
        Err(status) => return http_error::status_response(status),
    };

    let mut audit_record = PendingAuditRecord::for_request(policy, &request, &ctx.audit);
    if let Some((prefix, _)) = path.split_once('{') {
        // Record the path parameter: the run or the log that was requested.
        audit_record.subject =
            request.uri().path().strip_prefix(prefix).unwrap_or_default().to_owned();
    }

    let authz = match policy.callers {
        CallerKind::Everybody => Ok(None),
        CallerKind::Users(required) => {
            authorize_http_user(&ctx, required, &request, &mut audit_record).map(Some)
        }
        _ => Err(Status::permission_denied("this path is not served here")),
    };
    let authz = match authz {
        Ok(authz) => authz,
        Err(status) => {
            // Do not audit requests without credentials. The web UI sends them before login
            // and after its cookie expires.
            if credentials::credentials(request.headers()).is_ok() {
                audit_record.finish(&ctx.audit, &AuditOutcome::for_status(&status));
            }
            return http_error::status_response(status);
        }
    };

    let read =
        if path.contains('{') { ReadRequest::Named } else { ReadRequest::Http(request.uri()) };
    captured_reads::audit(&ctx, policy, read, &mut audit_record);

    // Streaming handlers use this to recheck access.
    if let Some(authz) = authz {
        request.extensions_mut().insert(authz);
    }
    let response = next.run(request).await;
    if response.extensions().get::<AuditedAsRpc>().is_some() {
        return response;
    }

    // A handler that logs a user in names the user in an extension.
    if let Some(principal) = response.extensions().get::<Principal>().cloned() {
        audit_record.user = principal.name;
        audit_record.token_id = principal.token_id;
    }
    let outcome = match response.extensions().get::<FailedLogin>() {
        Some(FailedLogin(status)) => AuditOutcome::for_status(status),
        None => AuditOutcome::for_http_status(response.status()),
    };
    audit_record.finish(&ctx.audit, &outcome);
    response
}

fn is_agent(extensions: &Extensions) -> bool {
    let info = extensions.get::<ConnectInfo>();
    matches!(info.map(|info| &info.identity), Some(ClientIdentity::Agent { .. }))
}

/// Applies admission control to requests from users and joining hosts. Agents are exempt, and so
/// are public routes, which are cheap.
fn apply_admission_control(
    ctx: &AuthContext,
    policy: &RpcPolicy,
    extensions: &Extensions,
) -> Result<Option<FairPermit>, Status> {
    let is_limited = match policy.callers {
        CallerKind::Users(_) | CallerKind::JoiningHosts | CallerKind::Autoscalers => true,
        CallerKind::UsersAndAgents(_) => !is_agent(extensions),
        // An RPC's message can be large and arrive slowly.
        CallerKind::Everybody => policy.path.starts_with("/runyard."),
        CallerKind::Agents | CallerKind::Peers => false,
    };

    if !is_limited {
        return Ok(None);
    }
    // Only tests send requests without a peer address.
    let Some(ip) = admission::client_ip(extensions) else { return Ok(None) };

    if !policy.is_exempt_from_memory_limit {
        ctx.admission.check_memory()?;
    }
    if policy.is_long_running { Ok(None) } else { ctx.admission.admit(ip).map(Some) }
}

/// Reads the whole request body, then acquires a processing permit. In the other order, a client
/// that never finishes its request would block others.
async fn read_body_and_acquire_permit(
    ctx: &AuthContext,
    request: &mut Request,
) -> Result<OwnedSemaphorePermit, Status> {
    let body = std::mem::take(request.body_mut());
    *request.body_mut() = request_peek::buffer_body(body).await?;
    ctx.admission.acquire_processing_permit().await
}

/// Authenticates and authorizes a user's gRPC request, peeking at its first message to find the
/// required role and project.
async fn authorize_rpc_user(
    ctx: &AuthContext,
    policy: &RpcPolicy,
    mut required: RequiredRole,
    request: &mut Request,
    audit_record: &mut PendingAuditRecord,
) -> Result<StreamOwner, Status> {
    if let Some(user_agent) = request.headers().get(USER_AGENT) {
        old_programs::check_cli(user_agent.as_bytes())?;
    }

    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let header = header.ok_or_else(authentication::missing_token_error)?;
    // Authenticate before reading any of the body.
    let principal =
        authentication::authenticate_with_rate_limit(ctx, request.extensions(), header)?;
    audit_record.user.clone_from(&principal.name);
    if !policy.allows_browser {
        principal.require_own_token()?;
    }

    let mut scope = AuthzScope::AnyProject;
    let mut message = Bytes::new();
    // Protobuf field numbers start at 1, so 0 means none.
    let has_audit_subject = policy.subject_field > 0;
    if policy.conditional_role.is_some()
        || has_audit_subject
        || !policy.audit_fields.is_empty()
        || matches!(required.scope, RoleScope::Project | RoleScope::ProjectOrAll(_))
    {
        let body = std::mem::take(request.body_mut());
        (message, *request.body_mut()) = request_peek::peek_first_message(body).await?;

        if has_audit_subject {
            audit_record.subject =
                request_peek::string_field(&message, policy.subject_field)?.to_owned();
        }
        audit_record.request_fields = audit_fields::format_fields(&message, policy.audit_fields)?;

        if let Some(conditional) = policy.conditional_role
            && request_peek::is_set(&message, conditional.field)?
        {
            required = conditional.required;
        }
        scope = match required.scope {
            RoleScope::Project => {
                let project = request_peek::string_field(&message, PROJECT_FIELD)?;
                AuthzScope::Project(parse_project(project)?)
            }
            RoleScope::ProjectOrAll(field) => match request_peek::string_field(&message, field)? {
                "" => AuthzScope::AllProjects,
                text => AuthzScope::Project(parse_project(text)?),
            },
            RoleScope::AllProjects | RoleScope::AnyProject => scope,
        };
    }
    if required.scope == RoleScope::AllProjects {
        scope = AuthzScope::AllProjects;
    }

    let authz = authorize(ctx, &principal, required, scope, audit_record)?;
    captured_reads::audit(ctx, policy, ReadRequest::Rpc(&message), audit_record);
    Ok(StreamOwner::User(authz))
}

/// Authenticates and authorizes a user's HTTP request.
fn authorize_http_user(
    ctx: &AuthContext,
    required: RequiredRole,
    request: &Request,
    audit_record: &mut PendingAuditRecord,
) -> Result<AuthzContext, Status> {
    let header = credentials::credentials(request.headers())?;
    let principal =
        authentication::authenticate_with_rate_limit(ctx, request.extensions(), &header)?;
    audit_record.user.clone_from(&principal.name);

    // Log out could not end a cookie that holds the token itself.
    if principal.session.is_none()
        && !request.headers().contains_key(AUTHORIZATION)
        && ctx.replicated.local_view().state.version_has_browser_sessions()
    {
        return Err(Status::unauthenticated("the cookie is not a session; log in again"));
    }

    let scope = match required.scope {
        RoleScope::Project | RoleScope::ProjectOrAll(_) => {
            AuthzScope::Project(parse_project(&project_parameter(request.uri())?)?)
        }
        RoleScope::AllProjects => AuthzScope::AllProjects,
        RoleScope::AnyProject => AuthzScope::AnyProject,
    };
    authorize(ctx, &principal, required, scope, audit_record)
}

/// Checks that `principal` has the required role in `scope`, and fills in the audit record.
fn authorize(
    ctx: &AuthContext,
    principal: &Principal,
    required: RequiredRole,
    scope: AuthzScope,
    audit_record: &mut PendingAuditRecord,
) -> Result<AuthzContext, Status> {
    if let AuthzScope::Project(project) = &scope {
        audit_record.project = project.to_string();
    }
    audit_record.token_id.clone_from(&principal.token_id);

    let authz = AuthzContext::new(principal, required.role, scope);
    authz.authorize(&ctx.replicated.local_view().state)?;
    audit_record.is_authorized = true;
    Ok(authz)
}

/// Returns the `project` query parameter of `uri`.
fn project_parameter(uri: &Uri) -> Result<String, Status> {
    #[derive(Deserialize)]
    struct ProjectParam {
        #[serde(default)]
        project: String,
    }
    let query = Query::<ProjectParam>::try_from_uri(uri);
    query.map(|query| query.0.project).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Parses a project name. An empty name means `default`, as it does in the services.
fn parse_project(text: &str) -> Result<ProjectName, Status> {
    match text {
        "" => Ok(ProjectName::default_project()),
        text => ProjectName::new(text).map_err(|error| Status::invalid_argument(error.to_string())),
    }
}
