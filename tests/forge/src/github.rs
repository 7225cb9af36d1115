//! The part of GitHub's REST API that Runyard uses.

use std::time::Instant;

use serde_json::{Value, json};

use crate::github_app::MockApp;
use crate::routing::paginate;
use crate::server::{RecordedRequest, Reply};
use crate::state::{ForgeState, MockComment, MockStatus, StoredPullRequest, TOKEN_USER, id_of};

/// The content creation limits, as writes and seconds.
const WRITE_LIMITS: [(usize, u64); 2] = [(80, 60), (500, 3600)];

/// Answers a request for `path` below `/api/v3`. `None` is a 404.
pub(crate) fn route(
    state: &mut ForgeState,
    request: &RecordedRequest,
    path: &[&str],
) -> Option<Reply> {
    if request.method != "GET" {
        for (count, window_s) in WRITE_LIMITS {
            let recent = state.write_times.iter().filter(|at| at.elapsed().as_secs() < window_s);
            if recent.count() >= count {
                return Some(secondary_limit(60));
            }
        }
        state.write_times.push(Instant::now());
    }
    let token = request.header("authorization").and_then(|value| value.split(' ').nth(1));
    let is_app = token.is_some_and(|token| state.app.accepts(token));
    let author = if is_app { MockApp::BOT } else { TOKEN_USER };
    let path = match path {
        ["user"] if is_app || state.faults.is_app_token => {
            return Some(Reply::error(403, "Resource not accessible by integration"));
        }
        ["user"] => return Some(Reply::json(200, &user(TOKEN_USER))),
        ["repos", "team", "ml", path @ ..] => path,
        _ => return None,
    };
    Some(match (request.method.as_str(), path) {
        ("GET", []) => {
            let mut details = repository(None);
            details["private"] = (!state.faults.is_public).into();
            Reply::json(200, &details)
        }
        ("GET", ["pulls"]) => list_pull_requests(state, request),
        ("GET", ["collaborators", name, "permission"]) => {
            let permission = if *state.write_access.get(*name)? { "write" } else { "read" };
            Reply::json(200, &json!({ "permission": permission, "user": user(name) }))
        }
        ("POST", ["statuses", commit]) => create_status(state, commit, &request.json()),
        ("GET", ["issues", number, "comments"]) => {
            let number = state.pull_number(number)?;
            let comments = state.comments.iter().filter(|one| one.pull_request == number);
            paginate(state.kind, request, &comments.map(comment).collect::<Vec<_>>())
        }
        ("POST", ["issues", number, "comments"]) => {
            let number = state.pull_number(number)?;
            match comment_body(request) {
                Ok(body) => Reply::json(201, &comment(&state.add_comment(number, author, &body))),
                Err(problem) => invalid(problem),
            }
        }
        ("PATCH", ["issues", "comments", id]) => match comment_body(request) {
            Ok(body) => Reply::json(200, &comment(&state.edit_comment(id, &body)?)),
            Err(problem) => invalid(problem),
        },
        ("DELETE", ["issues", "comments", id]) => {
            state.delete_comment(id).map(|_| Reply::new(204, ""))?
        }
        _ => return None,
    })
}

pub(crate) fn secondary_limit(seconds: u64) -> Reply {
    Reply::error(403, "You have exceeded a secondary rate limit.")
        .header("retry-after", seconds)
        .header("x-ratelimit-remaining", 4000)
}

fn list_pull_requests(state: &mut ForgeState, request: &RecordedRequest) -> Reply {
    state.follow_branches();
    let wanted = request.parameter("state").unwrap_or_else(|| "open".to_owned());
    let mut all: Vec<_> = state.pull_requests.iter().map(pull_request).collect();
    all.retain(|pull| wanted == "all" || pull["state"] == wanted);
    if request.parameter("direction").as_deref() != Some("asc") {
        all.reverse();
    }
    paginate(state.kind, request, &all)
}

fn create_status(state: &mut ForgeState, commit: &str, body: &Value) -> Reply {
    if state.repository.branches_containing(commit).is_none() {
        return Reply::error(422, &format!("No commit found for SHA: {commit}"));
    }
    let text = |key: &str| body[key].as_str().map(str::to_owned);
    let status = MockStatus {
        commit: commit.to_owned(),
        context: text("context").unwrap_or_else(|| "default".to_owned()),
        state: text("state").unwrap_or_default(),
        description: text("description").unwrap_or_default(),
        link: text("target_url"),
        pipeline_ref: None,
        pipeline_id: None,
        is_on_fork: false,
    };
    let earlier =
        state.statuses.iter().filter(|s| s.commit == commit && s.context == status.context);
    let problem = if !["error", "failure", "pending", "success"].contains(&status.state.as_str()) {
        "state is not included in the list"
    } else if status.description.chars().count() > 140 {
        "description is too long (maximum is 140 characters)"
    } else if status.description.chars().any(|c| c.len_utf8() == 4) {
        "description doesn't accept 4-byte Unicode"
    } else if status.context.chars().count() > 255 {
        "context is too long (maximum is 255 characters)"
    } else if status.link.as_ref().is_some_and(|link| !link.starts_with("http")) {
        "target_url must use http(s) scheme"
    } else if earlier.count() >= 1000 {
        "This SHA and context has reached the maximum number of statuses."
    } else {
        state.statuses.push(status);
        return Reply::json(201, body);
    };
    invalid(problem)
}

fn comment_body(request: &RecordedRequest) -> Result<String, &'static str> {
    match request.json()["body"].as_str().unwrap_or_default() {
        body if body.trim().is_empty() => Err("Body cannot be blank"),
        body if body.chars().count() > 65_536 => {
            Err("Body is too long (maximum is 65536 characters)")
        }
        body => Ok(body.to_owned()),
    }
}

fn invalid(problem: &str) -> Reply {
    let errors = json!([{ "code": "custom", "message": problem }]);
    Reply::json(422, &json!({ "message": "Validation Failed", "errors": errors }))
}

fn pull_request(pull: &StoredPullRequest) -> Value {
    let fields = &pull.fields;
    let source = (!fields.is_fork_deleted).then(|| repository(fields.fork.as_deref()));
    json!({
        "number": pull.number,
        "state": if pull.is_open { "open" } else { "closed" },
        "title": fields.title,
        "user": user(&fields.author),
        "draft": fields.draft,
        "labels": fields.labels.iter().map(|name| json!({ "name": name })).collect::<Vec<_>>(),
        "head": { "ref": fields.branch, "sha": pull.head, "repo": source },
        "base": { "ref": fields.base, "repo": repository(None) },
    })
}

fn repository(fork: Option<&str>) -> Value {
    let owner = fork.unwrap_or("team");
    json!({ "id": fork.map_or(1, id_of), "full_name": format!("{owner}/ml"), "owner": user(owner) })
}

fn comment(comment: &MockComment) -> Value {
    json!({ "id": comment.id, "user": user(&comment.author), "body": comment.body })
}

fn user(name: &str) -> Value {
    json!({ "id": id_of(name), "login": name })
}
