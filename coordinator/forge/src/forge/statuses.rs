//! Sets commit statuses.

use http::Method;
use serde_json::{Value, json};

use super::Forge;
use crate::api::ApiRequest;
use crate::error::ForgeError;
use crate::model::{CommitStatus, ForgeKind, StatusState, is_commit_id};
use crate::text::fit_status;
use crate::wire::MergeRequestJson;

const MISSING_COMMIT_REMEDY: &str =
    "none is needed if the commit's branch was deleted or rewritten";

impl Forge {
    /// Sets a status on a commit, shortened to the forge's limits. The call can be repeated.
    pub async fn set_status(&self, commit: &str, status: &CommitStatus) -> Result<(), ForgeError> {
        if !is_commit_id(commit) {
            let cause = "the commit ID is malformed";
            let remedy = "use the full commit ID";
            return Err(ForgeError::new("set a commit status", cause, remedy).permanent_if(true));
        }

        let kind = self.api.kind;
        let post = StatusPost {
            forge: self,
            operation: format!("set the status of commit {}", &commit[..12]),
            commit,
            payload: payload(kind, fit_status(kind, status)),
        };
        let result = match kind {
            ForgeKind::GitLab => post.send_to_gitlab().await,
            ForgeKind::GitHub | ForgeKind::Gitea => post.send(&self.repository_path, None).await,
        };

        match result {
            Err(error) if is_missing_commit(&error) => {
                Err(error.permanent_if(true).with_remedy(MISSING_COMMIT_REMEDY))
            }
            Err(error) if kind == ForgeKind::Gitea => {
                Err(self.permanent_if_missing(error, &format!("git/commits/{commit}")).await)
            }
            result => result,
        }
    }
}

struct StatusPost<'a> {
    forge: &'a Forge,
    operation: String,
    commit: &'a str,
    payload: Value,
}

impl StatusPost<'_> {
    /// GitLab files a status under a pipeline of one branch, and a merge request shows only the
    /// pipeline of its source branch in its source project.
    async fn send_to_gitlab(&self) -> Result<(), ForgeError> {
        let Forge { api, repository_path: repository, .. } = self.forge;
        let path = format!("{repository}/repository/commits/{}/merge_requests", self.commit);
        let mut merge_requests: Vec<MergeRequestJson> =
            api.get(&self.operation, &format!("{path}?per_page=100")).await?;
        merge_requests.sort_by_key(|request| !request.is_open_with_head(self.commit));

        // The project itself comes first, so that a fork cannot divert the status of its commits.
        let branch_request = merge_requests
            .iter()
            .find(|request| !request.is_fork() && request.is_open_with_head(self.commit));
        let branch = branch_request.map(|request| request.source_branch.as_str());
        let result = self.send(repository, branch).await;
        if !result.as_ref().is_err_and(is_missing_commit) {
            return result;
        }

        let Some(fork) = merge_requests.iter().find(|request| request.is_fork()) else {
            return result;
        };
        if let Some(project) = fork.source_project_id {
            match self.send(&format!("projects/{project}"), Some(&fork.source_branch)).await {
                Err(error) if error.has_status(403) || error.has_status(404) => {}
                result => return result,
            }
        }

        // The token may not write to the fork, so the status is at least shown on the commit.
        self.send(repository, Some(&fork.head_ref())).await
    }

    async fn send(&self, repository: &str, git_ref: Option<&str>) -> Result<(), ForgeError> {
        let mut payload = self.payload.clone();
        if let Some(git_ref) = git_ref {
            payload["ref"] = git_ref.into();
        }

        let path = format!("{repository}/statuses/{}", self.commit);
        let request = ApiRequest::new(&self.operation, Method::POST, &path).json(&payload);
        match self.forge.api.send(request).await {
            // GitLab refuses `pending` for a status that is already pending or running.
            Err(error) if error.mentions("Cannot transition status via :enqueue") => Ok(()),
            result => result.map(drop),
        }
    }
}

fn payload(kind: ForgeKind, status: CommitStatus) -> Value {
    let state = match status.state {
        StatusState::Pending => "pending",
        StatusState::Success => "success",
        StatusState::Failure | StatusState::Error if kind == ForgeKind::GitLab => "failed",
        StatusState::Failure => "failure",
        StatusState::Error => "error",
    };

    let mut payload = json!({ "state": state, "description": status.description });
    payload[if kind == ForgeKind::GitLab { "name" } else { "context" }] = status.context.into();
    if let Some(link) = status.link {
        payload["target_url"] = link.into();
    }
    payload
}

/// Recognizes the messages of GitHub and GitLab for a commit that the repository lacks.
fn is_missing_commit(error: &ForgeError) -> bool {
    ["No commit found", "Commit Not Found", "References for commit"]
        .iter()
        .any(|message| error.mentions(message))
}
