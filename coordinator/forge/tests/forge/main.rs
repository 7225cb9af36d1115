//! Tests of the forge clients and the notification senders against local mocks.

mod comments;
mod failures;
mod github_app;
mod gitlab_statuses;
mod notifications;
mod pull_requests;
mod statuses;
mod tls;

use std::sync::atomic::{AtomicUsize, Ordering};

use runyard_forge::{CommitStatus, Forge, ForgeKind, StatusState, default_api_url};
use runyard_test_forge::{MockForge, MockKind, MockPullRequest};
use runyard_testkit::skip_without;

runyard_testkit::kill_descendants_on_exit!();

/// A mock with pull request 1 from the branch `tune`, and a client for it.
struct Fixture {
    kind: ForgeKind,
    token: String,
    mock: MockForge,
    forge: Forge,
    head: String,
}

impl Fixture {
    /// Returns `None` if the test is skipped.
    fn start(kind: ForgeKind) -> Option<Self> {
        // Rate limits are kept for each origin and token, and a later mock can get the same port.
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        if skip_without(&["git"]) {
            return None;
        }
        let token = format!("secret-token-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let mock_kind = if kind == ForgeKind::GitHub { MockKind::GitHub } else { MockKind::GitLab };
        let mock = MockForge::start(mock_kind, &token);
        mock.add_empty_commit("refs/heads/main");
        let head = mock.add_empty_commit("refs/heads/tune");
        mock.open_pull_request(MockPullRequest::new("tune"));
        Some(Self { forge: client(kind, &mock, &token), kind, token, mock, head })
    }

    fn both() -> impl Iterator<Item = Self> {
        [ForgeKind::GitHub, ForgeKind::GitLab].into_iter().filter_map(Self::start)
    }

    /// Returns a client with empty caches, as after a failover.
    fn new_client(&self) -> Forge {
        client(self.kind, &self.mock, &self.token)
    }

    /// Opens a pull request from a fork, and returns its number and head.
    fn open_fork(&self) -> (u64, String) {
        let pull = MockPullRequest::from_fork("guest", "main");
        let head = self.mock.add_empty_commit(&pull.source_ref());
        (self.mock.open_pull_request(pull), head)
    }

    fn write_count(&self) -> usize {
        self.mock.requests().iter().filter(|request| request.method != "GET").count()
    }
}

fn client(kind: ForgeKind, mock: &MockForge, token: &str) -> Forge {
    let url = mock.clone_url();
    Forge::new(kind, &default_api_url(kind, &url).unwrap(), &url, Some(&format!("user:{token}\n")))
        .unwrap()
}

fn status(state: StatusState) -> CommitStatus {
    CommitStatus { context: "runyard/train".into(), state, description: "text".into(), link: None }
}
