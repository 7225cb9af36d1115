//! The one place where callers are held to the rules, before a service sees the call.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::header::{AUTHORIZATION, COOKIE, SET_COOKIE};
use axum::http::{Extensions, HeaderMap, Response, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodRouter, any};
use runyard_transport::{ConnectInfo, Identity, Ticket};
use runyard_types::ProjectName;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status};

use super::apart::Apart;
use super::audit::{Note, Outcome};
use super::{Pass, Place, Principal, first, tell, user_by_header};
use crate::core::Core;
use crate::http;
use crate::revocation::{self, Caller};
use crate::rpc_policy::{CALLS, Need, ROUTES, Rule, Scope, Whom, find};

/// Holds all calls of gRPC services to the rules, and ends open ones when their caller may go on no longer.
pub(crate) fn calls(core: &Core, services: Router) -> Router {
    // Peers have a port of their own. Here their calls come to the door and no further: it says why.
    let peers = CALLS.iter().filter(|rule| rule.whom == Whom::Peers);
    let services = peers.fold(services, |services, rule| {
        services.route(rule.call, any(async || StatusCode::NOT_FOUND))
    });
    // One count goes up for each call, not that of each part.
    services.layer(from_fn_with_state(Arc::new(core.clone()), call))
}

/// Holds a route of HTTP to its rule.
pub(crate) fn route(
    core: &Core,
    path: &'static str,
    handler: MethodRouter<Core>,
) -> MethodRouter<Core> {
    handler.layer(from_fn_with_state((core.clone(), path), visit))
}

async fn call(State(core): State<Arc<Core>>, mut request: Request, next: Next) -> Response<Body> {
    let Some(rule) = find(CALLS, request.uri().path()) else {
        // A newer program may know more than this one.
        return Status::unimplemented("this coordinator does not know the call").into_http();
    };
    let begun = Instant::now();
    let answered = |code| core.tally.timings.answered(rule.name(), code, begun.elapsed());
    let here = match enter(&core, rule, request.extensions()) {
        Ok(here) => here,
        Err(status) => {
            answered(status.code());
            return status.into_http();
        }
    };
    let mut note = Note::of(rule, &request, &core.audit);
    request.extensions_mut().insert(note.told.clone());
    let caller = match rule.whom {
        Whom::Users(need) => user(&core, rule, need, &mut request, &mut note).await.map(Some),
        Whom::UsersAndAgents(need) if !is_agent(request.extensions()) => {
            user(&core, rule, need, &mut request, &mut note).await.map(Some)
        }
        // One that is not good from the start is the service's to refuse, or to let renew.
        Whom::Agents | Whom::UsersAndAgents(_) => Ok(Caller::of_connection(request.extensions())
            .filter(|caller| caller.check(&core, crate::clock::wall_ms()).is_ok())),
        Whom::Newcomers | Whom::Everybody => Ok(None),
        Whom::Peers => Err(Status::permission_denied(
            "only coordinators of the group are answered, at a port of their own",
        )),
    };
    if rule.whom == Whom::Agents {
        request = request.map(|body| Body::new(Apart::new(body)));
    }
    let turn = match (&here, &caller) {
        (Some(_), Ok(_)) => turn(&core, &mut request).await.map(Some),
        _ => Ok(None),
    };
    // It is held until the answer begins.
    let response = match caller.and_then(|caller| Ok((caller, turn?))) {
        Ok((Some(caller), _turn)) => revocation::follow(&core, caller, next.run(request)).await,
        Ok((None, _turn)) => next.run(request).await,
        Err(status) => status.into_http(),
    };
    let status = Status::from_header_map(response.headers());
    answered(status.map_or(Code::Ok, |status| status.code()));
    note.end(&core.audit, &Outcome::of_call(response.headers()));
    response
}

async fn visit(
    State((core, path)): State<(Core, &'static str)>,
    mut request: Request,
    next: Next,
) -> Response<Body> {
    let Some(rule) = find(ROUTES, path) else {
        return http::refuse(Status::permission_denied("nobody may ask for this"));
    };
    let _here = match enter(&core, rule, request.extensions()) {
        Ok(here) => here,
        Err(status) => return http::refuse(status),
    };
    let mut note = Note::of(rule, &request, &core.audit);
    if let Some((before, _)) = path.split_once('{') {
        // Which run it was, or whose log.
        note.subject = request.uri().path().strip_prefix(before).unwrap_or_default().to_owned();
    }
    let pass = match rule.whom {
        Whom::Everybody => Ok(None),
        Whom::Users(need) => visitor(&core, need, &request, &mut note).map(Some),
        _ => Err(Status::permission_denied("this is not answered here")),
    };
    let pass = match pass {
        Ok(pass) => pass,
        Err(status) => {
            // The page asks before anybody has logged in, and after a cookie has gone: that is no try of anybody's.
            if http::credentials(request.headers()).is_ok() {
                note.end(&core.audit, &Outcome::of(&status));
            }
            return http::refuse(status);
        }
    };
    // A stream looks at it again.
    if let Some(pass) = pass {
        request.extensions_mut().insert(pass);
    }
    let response = next.run(request).await;
    if let Some(principal) = logged_in(&core, response.headers()) {
        (note.user, note.token) = (principal.name, principal.token);
    }
    note.end(&core.audit, &Outcome::of_route(response.status()));
    response
}

/// Who gets a cookie with this answer.
fn logged_in(core: &Core, headers: &HeaderMap) -> Option<Principal> {
    let mut given = HeaderMap::new();
    given.insert(COOKIE, headers.get(SET_COOKIE)?.clone());
    user_by_header(&core.truth.view().state, &http::credentials(&given).ok()?).ok()
}

fn is_agent(extensions: &Extensions) -> bool {
    let info = extensions.get::<ConnectInfo>();
    matches!(info.map(|info| &info.identity), Some(Identity::Agent { .. }))
}

/// The place of a call of users or newcomers. Agents need none, and what everybody may have costs nothing.
fn enter(core: &Core, rule: &Rule, extensions: &Extensions) -> Result<Option<Ticket>, Status> {
    let is_counted = match rule.whom {
        Whom::Users(_) | Whom::Newcomers => true,
        Whom::UsersAndAgents(_) => !is_agent(extensions),
        Whom::Everybody | Whom::Agents | Whom::Peers => false,
    };
    // What came by no listener is a test's.
    let Some(ip) = super::address(extensions).filter(|_| is_counted) else { return Ok(None) };
    if !rule.gives_back {
        core.load.check_memory()?;
    }
    match rule.is_long {
        true => Ok(None),
        false => core.load.enter(ip).map(Some),
    }
}

/// The turn of a call that is here. It is waited for when all is said, or whoever never ends would hold up the others.
async fn turn(core: &Core, request: &mut Request) -> Result<OwnedSemaphorePermit, Status> {
    let body = std::mem::take(request.body_mut());
    *request.body_mut() = first::whole(body).await?;
    core.load.turn().await
}

/// Lets a user in, after a look at what the message asks for.
async fn user(
    core: &Core,
    rule: &Rule,
    need: Need,
    request: &mut Request,
    note: &mut Note,
) -> Result<Caller, Status> {
    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let header = header.ok_or_else(super::no_token)?;
    // Before anything is read that a stranger sends.
    let principal = super::admit(core, request.extensions(), header)?;
    note.user.clone_from(&principal.name);
    let (mut need, mut place) = (need, Place::Somewhere);
    if rule.also.is_some()
        || rule.about > 0
        || !rule.tells.is_empty()
        || matches!(need.scope, Scope::Project | Scope::ProjectOrAll(_))
    {
        let body = std::mem::take(request.body_mut());
        let (message, body) = first::message(body).await?;
        *request.body_mut() = body;
        if rule.about > 0 {
            note.subject = first::text(&message, rule.about)?.to_owned();
        }
        note.asked = tell::told(&message, rule.tells)?;
        if let Some(also) = rule.also
            && first::is_set(&message, also.field)?
        {
            need = also.need;
        }
        place = match need.scope {
            Scope::Project => Place::Project(project(first::text(&message, 1)?)?),
            Scope::ProjectOrAll(field) => match first::text(&message, field)? {
                "" => Place::All,
                text => Place::Project(project(text)?),
            },
            Scope::All | Scope::Somewhere => place,
        };
    }
    if need.scope == Scope::All {
        place = Place::All;
    }
    let pass = pass(principal.token, need, place, note);
    pass.permit(&core.truth.view().state)?;
    note.is_let_in = true;
    Ok(Caller::User(pass))
}

/// Lets a user of HTTP in.
fn visitor(core: &Core, need: Need, request: &Request, note: &mut Note) -> Result<Pass, Status> {
    let header = http::credentials(request.headers())?;
    let principal = super::admit(core, request.extensions(), &header)?;
    note.user = principal.name;
    let place = match need.scope {
        Scope::Project | Scope::ProjectOrAll(_) => Place::Project(project(&asked(request.uri())?)?),
        Scope::All => Place::All,
        Scope::Somewhere => Place::Somewhere,
    };
    let pass = pass(principal.token, need, place, note);
    pass.permit(&core.truth.view().state)?;
    note.is_let_in = true;
    Ok(pass)
}

fn pass(token: String, need: Need, place: Place, note: &mut Note) -> Pass {
    if let Place::Project(project) = &place {
        note.project = project.to_string();
    }
    note.token.clone_from(&token);
    Pass { token, role: need.role, place }
}

/// The project that a URI names.
fn asked(uri: &Uri) -> Result<String, Status> {
    #[derive(Deserialize)]
    struct Scoped {
        #[serde(default)]
        project: String,
    }
    let query = Query::<Scoped>::try_from_uri(uri);
    query.map(|query| query.0.project).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// `default` where none is named, as for the services.
fn project(text: &str) -> Result<ProjectName, Status> {
    match text {
        "" => Ok(ProjectName::default_project()),
        text => ProjectName::new(text).map_err(|error| Status::invalid_argument(error.to_string())),
    }
}
