//! Sets commit statuses.

use http::Method;
use serde_json::json;

use super::Forge;
use super::gitlab_statuses::is_missing_commit;
use crate::api::ApiRequest;
use crate::error::ForgeError;
use crate::model::{CommitStatus, ForgeKind, StatusState, is_commit_id};
use crate::text::fit_status;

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
        let operation = format!("set the status of commit {}", &commit[..12]);
        let status = fit_status(kind, status);
        let result = match kind {
            ForgeKind::GitLab => self.set_gitlab_status(&operation, commit, &status).await,
            ForgeKind::GitHub | ForgeKind::Gitea => {
                self.post_status(&operation, commit, status).await
            }
        };

        match result {
            Err(error) if error.mentions("No commit found") || is_missing_commit(&error) => {
                Err(error.permanent_if(true).with_remedy(MISSING_COMMIT_REMEDY))
            }
            Err(error) if kind == ForgeKind::Gitea => {
                Err(self.permanent_if_missing(error, &format!("git/commits/{commit}")).await)
            }
            result => result,
        }
    }

    /// Posts a status to GitHub or Gitea.
    async fn post_status(
        &self,
        operation: &str,
        commit: &str,
        status: CommitStatus,
    ) -> Result<(), ForgeError> {
        let state = match status.state {
            StatusState::Pending | StatusState::Running => "pending",
            StatusState::Success => "success",
            StatusState::Failure => "failure",
            StatusState::Error | StatusState::Cancelled => "error",
        };
        let mut payload =
            json!({ "state": state, "context": status.context, "description": status.description });
        if let Some(link) = status.link {
            payload["target_url"] = link.into();
        }

        let path = format!("{}/statuses/{commit}", self.repository_path);
        self.api
            .send(ApiRequest::new(operation, Method::POST, &path).json(&payload))
            .await
            .map(drop)
    }
}
