//! Strict local mocks of GitHub, GitLab and an identity provider, and a webhook receiver.
//!
//! [`MockForge`] serves one private repository, by API and by git, and enforces the limits that the
//! real forge documents. It shares no code with the clients that it tests. Every method blocks and
//! panics on misuse. The servers listen on loopback, on threads of their own, until dropped.

mod git;
mod github;
mod github_app;
mod gitlab;
mod gitlab_pipelines;
mod identity_provider;
mod identity_vendors;
mod mock;
mod receiver;
mod routing;
mod server;
mod state;

pub use github_app::MockApp;
pub use gitlab_pipelines::MockPipelineKind;
pub use identity_provider::MockIdentityProvider;
pub use identity_vendors::{MockAccount, MockVendor};
pub use mock::MockForge;
pub use receiver::WebhookReceiver;
pub use server::RecordedRequest;
pub use state::{MockComment, MockKind, MockPullRequest, MockStatus, TOKEN_USER};
