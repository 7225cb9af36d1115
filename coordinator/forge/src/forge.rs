//! The client for one repository: its pull requests, and who may write to it.

mod comments;
mod gitlab_statuses;
mod statuses;

use std::fmt;
use std::sync::OnceLock;

use serde_json::Value;

pub use self::gitlab_statuses::GitLabPipeline;
use crate::api::ApiClient;
use crate::error::ForgeError;
use crate::location::{encode_segment, parse_api_url, repository_path};
use crate::model::{Comment, ForgeKind, PullRequest};
use crate::pages::PageReader;
use crate::wire::{MergeRequestJson, PullRequestJson};

/// GitLab's access level of the Developer role, the lowest that may push.
const GITLAB_DEVELOPER: u64 = 30;

/// The API client for one repository. Keep it between polls: it caches ETags and its own user.
pub struct Forge {
    api: ApiClient,
    /// The repository's path below the API's URL.
    repository_path: String,
    pages: PageReader,
    /// The ID of the token's user, once known.
    token_user_id: OnceLock<u64>,
}

impl Forge {
    /// Creates a client without sending a request. `token` is `TOKEN`, `USER:TOKEN` or
    /// `TOKEN:x-oauth-basic`.
    pub fn new(
        kind: ForgeKind,
        api: &str,
        repository_url: &str,
        token: Option<&str>,
    ) -> Result<Self, ForgeError> {
        let api = parse_api_url(api)?;
        Ok(Self {
            repository_path: repository_path(kind, &api, repository_url)?,
            api: ApiClient::new(kind, api, token)?,
            pages: PageReader::default(),
            token_user_id: OnceLock::new(),
        })
    }

    /// Creates a client that logs in as a GitHub App, without sending a request. `id` is the app ID or
    /// the client ID. Its tokens cover this repository, and those of the same owner named in `submodules`.
    pub fn for_github_app(
        api: &str,
        repository_url: &str,
        id: &str,
        key_pem: &str,
        submodules: &[String],
    ) -> Result<Self, ForgeError> {
        let api = parse_api_url(api)?;
        let repository_path = repository_path(ForgeKind::GitHub, &api, repository_url)?;
        Ok(Self {
            api: ApiClient::for_github_app(&api, &repository_path, id, key_pem, submodules)?,
            repository_path,
            pages: PageReader::default(),
            token_user_id: OnceLock::new(),
        })
    }

    /// Returns the access token. A GitHub App's is renewed when it has half an hour left.
    pub async fn token(&self) -> Result<Option<String>, ForgeError> {
        self.api.token().await
    }

    /// Makes a GitHub App get a new token for the next request.
    pub fn discard_app_token(&self) {
        self.api.discard_app_token();
    }

    /// Returns every open pull request that has a head commit, by ascending number.
    pub async fn list_open_pull_requests(&self) -> Result<Vec<PullRequest>, ForgeError> {
        let error = match self.list_pull_requests().await {
            Err(error) if self.api.kind == ForgeKind::Gitea && error.has_status(404) => error,
            result => return result,
        };

        // Gitea also answers 404 for a repository that cannot have pull requests.
        let repository = self.api.get::<Value>("read the repository", &self.repository_path).await;
        let Ok(repository) = repository else { return Err(error) };
        if repository["empty"] == true
            || repository["mirror"] == true
            || repository["has_pull_requests"] == false
        {
            return Ok(Vec::new());
        }

        // The repository counts as empty until a moment after its first push.
        self.list_pull_requests().await
    }

    async fn list_pull_requests(&self) -> Result<Vec<PullRequest>, ForgeError> {
        let kind = self.api.kind;
        let operation = "list the open pull requests";
        // Oldest first, so that a new pull request changes only the last page.
        let list_query = match kind {
            ForgeKind::GitHub => "pulls?state=open&sort=created&direction=asc",
            ForgeKind::GitLab => "merge_requests?state=opened&order_by=created_at&sort=asc",
            ForgeKind::Gitea => "pulls?state=open&sort=oldest",
        };
        let path = format!("{}/{list_query}", self.repository_path);

        Ok(if kind == ForgeKind::GitLab {
            let merge_requests: Vec<MergeRequestJson> =
                self.pages.list(&self.api, operation, &path).await?;
            merge_requests.into_iter().filter_map(MergeRequestJson::into_pull_request).collect()
        } else {
            let pull_requests: Vec<PullRequestJson> =
                self.pages.list(&self.api, operation, &path).await?;
            pull_requests.into_iter().filter_map(|pull| pull.into_pull_request(kind)).collect()
        })
    }

    /// Returns whether the repository is public now. It counts as public unless the forge says that it is
    /// private, so GitLab's `internal`, which admits every account, does too.
    pub async fn is_public(&self) -> Result<bool, ForgeError> {
        match self.api.get::<Value>("read the repository", &self.repository_path).await {
            Ok(project) if self.api.kind == ForgeKind::GitLab => {
                Ok(project["visibility"] != "private")
            }
            // Gitea's `internal` is a repository that only the members of its private owner see.
            Ok(repository) => Ok(repository["private"] != true && repository["internal"] != true),
            Err(error) if error.has_status(403) || error.has_status(404) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the comment's author may push to the repository now.
    pub async fn author_can_write(&self, comment: &Comment) -> Result<bool, ForgeError> {
        // The account was deleted, or is not a user of this forge.
        if comment.author_id == 0 {
            return Ok(false);
        }

        let kind = self.api.kind;
        let name = encode_segment(&comment.author);
        let path = if kind == ForgeKind::GitLab {
            format!("{}/members/all/{}", self.repository_path, comment.author_id)
        } else {
            format!("{}/collaborators/{name}/permission", self.repository_path)
        };

        match self.api.get::<Value>(&format!("read the permissions of {name}"), &path).await {
            Ok(member) if kind == ForgeKind::GitLab => Ok(member["state"] == "active"
                && member["access_level"].as_u64() >= Some(GITLAB_DEVELOPER)),
            // GitHub reports the maintain role as `write`, and triage as `read`.
            Ok(user) => {
                Ok(matches!(user["permission"].as_str(), Some("write" | "admin" | "owner")))
            }
            Err(error) if error.has_status(404) => Ok(false),
            Err(error) if error.has_status(403) && kind == ForgeKind::Gitea => {
                Err(error.with_remedy("make the token's user an administrator of the repository"))
            }
            Err(error) => Err(error),
        }
    }

    /// Marks `error` as permanent if the token can see the repository but `object`, a path below
    /// it, does not exist. The error alone does not tell: a 404 can mean missing access, and Gitea
    /// answers a bare 500 for a missing commit or pull request.
    async fn permanent_if_missing(&self, error: ForgeError, object: &str) -> ForgeError {
        let is_gitea_500 = self.api.kind == ForgeKind::Gitea && error.has_status(500);
        if !error.has_status(404) && !is_gitea_500 {
            return error;
        }

        let operation = "check for a deletion";
        let path = format!("{}/{object}", self.repository_path);
        let lookup = self.api.get::<Value>(operation, &path).await;
        if lookup.is_err_and(|error| error.has_status(404))
            && self.api.get::<Value>(operation, &self.repository_path).await.is_ok()
        {
            let remedy = "none is needed if the commit or the pull request was deleted";
            return error.permanent_if(true).with_remedy(remedy);
        }
        error
    }
}

impl fmt::Debug for Forge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forge")
            .field("kind", &self.api.kind)
            .field("repository", &self.repository_path)
            .finish_non_exhaustive()
    }
}
