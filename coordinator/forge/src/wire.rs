//! The JSON objects that the forges return, reduced to the fields in use. Gitea copies GitHub's.

use serde::Deserialize;

use crate::model::{Comment, ForgeKind, PullRequest, is_commit_id};
use crate::pages::ListItem;

#[derive(Clone, Default, Deserialize)]
pub(crate) struct UserJson {
    /// Gitea gives deleted users and its own bots negative IDs.
    id: i64,
    login: Option<String>,
    username: Option<String>,
}

impl UserJson {
    pub(crate) fn id(&self) -> u64 {
        u64::try_from(self.id).unwrap_or(0)
    }

    fn into_name(self) -> String {
        self.login.or(self.username).unwrap_or_else(|| "ghost".to_owned())
    }
}

/// A comment on GitHub or Gitea, or a note on GitLab.
#[derive(Clone, Deserialize)]
pub(crate) struct CommentJson {
    id: u64,
    #[serde(alias = "author")]
    user: Option<UserJson>,
    body: Option<String>,
    #[serde(default)]
    system: bool,
}

impl CommentJson {
    /// Returns `None` for a system note, which GitLab writes in a user's name.
    pub(crate) fn into_comment(self) -> Option<Comment> {
        let user = self.user.unwrap_or_default();
        (!self.system).then(|| Comment {
            id: self.id,
            author_id: user.id(),
            author: user.into_name(),
            body: self.body.unwrap_or_default(),
        })
    }
}

impl ListItem for CommentJson {
    fn key(&self) -> u64 {
        self.id
    }
}

/// A pull request on GitHub or Gitea.
#[derive(Clone, Deserialize)]
pub(crate) struct PullRequestJson {
    number: u64,
    title: String,
    user: Option<UserJson>,
    head: BranchJson,
    base: BranchJson,
    draft: Option<bool>,
    labels: Option<Vec<LabelJson>>,
}

#[derive(Clone, Deserialize)]
struct BranchJson {
    #[serde(rename = "ref")]
    name: String,
    sha: Option<String>,
    /// `None` if the fork was deleted.
    repo: Option<RepositoryJson>,
}

#[derive(Clone, Deserialize)]
struct RepositoryJson {
    id: u64,
    owner: Option<UserJson>,
}

#[derive(Clone, Deserialize)]
struct LabelJson {
    name: String,
}

impl PullRequestJson {
    /// Returns `None` if the pull request has no head commit.
    pub(crate) fn into_pull_request(self, kind: ForgeKind) -> Option<PullRequest> {
        let author = self.user.unwrap_or_default().into_name();
        // With Gitea's AGit flow, any reader can open a pull request that has no fork and no
        // branch. Its head is then `refs/pull/N/head` of the base repository.
        let is_branch = !self.head.name.starts_with("refs/");
        let fork_owner = match (self.head.repo, self.base.repo) {
            (Some(head), Some(base)) if head.id == base.id => (!is_branch).then(|| author.clone()),
            (Some(RepositoryJson { owner: Some(owner), .. }), _) => Some(owner.into_name()),
            _ => Some(author.clone()),
        };

        // Gitea has had the `draft` field only since 1.22.
        let title = self.title.to_ascii_uppercase();
        let is_wip = kind == ForgeKind::Gitea
            && ["WIP:", "[WIP]"].iter().any(|prefix| title.starts_with(prefix));

        Some(PullRequest {
            number: self.number,
            title: self.title,
            author,
            head_commit: self.head.sha.filter(|sha| is_commit_id(sha))?,
            head_ref: format!("refs/pull/{}/head", self.number),
            source_branch: self.head.name,
            target_branch: self.base.name,
            fork_owner,
            draft: self.draft.unwrap_or(is_wip),
            labels: self.labels.into_iter().flatten().map(|label| label.name).collect(),
        })
    }
}

impl ListItem for PullRequestJson {
    fn key(&self) -> u64 {
        self.number
    }
}

/// A merge request on GitLab.
#[derive(Clone, Deserialize)]
pub(crate) struct MergeRequestJson {
    /// The number within its project, as in `!12`.
    pub(crate) iid: u64,
    title: String,
    state: String,
    author: Option<UserJson>,
    sha: Option<String>,
    pub(crate) source_branch: String,
    target_branch: String,
    /// `None` if the fork was deleted.
    pub(crate) source_project_id: Option<u64>,
    pub(crate) target_project_id: u64,
    draft: Option<bool>,
    work_in_progress: Option<bool>,
    labels: Option<Vec<String>>,
    /// Lists of merge requests leave it out.
    pub(crate) head_pipeline: Option<PipelineJson>,
}

/// A pipeline of GitLab CI.
#[derive(Clone, Deserialize)]
pub(crate) struct PipelineJson {
    pub(crate) id: u64,
    pub(crate) project_id: Option<u64>,
    pub(crate) sha: String,
    #[serde(rename = "ref")]
    pub(crate) git_ref: String,
}

/// A commit status on GitLab.
#[derive(Deserialize)]
pub(crate) struct GitLabStatusJson {
    pub(crate) id: u64,
    pub(crate) pipeline_id: Option<u64>,
    pub(crate) status: String,
    pub(crate) description: Option<String>,
    pub(crate) target_url: Option<String>,
}

impl MergeRequestJson {
    pub(crate) fn is_fork(&self) -> bool {
        self.source_project_id != Some(self.target_project_id)
    }

    pub(crate) fn is_open_with_head(&self, commit: &str) -> bool {
        self.state == "opened" && self.sha.as_deref() == Some(commit)
    }

    pub(crate) fn head_ref(&self) -> String {
        format!("refs/merge-requests/{}/head", self.iid)
    }

    /// Returns `None` if the merge request has no head commit, as while GitLab prepares a new one.
    pub(crate) fn into_pull_request(self) -> Option<PullRequest> {
        let source = self.source_project_id.map_or("deleted".to_owned(), |id| id.to_string());
        Some(PullRequest {
            number: self.iid,
            head_ref: self.head_ref(),
            fork_owner: self.is_fork().then_some(source),
            title: self.title,
            author: self.author.unwrap_or_default().into_name(),
            head_commit: self.sha.filter(|sha| is_commit_id(sha))?,
            source_branch: self.source_branch,
            target_branch: self.target_branch,
            draft: self.draft.or(self.work_in_progress).unwrap_or(false),
            labels: self.labels.unwrap_or_default(),
        })
    }
}

impl ListItem for MergeRequestJson {
    fn key(&self) -> u64 {
        self.iid
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gitea_wip_title_is_a_draft_and_an_agit_head_is_a_fork() {
        let pull = json!({
            "number": 3, "title": "wip: tune", "labels": null,
            "user": { "id": 5, "login": "guest", "username": "guest" },
            "head": { "ref": "refs/pull/3/head", "sha": "a".repeat(40), "repo": { "id": 1 } },
            "base": { "ref": "main", "repo": { "id": 1 } },
        });
        let pull: PullRequestJson = serde_json::from_value(pull).unwrap();
        let pull = pull.into_pull_request(ForgeKind::Gitea).unwrap();
        assert_eq!((pull.draft, pull.fork_owner.as_deref()), (true, Some("guest")));
    }
}
