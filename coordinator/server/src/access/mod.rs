//! Who calls, and whether the call is for them.
//!
//! [`rpc_policy`] says of each call and route who may use it. [`door`] holds everybody to it, before a service sees the call;
//! what has no rule is refused. Peers hand calls on with their caller's own token, and the leader judges again.

mod apart;
mod audit;
mod door;
mod first;
mod guesses;
mod pass;
mod tell;

#[cfg(test)]
mod tests;

pub(crate) use audit::{Audit, Query, Record, beside_blobs, keep_copies, read};
pub(crate) use door::{calls, route};
pub(crate) use guesses::Guesses;
pub(crate) use pass::{Pass, Place};

use std::net::IpAddr;

use runyard_blobs::Access;
use runyard_pipeline::{Pipeline, StageKind};
use runyard_proto::PROGRAMS_PROJECT;
use runyard_state::entity::{Grants, Role, Run, Token, TokenKind};
use runyard_state::{Event, EventKind, State};
use runyard_transport::token::{Kind, UserToken, verify};
use runyard_transport::{CallKey, ConnectInfo, Identity};
use runyard_types::{NodeName, ProjectName};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::core::Core;
use crate::reconcile::fetches_program;
use crate::rpc_policy::{self, CALLS, ROUTES};
use crate::services::quotas::check_stored;

use audit::Told;

/// The caller of a user's service.
#[derive(Debug, Clone)]
pub(crate) struct Principal {
    pub(crate) name: String,
    /// The id of the token.
    pub(crate) token: String,
    /// What the token opens.
    pub(crate) grants: Grants,
    /// Where a service tells the audit what only it knows.
    pub(crate) told: Told,
    /// That of the call, if it has one.
    pub(crate) key: Option<CallKey>,
}

/// Whether somebody may know of an event. What concerns the group is for those who may read all projects, and who has
/// which token for its admins.
pub(crate) fn sees(grants: &Grants, event: &Event) -> bool {
    let needed = match event.kind {
        EventKind::TokenCreated { .. }
        | EventKind::TokenRevoked { .. }
        | EventKind::TokenAlarm { .. }
        | EventKind::UserChanged { .. }
        | EventKind::UserRemoved { .. } => Role::Admin,
        EventKind::SecretSet { .. } | EventKind::SecretRemoved { .. } => Role::Submitter,
        _ => Role::Viewer,
    };
    grants.role_in(event.project.as_ref()) >= Some(needed)
}

/// Whether a call ends or gives back something, or says how things are.
pub(crate) fn gives_back(call: &str) -> bool {
    let rule = rpc_policy::find(CALLS, call).or_else(|| rpc_policy::find(ROUTES, call));
    rule.is_some_and(|rule| rule.gives_back)
}

/// What a token opens at this moment, by its id: for answers that go on while that may change.
pub(crate) fn grants_now(state: &State, token: &str) -> Grants {
    state.tokens.get(token).map(|token| state.grants_of(token)).unwrap_or_default()
}

/// The user behind a call. Whether the call is for it was judged at the door.
pub(crate) fn user<T>(core: &Core, request: &Request<T>) -> Result<Principal, Status> {
    let told = request.extensions().get::<Told>().cloned().unwrap_or_default();
    let principal = user_of(&core.truth.view().state, request.metadata())?;
    let key = CallKey::of(request.metadata(), &principal.token)?;
    Ok(Principal { told, key, ..principal })
}

/// The user whose token the metadata carries.
pub(crate) fn user_of(state: &State, metadata: &MetadataMap) -> Result<Principal, Status> {
    let value = metadata.get("authorization").and_then(|value| value.to_str().ok());
    user_by_header(state, value.ok_or_else(no_token)?)
}

/// The user whose token a caller at the door shows. Wrong ones are counted by address.
pub(crate) fn admit(
    core: &Core,
    extensions: &Extensions,
    value: &str,
) -> Result<Principal, Status> {
    let from = address(extensions);
    let token = UserToken::from_authorization(value);
    let id = token.as_ref().map_or("", |token| token.id.as_str());
    core.guesses.listen(from, id)?;
    let state = &core.truth.view().state;
    let found = user_by_header(state, value);
    match &found {
        Ok(_) => core.guesses.right(from, id),
        // One that is over was right: its owner has yet to notice.
        Err(_) if token.as_ref().is_some_and(|token| right(state, token).is_some()) => {}
        Err(_) => core.guesses.wrong(from, id),
    }
    found
}

/// From where a call comes, by whichever coordinator.
pub(crate) fn address(extensions: &Extensions) -> Option<IpAddr> {
    extensions.get::<ConnectInfo>().map(|info| info.peer_addr.ip())
}

fn no_token() -> Status {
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
    let known = right(state, &token).filter(|known| pass::is_good(state, known));
    let known = known.ok_or_else(refused)?;
    Ok(Principal {
        name: known.name.clone(),
        token: known.id.clone(),
        grants: state.grants_of(known),
        told: Told::default(),
        key: None,
    })
}

/// The user's token that has this id and secret, be it good or over.
fn right<'a>(state: &'a State, token: &UserToken) -> Option<&'a Token> {
    let known = state.tokens.get(token.id.as_str())?;
    let is_right = verify(Kind::User, &token.id, &token.secret, &known.hash);
    (known.kind == TokenKind::User && is_right).then_some(known)
}

/// Runs may move aliases and change what is served, which takes more than submitting. What a file says of gates does not
/// guard them: whoever submits writes the file.
pub(crate) fn may_run(
    state: &State,
    principal: &Principal,
    project: &ProjectName,
    pipeline: &Pipeline,
) -> Result<(), Status> {
    let acts = pipeline.stages.iter().find_map(|stage| match &stage.kind {
        StageKind::Deploy(deploy) => Some(format!("stage {} deploys {}", stage.name, deploy.name)),
        StageKind::Gate(gate) => gate.promote.as_ref().map(|promote| {
            format!("stage {} moves {}@{}", stage.name, promote.model, promote.alias)
        }),
        StageKind::Task | StageKind::Evaluation => None,
    });
    let Some(acts) = acts else { return Ok(()) };
    let place = Place::Project(project.clone());
    let pass = Pass { token: principal.token.clone(), role: Some(Role::Operator), place };
    pass.permit(state).map_err(|status| {
        Status::permission_denied(format!(
            "{acts}: {}; without such stages (`--stage`, `--only`) a submitter may run it",
            status.message()
        ))
    })
}

/// Whether he on whose behalf a run acts may still deploy, and move aliases.
///
/// # Errors
/// What he lacks, and what helps.
pub(crate) fn still_deploys(state: &State, run: &Run) -> Result<(), String> {
    still_may(state, run, Role::Operator).map_err(|lacks| {
        format!("{lacks}; an operator goes on with it: `runyard retry {}`", run.name)
    })
}

/// Whether he may still have anything run in its project, and give it the project's secrets.
///
/// # Errors
/// What he lacks, and what helps.
pub(crate) fn still_submits(state: &State, run: &Run) -> Result<(), String> {
    // Nobody could take it over yet.
    if !state.knows_who_retried() {
        return Ok(());
    }
    still_may(state, run, Role::Submitter).map_err(|lacks| {
        let (owner, name) = (run.owner(), &run.name);
        let again = match state.users.get(owner) {
            Some(user) if user.disabled => "--enable".to_owned(),
            _ => format!("--role submitter --project {}", run.project),
        };
        format!(
            "{lacks}; an admin lets him: `runyard user set {owner} {again}`, or another takes it over: `runyard cancel {name}`, then `runyard retry {name}`"
        )
    })
}

/// Whether he has at least this role now: that was asked when the run was submitted, which may be days ago.
fn still_may(state: &State, run: &Run, role: Role) -> Result<(), String> {
    // A state of a time before there were users: whoever had a token could do everything.
    if state.users.is_empty() {
        return Ok(());
    }
    let (owner, project) = (run.owner(), &run.project);
    let user = state.users.get(owner);
    let lacks = match (user, user.and_then(|user| user.grants.role_in(Some(project)))) {
        (None, _) => "is no user any more".to_owned(),
        (Some(user), _) if user.disabled => "is disabled".to_owned(),
        (_, None) => format!("has no role in project {project} any more"),
        (_, Some(held)) if held < role => {
            format!("has only the role {} in project {project} by now", held.as_str())
        }
        _ => return Ok(()),
    };
    Err(format!("{owner}, for whom the run acts, {lacks}, and this needs {}", role.as_str()))
}

/// What an agent is told whose connection has outlived its certificate.
pub(crate) fn certificate_over(node: &NodeName) -> Status {
    Status::unauthenticated(format!(
        "the certificate of node {node} is over, or not good yet by this coordinator's clock; it can only be renewed with it"
    ))
}

/// Whether a caller may touch a project's blobs: nodes by the work they hold there; users were judged at the door.
pub(crate) fn blobs(
    core: &Core,
    metadata: &MetadataMap,
    extensions: &Extensions,
    project: &ProjectName,
    access: Access,
) -> Result<(), Status> {
    let view = core.truth.view();
    let info = extensions.get::<ConnectInfo>();
    if let Some(info @ ConnectInfo { identity: Identity::Agent { node, fingerprint }, .. }) = info {
        if info.is_over(crate::clock::wall_ms()) {
            return Err(certificate_over(node));
        }
        let known = view.state.nodes.get(node).filter(|known| known.fingerprint == *fingerprint);
        let Some(known) = known else {
            return Err(Status::permission_denied("this node is not part of the group"));
        };
        let works = known.workers.iter().any(|key| key.attempt.task.project == *project)
            || core.live.is_granted(node, project);
        let fetches = project.as_str() == PROGRAMS_PROJECT
            && access == Access::Read
            && fetches_program(&view.state, node);
        if works || fetches {
            return Ok(());
        }
        return Err(Status::permission_denied(format!(
            "node {node} has no work in project {project}"
        )));
    }
    user_of(&view.state, metadata)?;
    // What runs may always store its logs and results.
    if access == Access::Write { check_stored(core, project) } else { Ok(()) }
}
