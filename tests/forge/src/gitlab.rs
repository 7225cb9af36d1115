//! The part of GitLab's REST API that Runyard uses.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::routing::paginate;
use crate::server::{RecordedRequest, Reply};
use crate::state::{ForgeState, MockComment, MockStatus, StoredPullRequest, TOKEN_USER, id_of};

/// Answers a request for `path` below `/api/v4`. `None` is a 404.
pub(crate) fn route(
    state: &mut ForgeState,
    request: &RecordedRequest,
    path: &[&str],
) -> Option<Reply> {
    let path = match path {
        ["user"] => return Some(Reply::json(200, &user(TOKEN_USER))),
        ["projects", "1" | "team%2Fresearch%2Fml", path @ ..] => path,
        ["projects", id, "statuses", commit] if request.method == "POST" => {
            let mut forks = state.pull_requests.iter().filter_map(|pull| pull.fields.fork.as_ref());
            forks.find(|owner| id_of(owner).to_string() == *id)?;
            if !state.faults.can_write_to_forks {
                return Some(Reply::error(403, "403 Forbidden"));
            }
            return Some(create_status(state, commit, &request.json(), true));
        }
        _ => return None,
    };
    Some(match (request.method.as_str(), path) {
        ("GET", []) => Reply::json(200, &json!({ "id": 1 })),
        ("GET", ["merge_requests"]) => {
            state.follow_branches();
            let wanted = request.parameter("state").unwrap_or_else(|| "all".to_owned());
            let mut all: Vec<_> = state.pull_requests.iter().map(merge_request).collect();
            all.retain(|one| wanted == "all" || one["state"] == wanted);
            sorted_page(state, request, all)
        }
        ("GET", ["repository", "commits", commit, "merge_requests"]) => {
            state.follow_branches();
            if state.repository.branches_containing(commit).is_none() {
                return Some(Reply::error(404, "404 Commit Not Found"));
            }
            let all = state.pull_requests.iter().filter(|pull| {
                state.repository.is_ancestor(commit, &pull.head)
                    && !state.repository.is_ancestor(commit, &pull.fields.base)
            });
            sorted_page(state, request, all.map(merge_request).collect())
        }
        ("GET", ["members", "all", id]) => {
            let mut users = state.write_access.iter();
            let (name, &can_write) = users.find(|(name, _)| id_of(name).to_string() == *id)?;
            let mut member = user(name);
            member["access_level"] = if can_write { 30 } else { 20 }.into();
            Reply::json(200, &member)
        }
        ("POST", ["statuses", commit]) => create_status(state, commit, &request.json(), false),
        (_, ["merge_requests", number, "notes", id @ ..]) => {
            let number = state.pull_number(number)?;
            route_notes(state, request, number, id)?
        }
        _ => return None,
    })
}

pub(crate) fn rate_limit(seconds: u64) -> Reply {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Reply::new(429, "Retry later")
        .header("retry-after", seconds)
        .header("ratelimit-remaining", 0)
        .header("ratelimit-reset", now_s + seconds)
}

fn route_notes(
    state: &mut ForgeState,
    request: &RecordedRequest,
    number: u64,
    id: &[&str],
) -> Option<Reply> {
    let body = request.json()["body"].as_str().unwrap_or_default().replace('\r', "");
    let body = body.trim_end();
    if matches!(request.method.as_str(), "POST" | "PUT") {
        if body.is_empty() || body.chars().count() > 1_000_000 {
            return Some(Reply::error(400, "Note is blank or too long (maximum is 1000000)"));
        }
        state.quick_actions.extend(body.lines().filter(|l| l.starts_with('/')).map(Into::into));
    }
    Some(match (request.method.as_str(), id) {
        ("GET", []) => {
            let system = json!({
                "id": 0, "author": user("developer"), "body": "added 1 commit", "system": true,
            });
            let notes = state.comments.iter().filter(|one| one.pull_request == number).map(note);
            sorted_page(state, request, [system].into_iter().chain(notes).collect())
        }
        ("POST", []) => Reply::json(201, &note(&state.add_comment(number, TOKEN_USER, body))),
        ("PUT", [id]) => Reply::json(200, &note(&state.edit_comment(id, body)?)),
        ("DELETE", [id]) => state.delete_comment(id).map(|_| Reply::new(204, ""))?,
        _ => return None,
    })
}

fn create_status(state: &mut ForgeState, commit: &str, body: &Value, is_on_fork: bool) -> Reply {
    let Some(branches) = state.repository.branches_containing(commit) else {
        return Reply::error(404, "404 Commit Not Found");
    };
    let text = |key: &str| body[key].as_str().map(str::to_owned);
    let mut earlier =
        state.statuses.iter().rev().filter(|s| s.commit == commit && s.is_on_fork == is_on_fork);
    // Without a ref, GitLab uses the commit's newest pipeline, or the first branch that has it.
    let newest = earlier.clone().next().and_then(|status| status.pipeline_ref.clone());
    let Some(pipeline_ref) = text("ref").or(newest).or_else(|| branches.into_iter().next()) else {
        return Reply::error(404, "404 References for commit Not Found");
    };
    let status = MockStatus {
        commit: commit.to_owned(),
        context: text("name").or_else(|| text("context")).unwrap_or_else(|| "default".to_owned()),
        state: text("state").unwrap_or_default(),
        description: text("description").unwrap_or_default(),
        link: text("target_url"),
        pipeline_ref: Some(pipeline_ref),
        is_on_fork,
    };
    let previous =
        earlier.find(|s| s.context == status.context && s.pipeline_ref == status.pipeline_ref);
    let states = ["pending", "running", "success", "failed", "canceled", "skipped"];
    let fields = [Some(&status.context), Some(&status.description), status.link.as_ref()];
    let problem = match (previous.map(|previous| previous.state.as_str()), status.state.as_str()) {
        (_, new) if !states.contains(&new) => "state does not have a valid value".to_owned(),
        _ if fields.into_iter().flatten().any(|field| field.chars().count() > 255) => {
            "is too long (maximum is 255 characters)".to_owned()
        }
        (Some(old @ ("pending" | "running")), "pending") => {
            format!("Cannot transition status via :enqueue from :{old}")
        }
        (Some("running"), "running") => {
            "Cannot transition status via :run from :running".to_owned()
        }
        _ => {
            state.statuses.push(status);
            return Reply::json(201, body);
        }
    };
    Reply::error(400, &problem)
}

/// Paginates `oldest_first`, newest first unless the request asks otherwise.
fn sorted_page(
    state: &ForgeState,
    request: &RecordedRequest,
    mut oldest_first: Vec<Value>,
) -> Reply {
    if request.parameter("sort").as_deref() != Some("asc") {
        oldest_first.reverse();
    }
    paginate(state.kind, request, &oldest_first)
}

fn merge_request(pull: &StoredPullRequest) -> Value {
    let fields = &pull.fields;
    let source = (!fields.is_fork_deleted).then(|| fields.fork.as_deref().map_or(1, id_of));
    json!({
        "id": pull.number + 1000,
        "iid": pull.number,
        "state": if pull.is_open { "opened" } else { "closed" },
        "title": fields.title,
        "author": user(&fields.author),
        "draft": fields.draft,
        "work_in_progress": fields.draft,
        "labels": fields.labels,
        "sha": pull.head,
        "source_branch": fields.branch,
        "target_branch": fields.base,
        "source_project_id": source,
        "target_project_id": 1,
    })
}

fn note(note: &MockComment) -> Value {
    json!({ "id": note.id, "author": user(&note.author), "body": note.body, "system": false })
}

fn user(name: &str) -> Value {
    json!({ "id": id_of(name), "username": name, "state": "active" })
}
