//! Behaviour common to both mocks: outages, authentication, rate limits, pagination and ETags.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::server::{RecordedRequest, Reply};
use crate::state::{ForgeState, MockKind};
use crate::{github, gitlab};

pub(crate) fn repository_path(kind: MockKind) -> &'static str {
    match kind {
        MockKind::GitHub => "team/ml",
        MockKind::GitLab => "team/research/ml",
    }
}

pub(crate) fn lock(state: &Mutex<ForgeState>) -> MutexGuard<'_, ForgeState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn handle(state: &Mutex<ForgeState>, request: RecordedRequest) -> Reply {
    let mut state = lock(state);
    let git_prefix = format!("/{}.git", repository_path(state.kind));
    let Some(git_path) = request.path.strip_prefix(&git_prefix) else {
        let reply = handle_api(&mut state, &request);
        state.requests.push(RecordedRequest { status: reply.status, ..request });
        return reply;
    };
    if state.faults.is_down {
        return outage();
    }
    let token = basic_token(state.kind, &request);
    if !token.is_some_and(|token| token == state.token || state.app.accepts(&token)) {
        return Reply::new(401, "Access denied").header("www-authenticate", "Basic realm=\"git\"");
    }
    state.follow_branches();
    let repository = state.repository.clone();
    drop(state);
    repository.serve(&request, git_path)
}

fn handle_api(state: &mut ForgeState, request: &RecordedRequest) -> Reply {
    let is_github = state.kind == MockKind::GitHub;
    if state.faults.is_down {
        return outage();
    }
    if is_github && request.header("user-agent").is_none_or(str::is_empty) {
        return Reply::new(403, "Please make sure your request has a User-Agent header");
    }
    if is_github && let Some(reply) = state.app.respond(request) {
        return reply;
    }
    let authorization = request.header("authorization").unwrap_or_default();
    let token = authorization.strip_prefix("Bearer ").or_else(|| {
        if is_github {
            authorization.strip_prefix("token ")
        } else {
            request.header("private-token")
        }
    });
    match token {
        None => return not_found(),
        Some(token) if token == state.token || state.app.accepts(token) => {}
        Some(_) if is_github => return Reply::error(401, "Bad credentials"),
        Some(_) => return Reply::error(401, "401 Unauthorized"),
    }
    if state.faults.rate_limited_requests > 0 {
        state.faults.rate_limited_requests -= 1;
        let limit = if is_github { github::secondary_limit } else { gitlab::rate_limit };
        return limit(state.faults.rate_limit_s);
    }
    if !request.body.is_empty() && request.header("content-type") != Some("application/json") {
        return Reply::error(415, "The provided content-type is not supported");
    }
    let segments: Vec<_> = request.path.split('/').skip(1).collect();
    let reply = match segments.as_slice() {
        ["api", "v3", path @ ..] if is_github => github::route(state, request, path),
        ["api", "v4", path @ ..] if !is_github => gitlab::route(state, request, path),
        _ => None,
    };
    if request.method != "GET" && std::mem::take(&mut state.faults.loses_next_write_response) {
        return Reply::new(504, "<html>Gateway Timeout</html>");
    }
    with_etag(request, reply.unwrap_or_else(not_found))
}

/// Returns the requested page of `items`, with the header that announces the next one.
pub(crate) fn paginate(kind: MockKind, request: &RecordedRequest, items: &[Value]) -> Reply {
    let number = |name| request.parameter(name).and_then(|text| text.parse::<usize>().ok());
    let size_default = if kind == MockKind::GitHub { 30 } else { 20 };
    let size = number("per_page").unwrap_or(size_default).clamp(1, 100);
    let page = number("page").unwrap_or(1).max(1);
    let reply = Reply::json(200, &items.chunks(size).nth(page - 1).unwrap_or_default().into());
    if page * size >= items.len() {
        return reply;
    }
    let pairs = request.query.split('&').filter(|pair| !pair.starts_with("page="));
    let (query, host) = (pairs.collect::<Vec<_>>().join("&"), &request.headers["host"]);
    let link = format!("<http://{host}{}?{query}&page={}>; rel=\"next\"", request.path, page + 1);
    match kind {
        MockKind::GitHub => reply.header("link", link),
        MockKind::GitLab => reply.header("link", link).header("x-next-page", page + 1),
    }
}

/// Adds an ETag that depends only on the body. A 304 carries no pagination headers.
fn with_etag(request: &RecordedRequest, reply: Reply) -> Reply {
    if request.method != "GET" || reply.status != 200 {
        return reply;
    }
    let mut hasher = DefaultHasher::new();
    reply.body.hash(&mut hasher);
    let etag = format!("W/\"{:x}\"", hasher.finish());
    let is_unchanged = request.header("if-none-match") == Some(&etag);
    (if is_unchanged { Reply::new(304, "") } else { reply }).header("etag", etag)
}

/// Returns the password. GitHub also takes the token as the user name.
fn basic_token(kind: MockKind, request: &RecordedRequest) -> Option<String> {
    let encoded = request.header("authorization")?.strip_prefix("Basic ")?;
    let pair = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (user, password) = pair.split_once(':')?;
    let is_user_the_token = kind == MockKind::GitHub && matches!(password, "" | "x-oauth-basic");
    Some(if is_user_the_token { user } else { password }.to_owned())
}

fn outage() -> Reply {
    Reply::new(503, "<html>Service Unavailable</html>")
}

fn not_found() -> Reply {
    Reply::error(404, "Not Found")
}
