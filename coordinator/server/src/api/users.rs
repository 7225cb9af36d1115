//! The RPCs that manage users, their roles and their tokens.

use runyard_proto::v1::{
    CreateMlflowTokenRequest, CreateTokenRequest, CreateTokenResponse, Grant, ListProjectsResponse,
    ListTokensRequest, ListTokensResponse, ListUsersRequest, ListUsersResponse, NodeBinding,
    RemoveUserRequest, RemoveUserResponse, RevokeTokenRequest, SetUserRequest, TokenInfo, User,
};
use runyard_requests::auth::authentication::{self, Principal};
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_requests::grpc_status::{proposal_status, refusal_status};
use runyard_requests::names;
use runyard_requests::projects::readable_projects;
use runyard_requests::proposals::{propose_idempotent, with_idempotency_key};
use runyard_state::entity::{self, Grants, JoinBinding, Role, SsoAccount, Token, TokenKind};
use runyard_state::{
    BindToken, Command, CreateToken, IssueMlflowToken, IssueToken, RemoveUser, RevokeToken,
    SetUser, State,
};
use runyard_support::wall_ms;
use runyard_transport::RequestKey;
use runyard_transport::token::{JoinToken, UserToken};
use runyard_types::{DurationMs, Name, Price, ProjectName};
use tonic::{Request, Status};

use crate::context::ServerContext;

/// Removes a user.
pub(super) async fn remove_user(
    ctx: &ServerContext,
    request: Request<RemoveUserRequest>,
) -> Result<RemoveUserResponse, Status> {
    let Principal { name: principal, idempotency_key: key, .. } =
        authentication::request_principal(&ctx.replicated, &request)?;
    let command = RemoveUser { name: request.into_inner().name, principal };
    propose_idempotent(&ctx.replicated, key, Command::RemoveUser(command)).await?;
    Ok(RemoveUserResponse {})
}

/// Default lifetime of a join token, and the maximum for a coordinator's.
const JOIN_TTL_MS: u64 = 3_600_000;
/// Maximum lifetime of an agent's join token, which may wait for days in a batch queue.
pub(super) const AGENT_JOIN_TTL_MS_MAX: u64 = 30 * 24 * 3_600_000;

pub(super) fn role(text: &str) -> Result<Role, Status> {
    Role::parse(text).ok_or_else(|| {
        let role_names: Vec<_> = Role::ALL.iter().map(|role| role.as_str()).collect();
        Status::invalid_argument(format!(
            "unknown role `{text}`; expected one of {}",
            role_names.join(", ")
        ))
    })
}

/// Parses an optional project name. An empty string means no particular project.
pub(super) fn optional_project(text: &str) -> Result<Option<ProjectName>, Status> {
    if text.is_empty() { Ok(None) } else { names::parse_project(text).map(Some) }
}

fn validate_name(text: &str) -> Result<(), Status> {
    Name::new(text).map(drop).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn grant_messages(grants: &Grants) -> Vec<Grant> {
    let everywhere = grants.everywhere.map(|role| (String::new(), role));
    let per_project = grants.projects.iter().map(|(project, role)| (project.to_string(), *role));
    let roles = everywhere.into_iter().chain(per_project);
    roles.map(|(project, role)| Grant { project, role: role.as_str().to_owned() }).collect()
}

/// Converts a user to a response. If `project` is set, shows only the user's grants for it, so that
/// grants elsewhere are not revealed.
fn user_message(user: &entity::User, project: Option<&ProjectName>) -> User {
    let role_cap = None;
    let visible_grants = match project {
        None => grant_messages(&user.grants),
        Some(_) => grant_messages(&user.grants.restricted_to(role_cap, project)),
    };
    User {
        name: user.name.clone(),
        grants: visible_grants,
        disabled: user.disabled,
        created_ms: user.created_at.0,
        sso_subject: user.sso.as_ref().map(|account| account.subject.clone()).unwrap_or_default(),
        sso_login_ms: user.sso.as_ref().map_or(0, |account| account.last_login_at.0),
    }
}

pub(super) async fn list_projects(
    ctx: &ServerContext,
    grants: &Grants,
) -> Result<ListProjectsResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let names = readable_projects(&view.state, grants).keys().map(ToString::to_string).collect();
    Ok(ListProjectsResponse { names })
}

pub(super) async fn list_users(
    ctx: &ServerContext,
    request: &ListUsersRequest,
) -> Result<ListUsersResponse, Status> {
    let project = optional_project(&request.project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

    let is_in_scope =
        |user: &&entity::User| project.is_none() || user.grants.role_in(project.as_ref()).is_some();
    let to_message = |user| user_message(user, project.as_ref());
    let items = view.state.users.values().filter(is_in_scope).map(to_message).collect();
    Ok(ListUsersResponse { index: view.index, items })
}

pub(super) async fn set_user(
    ctx: &ServerContext,
    principal: Principal,
    request: SetUserRequest,
) -> Result<User, Status> {
    validate_name(&request.name)?;
    let project = optional_project(&request.project)?;
    let grant_project = project.clone();
    // An empty role leaves the user's grants as they are, and `none` removes the one for this
    // scope.
    let grant = match request.role.as_str() {
        "" => None,
        "none" => Some(runyard_state::Grant { project: grant_project, role: None }),
        text => Some(runyard_state::Grant { project: grant_project, role: Some(role(text)?) }),
    };

    let SetUserRequest { name, disabled, .. } = request;
    let command = SetUser { name: name.clone(), grant, disabled, principal: principal.token_id };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::SetUser(command))
        .await?;

    let view = ctx.replicated.local_view();
    let user = view.state.users.get(&name);
    user.map(|user| user_message(user, project.as_ref()))
        .ok_or_else(|| Status::not_found(format!("user {name} no longer exists")))
}

pub(super) async fn create_token(
    ctx: &ServerContext,
    principal: Principal,
    request: CreateTokenRequest,
) -> Result<CreateTokenResponse, Status> {
    let binding = request.binding.map(parse_binding).transpose()?.unwrap_or_default();
    if !binding.is_empty() && request.kind != "agent" {
        return Err(Status::invalid_argument("only an agent token can have node settings"));
    }

    // Derive the token from the idempotency key, so that a retry returns the same token. Otherwise
    // the first token, which the client never saw, would stay valid.
    let request_key = principal.idempotency_key.unwrap_or_else(RequestKey::generate);
    let (id, token, ttl, command) = match request.kind.as_str() {
        "user" => {
            let token = UserToken::from_request_key(&request_key);
            let id = token.id.as_str().to_owned();
            let ttl = Some(request.ttl_ms).filter(|ms| *ms > 0);
            validate_name(&request.name)?;
            let role = match request.role.as_str() {
                "" => None,
                text => Some(role(text)?),
            };

            let command = Command::IssueToken(IssueToken {
                id: id.clone(),
                user: request.name,
                hash: token.hash(),
                role,
                project: optional_project(&request.project)?,
                ttl: ttl.map(DurationMs),
                principal: principal.token_id,
            });
            (id, token.expose(), ttl, command)
        }
        kind @ ("agent" | "peer" | "pool") => {
            // Join tokens grant access to the whole cluster, so they must not be authorized through
            // a single project.
            if !request.project.is_empty() || !request.role.is_empty() {
                return Err(Status::invalid_argument(format!(
                    "{kind} join tokens cannot have a project or a role"
                )));
            }

            let token =
                JoinToken::from_request_key(&request_key, ctx.identity.authorities().current.pin());
            let id = token.id.as_str().to_owned();
            let requested_ttl = Some(request.ttl_ms).filter(|ms| *ms > 0);
            let join_ttl = |max: u64| Some(requested_ttl.unwrap_or(JOIN_TTL_MS).min(max));
            let (kind, ttl) = match kind {
                "agent" => (TokenKind::AgentJoin, join_ttl(AGENT_JOIN_TTL_MS_MAX)),
                "peer" => (TokenKind::PeerJoin, join_ttl(JOIN_TTL_MS)),
                _ => {
                    validate_name(&request.name)?;
                    (TokenKind::Pool, requested_ttl)
                }
            };
            let command = Command::CreateToken(CreateToken {
                id: id.clone(),
                kind,
                name: request.name,
                hash: token.hash(),
                ttl: ttl.map(DurationMs),
                principal: principal.name,
            });
            (id, token.expose(), ttl, command)
        }
        other => {
            return Err(Status::invalid_argument(format!(
                "unknown token kind `{other}`; expected agent, peer, pool or user"
            )));
        }
    };

    let mut commands =
        vec![with_idempotency_key(&ctx.replicated, principal.idempotency_key, command)?];
    if !binding.is_empty() {
        let bind = Command::BindToken(BindToken { id: id.clone(), binding });
        commands.push(with_idempotency_key(&ctx.replicated, None, bind)?);
    }
    for applied in ctx.replicated.propose_all(commands).await.map_err(proposal_status)? {
        applied.outcome.map_err(|refusal| refusal_status(&refusal))?;
    }

    principal.audit_details.set_text(format!("token {id}"));
    let expires_ms = ttl.map_or(0, |ttl| wall_ms().saturating_add(ttl));
    Ok(CreateTokenResponse { token, id, expires_ms })
}

pub(super) async fn create_mlflow_token(
    ctx: &ServerContext,
    principal: Principal,
    request: CreateMlflowTokenRequest,
) -> Result<CreateTokenResponse, Status> {
    if !(1_000..=SsoAccount::ROLES_TTL.0).contains(&request.ttl_ms) {
        return Err(Status::invalid_argument("`--expires` must be between 1s and 30d"));
    }

    let request_key = principal.idempotency_key.unwrap_or_else(RequestKey::generate);
    let token = UserToken::from_request_key(&request_key);
    let id = token.id.as_str().to_owned();
    let command = Command::IssueMlflowToken(IssueMlflowToken {
        id: id.clone(),
        hash: token.hash(),
        project: names::parse_project(&request.project)?,
        ttl: DurationMs(request.ttl_ms),
        principal: principal.token_id,
    });
    propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;

    principal.audit_details.set_text(format!("token {id}"));
    let view = ctx.replicated.local_view();
    let expires_ms = view.state.tokens.get(&id).and_then(|it| it.expires_at).map_or(0, |at| at.0);
    Ok(CreateTokenResponse { token: token.expose(), id, expires_ms })
}

/// Parses the settings that an agent token gives to the node that joins with it.
fn parse_binding(requested: NodeBinding) -> Result<JoinBinding, Status> {
    let NodeBinding { labels, networks, devices, taints } = requested;
    for (key, value) in &labels {
        Price::check_label(key, value)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
    }
    Ok(JoinBinding { labels, networks, devices, taints: names::parse_taints(&taints)? })
}

/// Checks that the caller is an admin of `project`, or of all projects if `None`.
fn require_admin(
    state: &State,
    principal: &Principal,
    project: Option<&ProjectName>,
) -> Result<(), Status> {
    let scope = project.cloned().map_or(AuthzScope::AllProjects, AuthzScope::Project);
    AuthzContext::new(principal, Some(Role::Admin), scope).authorize(state)
}

/// Returns whether `token` is one of the caller's MLflow tokens, and permits no more than the token
/// of the request. A read-only token thus cannot end a training job's access.
fn is_own_mlflow_token(state: &State, principal: &Principal, token: &Token) -> bool {
    let project = token.project.as_ref();
    token.is_mlflow_only()
        && token.name == principal.name
        && principal.grants.role_in(project) >= state.grants_of(token).role_in(project)
}

/// Lists all tokens for an admin. Other users get their own MLflow tokens, or a refusal if they have
/// none.
pub(super) async fn list_tokens(
    ctx: &ServerContext,
    principal: &Principal,
    request: &ListTokensRequest,
) -> Result<ListTokensResponse, Status> {
    let project = optional_project(&request.project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

    let is_in_scope = |token: &&Token| project.is_none() || token.project == project;
    let token_info = |token: &Token| TokenInfo {
        id: token.id.clone(),
        kind: match token.kind {
            TokenKind::User => "user",
            TokenKind::AgentJoin => "agent",
            TokenKind::PeerJoin => "peer",
            TokenKind::Pool => "pool",
        }
        .to_owned(),
        name: token.name.clone(),
        created_ms: token.created_at.0,
        expires_ms: token.expires_at.map_or(0, |at| at.0),
        used: token.used,
        mlflow_only: token.is_mlflow_only(),
        revoked: token.revoked,
        project: token.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        role: token.role.map(|role| role.as_str().to_owned()).unwrap_or_default(),
        binding: (!token.binding.is_empty()).then(|| {
            let JoinBinding { labels, networks, devices, taints } = token.binding.clone();
            let taints = taints.into_iter().map(String::from).collect();
            NodeBinding { labels, networks, devices, taints }
        }),
    };

    let mut tokens: Vec<&Token> = view.state.tokens.values().filter(is_in_scope).collect();
    let admin_check = require_admin(&view.state, principal, project.as_ref());
    let only_own_mlflow_tokens = admin_check.is_err();
    if let Err(refusal) = admin_check {
        tokens.retain(|token| is_own_mlflow_token(&view.state, principal, token));
        if tokens.is_empty() {
            return Err(refusal);
        }
    }
    let items = tokens.into_iter().map(token_info).collect();
    Ok(ListTokensResponse { index: view.index, items, only_own_mlflow_tokens })
}

pub(super) async fn revoke_token(
    ctx: &ServerContext,
    principal: Principal,
    request: RevokeTokenRequest,
) -> Result<(), Status> {
    let project = optional_project(&request.project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let id = token_id(&request.id);
    let token = view.state.tokens.get(&id);
    let requester =
        if token.is_some_and(|token| is_own_mlflow_token(&view.state, &principal, token)) {
            // The command requires the admin role only of a requester that is given as a token ID.
            principal.name
        } else {
            require_admin(&view.state, &principal, project.as_ref())?;
            principal.token_id
        };

    // A project's admin must learn nothing about tokens that give access to other projects.
    if project.is_some() && token.is_none_or(|token| token.project != project) {
        return Err(Status::not_found(format!(
            "token `{id}` not found among the tokens limited to this project"
        )));
    }

    let command = RevokeToken { id, principal: requester };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::RevokeToken(command))
        .await
        .map(drop)
}

/// Returns the token ID in `text`, which may be an ID or a whole token. A user who finds a leaked
/// token can thus paste it to revoke it.
fn token_id(text: &str) -> String {
    let user_token_id = text.parse().map(|token: UserToken| token.id);
    let id = user_token_id.or_else(|_| text.parse().map(|token: JoinToken| token.id));
    id.map_or_else(|_| text.trim().to_owned(), |id| id.as_str().to_owned())
}
