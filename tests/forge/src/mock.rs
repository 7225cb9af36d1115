//! The handle through which a test controls and inspects a mock forge.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use tempfile::TempDir;

use crate::git::BareRepository;
use crate::github_app::MockApp;
use crate::gitlab_pipelines::{self, MockPipelineKind};
use crate::routing::{handle, lock, repository_path};
use crate::server::{LoopbackServer, RecordedRequest};
use crate::state::{
    Faults, ForgeState, MockComment, MockKind, MockPullRequest, MockStatus, StoredPullRequest,
};

/// A mock of GitHub Enterprise or GitLab with one private repository. It needs `git`.
///
/// The repository starts empty, with the default branch `main`. Push to [`Self::git_dir`], or to
/// [`Self::clone_url`] with any user name and the token as the password. The mock sends no webhooks.
#[derive(Debug)]
pub struct MockForge {
    server: LoopbackServer,
    state: Arc<Mutex<ForgeState>>,
    dir: TempDir,
}

impl MockForge {
    /// Starts a mock that accepts only `token`, which belongs to [`crate::TOKEN_USER`].
    pub fn start(kind: MockKind, token: &str) -> Self {
        let dir = tempfile::tempdir().expect("the temporary directory is writable");
        let state = Arc::new(Mutex::new(ForgeState {
            kind,
            token: token.to_owned(),
            repository: BareRepository::create(dir.path()),
            app: MockApp::default(),
            faults: Faults::default(),
            pull_requests: Vec::new(),
            statuses: Vec::new(),
            pipelines: Vec::new(),
            comments: Vec::new(),
            write_access: Default::default(),
            requests: Vec::new(),
            write_times: Vec::new(),
            quick_actions: Vec::new(),
            last_comment_id: 0,
        }));
        let shared = Arc::clone(&state);
        Self { server: LoopbackServer::start(move |request| handle(&shared, request)), state, dir }
    }

    /// Returns the API's URL, which is the default for [`Self::clone_url`].
    pub fn api_url(&self) -> String {
        let version = if self.lock().kind == MockKind::GitHub { 3 } else { 4 };
        format!("{}/api/v{version}", self.server.origin)
    }

    /// Returns the repository's HTTP URL: `…/team/ml.git`, or `…/team/research/ml.git` on GitLab.
    pub fn clone_url(&self) -> String {
        format!("{}/{}.git", self.server.origin, repository_path(self.lock().kind))
    }

    /// Returns the path of the bare repository. Pushes to it work even while the mock is down.
    pub fn git_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a commit that changes no file to a full ref, and returns its ID. A new ref starts at
    /// `main`.
    pub fn add_empty_commit(&self, full_ref: &str) -> String {
        self.lock().repository.add_empty_commit(full_ref)
    }

    /// Opens a pull request and returns its number. [`MockPullRequest::source_ref`] must exist.
    pub fn open_pull_request(&self, fields: MockPullRequest) -> u64 {
        let (mut state, source) = (self.lock(), fields.source_ref());
        let number = state.pull_requests.len() as u64 + 1;
        let pull = StoredPullRequest { number, fields, head: String::new(), is_open: true };
        state.pull_requests.push(pull);
        state.follow_branches();
        assert!(!pull_request(&mut state, number).head.is_empty(), "push to {source} first");
        number
    }

    /// Changes a pull request's title, labels, base or other fields.
    pub fn update_pull_request(&self, number: u64, change: impl FnOnce(&mut MockPullRequest)) {
        change(&mut pull_request(&mut self.lock(), number).fields);
    }

    /// Closes a pull request. Its ref remains, as on the real forges. To merge, also push its base.
    pub fn close_pull_request(&self, number: u64) {
        let mut state = self.lock();
        state.follow_branches();
        pull_request(&mut state, number).is_open = false;
    }

    /// Reopens a closed pull request.
    pub fn reopen_pull_request(&self, number: u64) {
        pull_request(&mut self.lock(), number).is_open = true;
    }

    /// Starts a pipeline of GitLab CI for a merge request's head, and returns its ID.
    pub fn start_pipeline(&self, number: u64, kind: MockPipelineKind) -> u64 {
        gitlab_pipelines::start(&mut self.lock(), number, kind)
    }

    /// Returns the status that "Pipelines must succeed" sees on GitLab: the newest one with this
    /// context in the merge request's head pipeline.
    pub fn merge_request_status(&self, number: u64, context: &str) -> Option<MockStatus> {
        let mut state = self.lock();
        state.follow_branches();
        let pipeline_id = Some(gitlab_pipelines::head_pipeline(&state, number)?.id);
        let mut statuses = state.statuses.iter();
        statuses.rfind(|one| one.pipeline_id == pipeline_id && one.context == context).cloned()
    }

    /// Returns the number of GitLab's pipelines, including those that it made for statuses.
    pub fn pipeline_count(&self) -> usize {
        self.lock().pipelines.len()
    }

    /// Returns a pull request's head commit.
    pub fn head(&self, number: u64) -> String {
        let mut state = self.lock();
        state.follow_branches();
        pull_request(&mut state, number).head.clone()
    }

    /// Adds a comment by `user`, gives the user write or read access, and returns the comment's ID.
    pub fn add_comment(&self, number: u64, user: &str, can_write: bool, body: &str) -> u64 {
        let mut state = self.lock();
        state.write_access.insert(user.to_owned(), can_write);
        state.add_comment(number, user, body).id
    }

    /// Deletes a comment.
    pub fn delete_comment(&self, id: u64) {
        self.lock().delete_comment(&id.to_string()).expect("the comment exists");
    }

    /// Returns the comments of all users on a pull request, oldest first.
    pub fn comments(&self, number: u64) -> Vec<MockComment> {
        self.lock().comments.iter().filter(|one| one.pull_request == number).cloned().collect()
    }

    /// Returns every status that was set on a commit, oldest first.
    pub fn statuses(&self, commit: &str) -> Vec<MockStatus> {
        self.lock().statuses.iter().filter(|status| status.commit == commit).cloned().collect()
    }

    /// Returns the newest status of a commit with this context.
    pub fn status(&self, commit: &str, context: &str) -> Option<MockStatus> {
        self.statuses(commit).into_iter().rfind(|status| status.context == context)
    }

    /// Returns the comment lines that GitLab would have run as quick actions.
    pub fn quick_actions(&self) -> Vec<String> {
        self.lock().quick_actions.clone()
    }

    /// Returns all API requests, oldest first, including the refused ones.
    pub fn requests(&self) -> Vec<RecordedRequest> {
        self.lock().requests.clone()
    }

    /// Makes the API and git answer 503, or ends the outage.
    pub fn set_down(&self, is_down: bool) {
        self.lock().faults.is_down = is_down;
    }

    /// Makes the API report the repository as public.
    pub fn make_public(&self) {
        self.lock().faults.is_public = true;
    }

    /// Replaces the accepted token, so that the previous one has expired.
    pub fn set_token(&self, token: &str) {
        token.clone_into(&mut self.lock().token);
    }

    /// Makes the token that of a GitHub App, which may not call `GET /user`.
    pub fn use_app_token(&self) {
        self.lock().faults.is_app_token = true;
    }

    /// Changes the GitHub App's installation.
    pub fn update_app(&self, change: impl FnOnce(&mut MockApp)) {
        change(&mut self.lock().app);
    }

    /// Lets the token set statuses in the projects of forks on GitLab.
    pub fn allow_writes_to_forks(&self) {
        self.lock().faults.can_write_to_forks = true;
    }

    /// Refuses the next `count` API requests with a rate limit that asks to wait `seconds`.
    pub fn rate_limit_next(&self, count: usize, seconds: u64) {
        let faults = &mut self.lock().faults;
        (faults.rate_limited_requests, faults.rate_limit_s) = (count, seconds);
    }

    /// Carries out the next API write, but answers 504 as if a proxy had lost the response.
    pub fn lose_next_write_response(&self) {
        self.lock().faults.loses_next_write_response = true;
    }

    /// Makes GitLab's database fail for the next status, which GitLab reports as a 400.
    pub fn fail_next_status(&self) {
        self.lock().faults.fails_next_status = true;
    }

    fn lock(&self) -> MutexGuard<'_, ForgeState> {
        lock(&self.state)
    }
}

fn pull_request(state: &mut ForgeState, number: u64) -> &mut StoredPullRequest {
    let found = state.pull_requests.iter_mut().find(|pull| pull.number == number);
    found.expect("the pull request exists")
}
