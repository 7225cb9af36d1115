//! The contents of a mock forge, and the faults that a test has set.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::git::BareRepository;
use crate::github_app::MockApp;
use crate::server::RecordedRequest;

/// The name of the user that the mock's token belongs to.
pub const TOKEN_USER: &str = "runyard-bot";

/// The forge to imitate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MockKind {
    GitHub,
    GitLab,
}

/// The fields of a pull request that a test controls. Its head follows its branch.
#[derive(Clone, Debug)]
pub struct MockPullRequest {
    pub title: String,
    pub author: String,
    pub branch: String,
    pub base: String,
    /// The owner of the fork that has `branch`.
    pub fork: Option<String>,
    /// Reports the fork as deleted.
    pub is_fork_deleted: bool,
    pub draft: bool,
    pub labels: Vec<String>,
}

impl MockPullRequest {
    /// Returns a pull request from `branch` of the repository into `main`.
    pub fn new(branch: &str) -> Self {
        Self {
            title: format!("Merge {branch}"),
            author: "developer".to_owned(),
            branch: branch.to_owned(),
            base: "main".to_owned(),
            fork: None,
            is_fork_deleted: false,
            draft: false,
            labels: Vec::new(),
        }
    }

    /// Returns a pull request from `branch` of the fork of `owner` into `main`.
    pub fn from_fork(owner: &str, branch: &str) -> Self {
        Self { author: owner.to_owned(), fork: Some(owner.to_owned()), ..Self::new(branch) }
    }

    /// Returns the ref to push to in order to change the head: `refs/heads/BRANCH`, or
    /// `refs/forks/OWNER/BRANCH` for a fork. Fetching clients do not see `refs/forks`.
    pub fn source_ref(&self) -> String {
        match &self.fork {
            Some(owner) => format!("refs/forks/{owner}/{}", self.branch),
            None => format!("refs/heads/{}", self.branch),
        }
    }
}

/// A commit status that the mock accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MockStatus {
    pub commit: String,
    pub context: String,
    /// As the forge spells it: `failure` or `error` on GitHub is `failed` on GitLab.
    pub state: String,
    pub description: String,
    pub link: Option<String>,
    /// On GitLab, the ref of the status's pipeline.
    pub pipeline_ref: Option<String>,
    /// On GitLab, the ID of the status's pipeline.
    pub pipeline_id: Option<u64>,
    /// On GitLab, whether the status was posted to a fork's project.
    pub is_on_fork: bool,
}

/// A comment on a pull request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MockComment {
    pub id: u64,
    pub pull_request: u64,
    pub author: String,
    pub body: String,
    /// How often the comment was edited.
    pub edits: usize,
}

#[derive(Debug)]
pub(crate) struct StoredPullRequest {
    pub(crate) number: u64,
    pub(crate) fields: MockPullRequest,
    pub(crate) head: String,
    pub(crate) is_open: bool,
}

/// A pipeline of GitLab CI, or one that GitLab made for a status.
#[derive(Clone, Debug)]
pub(crate) struct StoredPipeline {
    pub(crate) id: u64,
    pub(crate) project_id: u64,
    pub(crate) commit: String,
    pub(crate) git_ref: String,
    /// The merge request that started it, and its head at the time.
    pub(crate) started_by: Option<(u64, String)>,
}

/// Changes to the mock's normal behaviour.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    pub(crate) is_down: bool,
    pub(crate) is_app_token: bool,
    pub(crate) is_public: bool,
    pub(crate) can_write_to_forks: bool,
    pub(crate) rate_limited_requests: usize,
    pub(crate) rate_limit_s: u64,
    pub(crate) loses_next_write_response: bool,
    pub(crate) fails_next_status: bool,
}

#[derive(Debug)]
pub(crate) struct ForgeState {
    pub(crate) kind: MockKind,
    pub(crate) token: String,
    pub(crate) app: MockApp,
    pub(crate) repository: BareRepository,
    pub(crate) faults: Faults,
    pub(crate) pull_requests: Vec<StoredPullRequest>,
    pub(crate) statuses: Vec<MockStatus>,
    /// GitLab's pipelines, oldest first.
    pub(crate) pipelines: Vec<StoredPipeline>,
    pub(crate) comments: Vec<MockComment>,
    /// Whether each user who has commented has write access.
    pub(crate) write_access: BTreeMap<String, bool>,
    pub(crate) requests: Vec<RecordedRequest>,
    pub(crate) write_times: Vec<Instant>,
    pub(crate) quick_actions: Vec<String>,
    pub(crate) last_comment_id: u64,
}

impl ForgeState {
    /// Moves the head and the ref of each open pull request to the tip of its branch.
    pub(crate) fn follow_branches(&mut self) {
        let refs = self.repository.refs();
        let prefix = if self.kind == MockKind::GitHub { "pull" } else { "merge-requests" };
        for pull in self.pull_requests.iter_mut().filter(|pull| pull.is_open) {
            if let Some(tip) = refs.get(&pull.fields.source_ref()).filter(|tip| **tip != pull.head)
            {
                pull.head.clone_from(tip);
                // Writing the loose ref directly saves a process for each pull request.
                let dir = self.repository.dir.join(format!("refs/{prefix}/{}", pull.number));
                fs_err::create_dir_all(&dir)
                    .and_then(|()| fs_err::write(dir.join("head.lock"), format!("{tip}\n")))
                    .and_then(|()| fs_err::rename(dir.join("head.lock"), dir.join("head")))
                    .expect("the repository is writable");
            }
        }
    }

    /// Returns the number in a path segment if such a pull request exists.
    pub(crate) fn pull_number(&self, segment: &str) -> Option<u64> {
        segment.parse().ok().filter(|n| self.pull_requests.iter().any(|pull| pull.number == *n))
    }

    pub(crate) fn add_comment(
        &mut self,
        pull_request: u64,
        author: &str,
        body: &str,
    ) -> MockComment {
        self.last_comment_id += 1;
        let (id, author, body) = (self.last_comment_id, author.to_owned(), body.to_owned());
        let comment = MockComment { id, pull_request, author, body, edits: 0 };
        self.comments.push(comment.clone());
        comment
    }

    /// Edits a comment of any user, as a maintainer's token may.
    pub(crate) fn edit_comment(&mut self, id: &str, body: &str) -> Option<MockComment> {
        let comment = self.comments.iter_mut().find(|comment| comment.id.to_string() == id)?;
        body.clone_into(&mut comment.body);
        comment.edits += 1;
        Some(comment.clone())
    }

    pub(crate) fn delete_comment(&mut self, id: &str) -> Option<MockComment> {
        let index = self.comments.iter().position(|comment| comment.id.to_string() == id)?;
        Some(self.comments.remove(index))
    }
}

/// Returns the ID of a user, or of the user's fork. It is never 0 or 1, the repository's ID.
pub(crate) fn id_of(name: &str) -> u64 {
    name.bytes().fold(7, |id, byte| (id * 131 + u64::from(byte)) % 1_000_000_007) + 2
}
