//! Clients of GitHub, GitLab and Gitea, and incoming and outgoing webhooks.
//!
//! Nothing here sleeps, and only a GitHub App's revoked token causes a retry.
//! A [`ForgeError`] tells the caller whether and when to try again.
//! A token is sent only to the origin of its API, and appears in no error.

mod api;
mod error;
mod forge;
mod location;
mod model;
mod notify;
mod pages;
mod rate_limit;
mod signature;
mod text;
mod tls;
pub mod transport;
mod wire;

pub use error::ForgeError;
pub use forge::{Forge, GitLabPipeline};
pub use location::{default_api_url, guess_forge};
pub use model::{Comment, CommitStatus, ForgeKind, PullRequest, StatusState};
pub use notify::{escape_slack, send_signed_webhook, send_slack};
pub use signature::{WebhookError, verify_webhook};
