//! GitLab's pipelines, and the commit statuses that are their jobs.

use serde_json::{Value, json};

use crate::routing::paginate;
use crate::server::{RecordedRequest, Reply};
use crate::state::{ForgeState, MockStatus, StoredPipeline, StoredPullRequest, id_of};

const STATES: [&str; 6] = ["pending", "running", "success", "failed", "canceled", "skipped"];

/// The pipelines that GitLab CI can start for a merge request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MockPipelineKind {
    /// For the source branch, in the source project.
    Branch,
    /// For `refs/merge-requests/N/head`, in the source project.
    MergeRequest,
    /// For a merge commit on `refs/merge-requests/N/merge`, in the target project.
    MergedResults,
}

pub(crate) fn start(state: &mut ForgeState, number: u64, kind: MockPipelineKind) -> u64 {
    state.follow_branches();
    let pull = state.pull_requests.iter().find(|pull| pull.number == number);
    let pull = pull.expect("the merge request exists");
    let (project_id, commit, git_ref) = match kind {
        MockPipelineKind::Branch => {
            (source_project(pull), pull.head.clone(), pull.fields.branch.clone())
        }
        MockPipelineKind::MergeRequest => {
            (source_project(pull), pull.head.clone(), format!("refs/merge-requests/{number}/head"))
        }
        MockPipelineKind::MergedResults => {
            let git_ref = format!("refs/merge-requests/{number}/merge");
            (1, state.repository.add_merge_commit(&git_ref, &pull.fields.base, &pull.head), git_ref)
        }
    };

    let started_by = (kind != MockPipelineKind::Branch).then(|| (number, pull.head.clone()));
    let id = state.pipelines.len() as u64 + 1;
    state.pipelines.push(StoredPipeline { id, project_id, commit, git_ref, started_by });
    id
}

/// Returns the pipeline that a merge request shows. Of those for its head, its own come before the
/// branch's, and then the newest. Until its head has one, it keeps that of an earlier commit.
pub(crate) fn head_pipeline(state: &ForgeState, number: u64) -> Option<&StoredPipeline> {
    let pull = state.pull_requests.iter().find(|pull| pull.number == number)?;
    let ranked = state.pipelines.iter().filter_map(|pipeline| {
        let is_of_branch =
            pipeline.project_id == source_project(pull) && pipeline.git_ref == pull.fields.branch;
        let rank = match &pipeline.started_by {
            Some((starter, head)) if *starter == number => (*head == pull.head, true),
            None if is_of_branch => (pipeline.commit == pull.head, false),
            _ => return None,
        };
        Some((rank, pipeline))
    });
    ranked.max_by_key(|(rank, pipeline)| (*rank, pipeline.id)).map(|(_, pipeline)| pipeline)
}

pub(crate) fn pipeline_json(pipeline: &StoredPipeline) -> Value {
    let StoredPipeline { id, project_id, commit, git_ref, .. } = pipeline;
    json!({ "id": id, "project_id": project_id, "sha": commit, "ref": git_ref })
}

/// Lists the newest status of each name in each of the commit's pipelines. Like older versions
/// of GitLab, it has no filter by pipeline.
pub(crate) fn list_statuses(
    state: &ForgeState,
    request: &RecordedRequest,
    project_id: u64,
    commit: &str,
) -> Reply {
    let (name, git_ref) = (request.parameter("name"), request.parameter("ref"));
    let listed = state.statuses.iter().enumerate().filter(|(index, status)| {
        let is_replaced =
            state.statuses[index + 1..].iter().any(|later| is_same_job(later, status));
        !is_replaced
            && (status.commit.as_str(), status.is_on_fork) == (commit, project_id != 1)
            && name.as_ref().is_none_or(|name| *name == status.context)
            && (git_ref.is_none() || git_ref == status.pipeline_ref)
    });
    let listed = listed.map(|(index, status)| {
        json!({
            "id": index + 1,
            "pipeline_id": status.pipeline_id,
            "name": status.context,
            "status": status.state,
            "description": status.description,
            "target_url": status.link,
        })
    });
    paginate(state.kind, request, &listed.collect::<Vec<_>>())
}

pub(crate) fn create_status(
    state: &mut ForgeState,
    project_id: u64,
    commit: &str,
    body: &Value,
) -> Reply {
    let text = |key: &str| body[key].as_str().map(str::to_owned);
    let Some(new_state) = text("state").filter(|name| STATES.contains(&name.as_str())) else {
        return Reply::json(400, &json!({ "error": "state does not have a valid value" }));
    };
    let pipeline = match find_or_create_pipeline(state, project_id, commit, body) {
        Ok(pipeline) => pipeline,
        Err(missing) => return Reply::error(404, &format!("404 {missing} Not Found")),
    };
    for key in ["name", "description", "target_url"] {
        if text(key).is_some_and(|field| field.chars().count() > 255) {
            let message = json!({ key: ["is too long (maximum is 255 characters)"] });
            return Reply::json(400, &json!({ "message": message }));
        }
    }
    if std::mem::take(&mut state.faults.fails_next_status) {
        return Reply::error(400, "PG::QueryCanceled: ERROR:  canceling statement due to timeout");
    }

    let status = MockStatus {
        commit: commit.to_owned(),
        context: text("name").or_else(|| text("context")).unwrap_or_else(|| "default".to_owned()),
        state: new_state,
        description: text("description").unwrap_or_default(),
        link: text("target_url"),
        pipeline_ref: Some(pipeline.git_ref),
        pipeline_id: Some(pipeline.id),
        is_on_fork: project_id != 1,
    };
    let previous = state.statuses.iter().rfind(|previous| is_same_job(previous, &status));
    let refusal = match (previous.map(|previous| previous.state.as_str()), status.state.as_str()) {
        (Some(old @ ("pending" | "running")), "pending") => format!(":enqueue from :{old}"),
        (Some("running"), "running") => ":run from :running".to_owned(),
        (Some("running"), "skipped") => ":skip from :running".to_owned(),
        _ => {
            state.statuses.push(status);
            return Reply::json(201, body);
        }
    };
    Reply::error(400, &format!("Cannot transition status via {refusal}"))
}

/// Returns the newest pipeline that matches the request, or else makes one. The error names what
/// was not found.
fn find_or_create_pipeline(
    state: &mut ForgeState,
    project_id: u64,
    commit: &str,
    body: &Value,
) -> Result<StoredPipeline, &'static str> {
    let branches = state.repository.branches_containing(commit).ok_or("Commit")?;
    let (wanted_ref, wanted_id) = (body["ref"].as_str(), body["pipeline_id"].as_u64());
    let matching = state.pipelines.iter().rfind(|pipeline| {
        (pipeline.project_id, pipeline.commit.as_str()) == (project_id, commit)
            && wanted_ref.is_none_or(|git_ref| git_ref == pipeline.git_ref)
            && wanted_id.is_none_or(|id| id == pipeline.id)
    });
    if let Some(pipeline) = matching {
        return Ok(pipeline.clone());
    }
    if wanted_id.is_some() {
        return Err("Pipeline for pipeline_id, sha and ref");
    }

    // GitLab starts a pipeline for every commit of a merge train.
    let mut refs = state.repository.refs().into_iter();
    let is_train = |name: &str| name.starts_with("refs/merge-") && name.ends_with("/train");
    let train = refs.find(|(name, id)| is_train(name) && id == commit);
    let git_ref = wanted_ref.map(str::to_owned).or(train.map(|(name, _)| name));
    let git_ref = git_ref.or_else(|| branches.into_iter().next());
    let pipeline = StoredPipeline {
        id: state.pipelines.len() as u64 + 1,
        project_id,
        commit: commit.to_owned(),
        git_ref: git_ref.ok_or("References for commit")?,
        started_by: None,
    };
    state.pipelines.push(pipeline.clone());
    Ok(pipeline)
}

fn is_same_job(first: &MockStatus, second: &MockStatus) -> bool {
    first.pipeline_id == second.pipeline_id && first.context == second.context
}

fn source_project(pull: &StoredPullRequest) -> u64 {
    pull.fields.fork.as_deref().map_or(1, id_of)
}
