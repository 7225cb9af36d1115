//! The part of GitLab's REST API that Runyard uses.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::gitlab_pipelines::{create_status, head_pipeline, list_statuses, pipeline_json};
use crate::routing::paginate;
use crate::server::{RecordedRequest, Reply};
use crate::state::{ForgeState, MockComment, StoredPullRequest, TOKEN_USER, id_of};

/// Answers a request for `path` below `/api/v4`. `None` is a 404.
pub(crate) fn route(
    state: &mut ForgeState,
    request: &RecordedRequest,
    path: &[&str],
) -> Option<Reply> {
    let path = match path {
        ["user"] => return Some(Reply::json(200, &user(TOKEN_USER))),
        ["projects", "1" | "team%2Fresearch%2Fml", path @ ..] => path,
        ["projects", id, path @ ..] => return route_fork(state, request, id.parse().ok()?, path),
        _ => return None,
    };
    Some(match (request.method.as_str(), path) {
        ("GET", []) => {
            let visibility = if state.faults.is_public { "public" } else { "private" };
            Reply::json(200, &json!({ "id": 1, "visibility": visibility }))
        }
        ("GET", ["merge_requests"]) => {
            state.follow_branches();
            let wanted = request.parameter("state").unwrap_or_else(|| "all".to_owned());
            let mut all: Vec<_> = state.pull_requests.iter().map(merge_request).collect();
            all.retain(|one| wanted == "all" || one["state"] == wanted);
            sorted_page(state, request, all)
        }
        ("GET", ["merge_requests", number]) => {
            state.follow_branches();
            let number = state.pull_number(number)?;
            let pull = state.pull_requests.iter().find(|pull| pull.number == number)?;
            let mut details = merge_request(pull);
            details["head_pipeline"] = head_pipeline(state, number).map(pipeline_json).into();
            Reply::json(200, &details)
        }
        ("GET", ["repository", "commits", commit]) => Reply::json(
            200,
            &json!({ "id": commit, "parent_ids": state.repository.parents(commit)? }),
        ),
        ("GET", ["repository", "commits", commit, "statuses"]) => {
            list_statuses(state, request, 1, commit)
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
        ("POST", ["statuses", commit]) => create_status(state, 1, commit, &request.json()),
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

/// Answers for the project of a fork, which is public.
fn route_fork(
    state: &mut ForgeState,
    request: &RecordedRequest,
    project_id: u64,
    path: &[&str],
) -> Option<Reply> {
    let mut owners = state.pull_requests.iter().filter_map(|pull| pull.fields.fork.as_ref());
    owners.find(|owner| id_of(owner) == project_id)?;
    Some(match (request.method.as_str(), path) {
        ("GET", ["repository", "commits", commit, "statuses"]) => {
            list_statuses(state, request, project_id, commit)
        }
        ("POST", ["statuses", commit]) if state.faults.can_write_to_forks => {
            create_status(state, project_id, commit, &request.json())
        }
        ("POST", ["statuses", _]) => Reply::error(403, "403 Forbidden"),
        _ => return None,
    })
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
