//! Sets commit statuses on GitLab, where a status is a job of one pipeline.
//!
//! "Pipelines must succeed" reads only a merge request's *head pipeline*. A status in any other
//! pipeline blocks nothing, and one that makes a pipeline of its own can hide the project's tests.

use http::Method;
use serde_json::{Value, json};

use super::Forge;
use crate::api::ApiRequest;
use crate::error::ForgeError;
use crate::location::encode_segment;
use crate::model::{CommitStatus, ForgeKind, StatusState, is_commit_id};
use crate::text::{fit_context, fit_status};
use crate::wire::{GitLabStatusJson, MergeRequestJson};

/// Selects the pipeline that gets a status. Without an ID, GitLab takes the commit's newest pipeline
/// on the ref, or makes one.
#[derive(Clone, Debug)]
pub struct GitLabPipeline {
    /// The path of the pipeline's project below the API's URL.
    project: String,
    /// The merge commit, for a merged results pipeline.
    commit: String,
    git_ref: Option<String>,
    id: Option<u64>,
}

impl GitLabPipeline {
    fn newest(project: &str, commit: &str, git_ref: Option<&str>) -> Self {
        let git_ref = git_ref.map(str::to_owned);
        Self { project: project.to_owned(), commit: commit.to_owned(), git_ref, id: None }
    }
}

impl Forge {
    /// Returns the head pipeline of an open merge request if it is for `commit` and has no status
    /// `context`. A pipeline that GitLab starts after a status was set does not inherit it.
    pub async fn pipeline_without_status(
        &self,
        number: u64,
        commit: &str,
        context: &str,
    ) -> Result<Option<GitLabPipeline>, ForgeError> {
        let operation = format!("read the pipeline of merge request {number}");
        let Some(pipeline) = self.head_pipeline(&operation, number, commit).await? else {
            return Ok(None);
        };

        let name = fit_context(ForgeKind::GitLab, context);
        match self.newest_status(&operation, &pipeline, &name).await {
            Err(error) if self.is_refused_by_fork(&pipeline, &error) => Ok(None),
            status => Ok(status?.is_none().then_some(pipeline)),
        }
    }

    /// Adds a status to the result of [`Self::pipeline_without_status`].
    pub async fn add_status_to_pipeline(
        &self,
        pipeline: &GitLabPipeline,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        let operation = "add the status to the merge request's pipeline";
        let status = fit_status(ForgeKind::GitLab, status);
        self.write_if_allowed(operation, pipeline, &status).await.map(drop)
    }

    /// Sets `status`, which fits GitLab's limits, for each open merge request whose head is `commit`,
    /// or else on the commit.
    pub(super) async fn set_gitlab_status(
        &self,
        operation: &str,
        commit: &str,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        let project = &self.repository_path;
        let path = format!("{project}/repository/commits/{commit}/merge_requests?per_page=100");
        let requests: Vec<MergeRequestJson> = self.api.get(operation, &path).await?;

        let (mut is_in_project, mut is_in_fork) = (false, false);
        for request in requests.iter().filter(|request| request.is_open_with_head(commit)) {
            let head_pipeline = self.head_pipeline(operation, request.iid, commit).await?;
            let Some(pipeline) = head_pipeline.or_else(|| self.branch_pipeline(request, commit))
            else {
                continue;
            };
            if self.write_if_allowed(operation, &pipeline, status).await? {
                is_in_project |= pipeline.project == *project;
                is_in_fork |= pipeline.project != *project;
            }
        }
        if is_in_project {
            return Ok(());
        }

        // A fork's merge request must not divert the status of one of the project's own commits.
        let on_any_branch = GitLabPipeline::newest(project, commit, None);
        let error = match self.write(operation, &on_any_branch, status).await {
            Err(error) if is_missing_commit(&error) => error,
            result => return result,
        };
        if is_in_fork {
            return Ok(());
        }

        // The token may not write to the fork, so the status is at least shown on the commit.
        let fork = requests.iter().find(|request| request.is_fork()).ok_or(error)?;
        let head_ref = fork.head_ref();
        self.write(operation, &GitLabPipeline::newest(project, commit, Some(&head_ref)), status)
            .await
    }

    /// Returns the head pipeline of an open merge request, unless it is for another commit.
    async fn head_pipeline(
        &self,
        operation: &str,
        number: u64,
        commit: &str,
    ) -> Result<Option<GitLabPipeline>, ForgeError> {
        let path = format!("{}/merge_requests/{number}", self.repository_path);
        let request: MergeRequestJson = self.api.get(operation, &path).await?;
        let head = request.head_pipeline.as_ref().filter(|_| request.is_open_with_head(commit));
        let Some(head) = head.filter(|head| is_commit_id(&head.sha)) else { return Ok(None) };
        let pipeline = GitLabPipeline {
            project: self
                .project_path(&request, head.project_id.unwrap_or(request.target_project_id)),
            commit: head.sha.clone(),
            git_ref: Some(head.git_ref.clone()),
            id: Some(head.id),
        };
        if head.sha == commit {
            return Ok(Some(pipeline));
        }

        // A merged results pipeline runs on GitLab's merge commit. A merge train's has its own verdict.
        if head.git_ref != format!("refs/merge-requests/{number}/merge") {
            return Ok(None);
        }
        let path = format!("{}/repository/commits/{}", pipeline.project, head.sha);
        match self.api.get::<Value>(operation, &path).await {
            Err(error) if self.is_refused_by_fork(&pipeline, &error) => Ok(None),
            merge => Ok((merge?["parent_ids"][1] == commit).then_some(pipeline)),
        }
    }

    /// Returns the pipeline of the source branch, which becomes the head pipeline if the project
    /// starts none for merge requests. `None` if the fork was deleted.
    fn branch_pipeline(&self, request: &MergeRequestJson, commit: &str) -> Option<GitLabPipeline> {
        let project = self.project_path(request, request.source_project_id?);
        Some(GitLabPipeline::newest(&project, commit, Some(&request.source_branch)))
    }

    fn project_path(&self, request: &MergeRequestJson, project_id: u64) -> String {
        if project_id == request.target_project_id {
            return self.repository_path.clone();
        }
        format!("projects/{project_id}")
    }

    /// Returns whether `error` means that the pipeline is in a fork to which the token has no access.
    fn is_refused_by_fork(&self, pipeline: &GitLabPipeline, error: &ForgeError) -> bool {
        pipeline.project != self.repository_path && (error.has_status(403) || error.has_status(404))
    }

    /// Writes a status. Returns `false` if the pipeline is in a fork that refuses the token.
    async fn write_if_allowed(
        &self,
        operation: &str,
        pipeline: &GitLabPipeline,
        status: &CommitStatus,
    ) -> Result<bool, ForgeError> {
        match self.write(operation, pipeline, status).await {
            Err(error) if self.is_refused_by_fork(pipeline, &error) => Ok(false),
            result => result.map(|()| true),
        }
    }

    async fn write(
        &self,
        operation: &str,
        pipeline: &GitLabPipeline,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        match self.post_job(operation, pipeline, status).await {
            Err(error) if error.mentions("Cannot transition status") => {}
            result => return result,
        }

        // An unfinished job can only start or finish, and keeps its text otherwise. A new job replaces
        // one that has finished. Of the final states, `skipped` would briefly allow the merge.
        let is_shown =
            self.newest_status(operation, pipeline, &status.context).await?.is_some_and(|shown| {
                shown.status == state_name(status.state)
                    && shown.description.unwrap_or_default() == status.description
                    && shown.target_url == status.link
            });
        if is_shown {
            return Ok(());
        }
        let cancelled = CommitStatus { state: StatusState::Cancelled, ..status.clone() };
        self.post_job(operation, pipeline, &cancelled).await?;
        self.post_job(operation, pipeline, status).await
    }

    async fn post_job(
        &self,
        operation: &str,
        pipeline: &GitLabPipeline,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        let state = state_name(status.state);
        let mut payload =
            json!({ "state": state, "name": status.context, "description": status.description });
        if let Some(link) = &status.link {
            payload["target_url"] = link.as_str().into();
        }
        if let Some(git_ref) = &pipeline.git_ref {
            payload["ref"] = git_ref.as_str().into();
        }
        if let Some(id) = pipeline.id {
            payload["pipeline_id"] = id.into();
        }

        let path = format!("{}/statuses/{}", pipeline.project, pipeline.commit);
        self.api
            .send(ApiRequest::new(operation, Method::POST, &path).json(&payload))
            .await
            .map(drop)
    }

    async fn newest_status(
        &self,
        operation: &str,
        pipeline: &GitLabPipeline,
        name: &str,
    ) -> Result<Option<GitLabStatusJson>, ForgeError> {
        let GitLabPipeline { project, commit, git_ref, id } = pipeline;
        let mut path = format!(
            "{project}/repository/commits/{commit}/statuses?per_page=100&name={}",
            encode_segment(name)
        );
        path.extend(git_ref.as_deref().map(|git_ref| format!("&ref={}", encode_segment(git_ref))));
        path.extend(id.map(|id| format!("&pipeline_id={id}")));

        // Older versions of GitLab ignore the filter by pipeline.
        let mut statuses: Vec<GitLabStatusJson> = self.api.get(operation, &path).await?;
        statuses.retain(|status| id.zip(status.pipeline_id).is_none_or(|(ours, its)| ours == its));
        Ok(statuses.into_iter().max_by_key(|status| status.id))
    }
}

fn state_name(state: StatusState) -> &'static str {
    match state {
        StatusState::Pending => "pending",
        StatusState::Running => "running",
        StatusState::Success => "success",
        StatusState::Failure | StatusState::Error => "failed",
        StatusState::Cancelled => "canceled",
    }
}

/// Recognizes GitLab's messages for a commit that the project, or all of its branches, lack.
pub(super) fn is_missing_commit(error: &ForgeError) -> bool {
    error.mentions("Commit Not Found") || error.mentions("References for commit")
}
