//! Authorizes users' requests by role, both when a request starts and for as long as it stays open.

use runyard_pipeline_model::{Pipeline, RegisterAs, StageKind};
use runyard_state::entity::{Grants, Role, Token, User};
use runyard_state::{Event, EventKind, State};
use runyard_support::wall_ms;
use runyard_transport::refusal::RefusalKind;
use runyard_types::{DatasetName, Digest, ProjectName};
use tonic::Status;

use super::authentication::Principal;

/// The scope in which the caller must hold a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthzScope {
    Project(ProjectName),
    AllProjects,
    /// Any project. The response is filtered to what the caller may see.
    AnyProject,
}

impl AuthzScope {
    fn role(&self, grants: &Grants) -> Option<Role> {
        match self {
            Self::Project(project) => grants.role_in(Some(project)),
            Self::AllProjects => grants.role_in(None),
            Self::AnyProject => grants.highest(),
        }
    }
}

impl std::fmt::Display for AuthzScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Project(project) => write!(f, "in project {project}"),
            Self::AllProjects => f.write_str("in all projects"),
            Self::AnyProject => f.write_str("in any project"),
        }
    }
}

/// The token and required role with which a request was authorized. Rechecked while the request is
/// open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthzContext {
    /// The ID of the token, whose secret has been verified.
    pub token_id: String,
    /// The hash of the browser session with which the request came, if any.
    pub session: Option<Digest>,
    /// The required role; `None` accepts any valid token.
    pub role: Option<Role>,
    pub scope: AuthzScope,
}

/// Returns whether a user token is currently valid: not revoked, not expired, and its user enabled.
/// With the hash of a `session`, that must be valid too.
pub(super) fn is_token_valid(state: &State, token: &Token, session: Option<Digest>) -> bool {
    let now_ms = wall_ms();
    let is_open =
        |hash: Digest| token.sessions.iter().any(|it| it.hash == hash && it.expires_at.0 > now_ms);
    !token.revoked
        && session.is_none_or(is_open)
        && token.expires_at.is_none_or(|expires_at| expires_at.0 > now_ms)
        && state.users.get(&token.name).is_some_and(|user| !user.disabled)
}

/// Says how to replace a token that is no longer valid.
pub(super) fn renewal_hint(state: &State) -> &'static str {
    if state.sso.is_some() {
        "log in again with `runyard login`, or get a new token from an admin"
    } else {
        "get a new one from an admin, or in a browser log in again"
    }
}

impl AuthzContext {
    /// Returns the requirement that `principal` has `role` in `scope`.
    pub fn new(principal: &Principal, role: Option<Role>, scope: AuthzScope) -> Self {
        Self { token_id: principal.token_id.clone(), session: principal.session, role, scope }
    }

    /// Checks that the request may start or continue.
    ///
    /// # Errors
    /// `Unauthenticated` if the token is no longer valid; `PermissionDenied` if it lacks the
    /// required role.
    pub fn authorize(&self, state: &State) -> Result<(), Status> {
        let token = state.tokens.get(&self.token_id);
        let token =
            token.filter(|token| is_token_valid(state, token, self.session)).ok_or_else(|| {
                Status::unauthenticated(format!(
                    "the token was revoked or expired during the request; {}",
                    renewal_hint(state)
                ))
            })?;

        match self.role {
            Some(role) if self.scope.role(&state.grants_of(token)) < Some(role) => {
                Err(self.permission_denied(state, token, role))
            }
            _ => Ok(()),
        }
    }

    /// Returns a hint naming projects in which the caller does hold `role`, in case `--project` was
    /// forgotten.
    fn other_projects_hint(&self, grants: &Grants, role: Role) -> String {
        if !matches!(self.scope, AuthzScope::Project(_)) {
            return String::new();
        }

        let alternatives =
            grants.projects.iter().filter(|(_, held_role)| **held_role >= role).take(3);
        let alternatives: Vec<String> = alternatives
            .map(|(project, held_role)| {
                format!("{} in {project} (`--project {project}`)", held_role.as_str())
            })
            .collect();
        if alternatives.is_empty() {
            String::new()
        } else {
            format!(", but is {}", alternatives.join(" and "))
        }
    }

    /// Builds an error that says which role is missing and who can grant it. It never names an
    /// admin of only one project, because that would reveal that the project exists.
    fn permission_denied(&self, state: &State, token: &Token, role: Role) -> Status {
        let name = &token.name;
        let scope = &self.scope;
        let role_name = role.as_str();
        let denied = |details: String| match role {
            Role::Admin => RefusalKind::NoAdminToken
                .mark(Status::permission_denied(format!("this requires the admin role {details}"))),
            _ => Status::permission_denied(format!("this requires the {role_name} role {details}")),
        };
        let user_role = state.users.get(name).and_then(|user| scope.role(&user.grants));
        if user_role >= Some(role) {
            return denied(format!(
                "{scope}; {name} has it, but this token has a narrower \
                 scope: use a different token"
            ));
        }

        let token_role = scope.role(&state.grants_of(token));
        let token_role = token_role.map_or_else(
            || "no role".to_owned(),
            |token_role| format!("the {} role", token_role.as_str()),
        );
        let mut admins: Vec<&str> = state
            .users
            .values()
            .filter(|user| user.is_admin())
            .map(|user: &User| user.name.as_str())
            .take(3)
            .collect();
        if admins.is_empty() {
            admins.push("an admin");
        }
        let flag = match scope {
            AuthzScope::Project(project) => format!("--project {project}"),
            AuthzScope::AllProjects => "--all-projects".to_owned(),
            AuthzScope::AnyProject => "--project PROJECT".to_owned(),
        };
        let other_projects_hint = self.other_projects_hint(&state.grants_of(token), role);
        let command = if state.is_sso_user(name) {
            "sso map GROUP".to_owned()
        } else {
            format!("user set {name}")
        };

        denied(format!(
            "{scope}, and {name} has {token_role} there{other_projects_hint}; {} can \
             grant it: `runyard {command} --role {role_name} {flag}`",
            admins.join(" or ")
        ))
    }
}

/// Returns whether a user with `grants` may see `event`. Cluster-wide events require read access to
/// all projects, except those that the list of nodes also shows. Token and user events require the
/// admin role.
pub fn may_see_event(grants: &Grants, event: &Event) -> bool {
    let required_role = match event.kind {
        // Their text names no worker and no user.
        EventKind::NodeJoined { .. }
        | EventKind::NodeLiveness { .. }
        | EventKind::NodeHealth { .. }
        | EventKind::DeviceHealth { .. }
        | EventKind::NodeApart { .. } => return grants.highest().is_some(),
        EventKind::TokenCreated { .. }
        | EventKind::TokenRevoked { .. }
        | EventKind::TokenAlarm { .. }
        | EventKind::UserChanged { .. }
        | EventKind::SsoChanged { .. }
        | EventKind::UserRemoved { .. } => Role::Admin,
        EventKind::SecretSet { .. } | EventKind::SecretRemoved { .. } => Role::Submitter,
        _ => Role::Viewer,
    };
    grants.role_in(event.project.as_ref()) >= Some(required_role)
}

/// Checks that the caller has at least `role` in the project.
pub fn require_project_role(
    state: &State,
    principal: &Principal,
    project: &ProjectName,
    role: Role,
) -> Result<(), Status> {
    let scope = AuthzScope::Project(project.clone());
    AuthzContext::new(principal, Some(role), scope).authorize(state)
}

/// Checks that the caller may add a version to a dataset. That requires the operator role if the
/// version triggers a run with more rights than a submitter has.
pub fn authorize_dataset_version(
    state: &State,
    principal: &Principal,
    project: &ProjectName,
    dataset: &DatasetName,
) -> Result<(), Status> {
    let Some(pipeline) = state.privileged_pipeline_watching(project, dataset) else {
        return Ok(());
    };
    require_project_role(state, principal, project, Role::Operator).map_err(|status| {
        Status::permission_denied(format!(
            "a new version of dataset `{dataset}` starts the pipeline {pipeline}: {}",
            status.message()
        ))
    })
}

/// Checks that the caller may run `pipeline`. Stages that move an alias or deploy require the
/// operator role. Gates are no protection here, because the submitter writes the pipeline file.
pub fn authorize_pipeline_run(
    state: &State,
    principal: &Principal,
    project: &ProjectName,
    pipeline: &Pipeline,
) -> Result<(), Status> {
    for output in pipeline.stages.iter().flat_map(|stage| stage.outputs.values()) {
        if let Some(RegisterAs::Dataset(dataset)) = &output.register {
            authorize_dataset_version(state, principal, project, dataset)?;
        }
    }

    let Some(action) = describe_operator_stage(pipeline) else { return Ok(()) };
    require_project_role(state, principal, project, Role::Operator).map_err(|status| {
        Status::permission_denied(format!(
            "{action}: {}; a submitter can run the pipeline without such stages (`--stage`, `--only`)",
            status.message()
        ))
    })
}

/// Describes the first stage that requires the operator role, because it deploys, moves an alias or
/// replaces predictions.
pub fn describe_operator_stage(pipeline: &Pipeline) -> Option<String> {
    pipeline.stages.iter().find_map(|stage| match &stage.kind {
        StageKind::Deploy(deploy) => Some(format!("stage {} deploys {}", stage.name, deploy.name)),
        StageKind::Gate(gate) => gate.promote.as_ref().map(|promote| {
            format!("stage {} moves {}@{}", stage.name, promote.model, promote.alias)
        }),
        StageKind::Task | StageKind::Evaluation => {
            let replaces = stage.outputs.values().any(|output| output.replaces);
            replaces.then(|| format!("stage {} replaces predictions", stage.name))
        }
    })
}
