//! Resolves a git requirement to its commit at the coordinator's request.
//!
//! The protocol calls this a survey. In its report, `ticket` identifies the request, `refused` is
//! the error message, and `passing` marks the error as transient. A report with neither commit nor
//! error means that the lookup still runs.

use std::path::PathBuf;
use std::time::Duration;

use runyard_pipeline::git_requirements::split_key;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{GitLookup, Secret, SurveyReport};
use runyard_runtime::Account;
use runyard_runtime::git_refs::GitRefQuery;
use runyard_transport::task::blocking;
use tokio_util::sync::CancellationToken;

use crate::client::AgentChannels;
use crate::fault::WorkerFailure;

/// Timeout for one `git ls-remote`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress reports to the coordinator while the server has not responded.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the lookup and reports the result. `user` is the stage user and its home directory; `None`
/// means the agent's own user.
pub(super) async fn handle(
    channels: &AgentChannels,
    ticket: String,
    lookup: GitLookup,
    user: Option<(Account, PathBuf)>,
) {
    // The requirement has the form `URL@REF`.
    let (url, name) = split_key(&lookup.requirement);
    let pair = |secret: Secret| (secret.name, String::from_utf8_lossy(&secret.value).into_owned());
    let query = GitRefQuery {
        url: url.to_owned(),
        ref_name: name.to_owned(),
        secrets: lookup.secrets.into_iter().map(pair).collect(),
        user,
        // The requirement may come from a fork's pull request.
        is_trusted: !lookup.fork,
        timeout: TIMEOUT,
    };

    // Kill git however this function exits.
    let cancel = CancellationToken::new();
    let _cancel_on_exit = cancel.clone().drop_guard();
    let mut resolved = blocking(move || query.resolve(|| cancel.is_cancelled()));

    let mut client = AgentClient::new(channels.unary());
    loop {
        let result = tokio::time::timeout(PROGRESS_INTERVAL, &mut resolved).await.ok();
        let is_finished = result.is_some();
        let mut report = SurveyReport { ticket: ticket.clone(), ..SurveyReport::default() };
        match result {
            None => {}
            Some(Ok(Ok(commit))) => report.commit = commit,
            Some(Ok(Err(error))) => {
                report.refused = error.message;
                report.passing = error.is_transient;
            }
            Some(Err(error)) => {
                report.refused = WorkerFailure::from(error).reason;
                report.passing = true;
            }
        }

        match client.surveyed(report).await {
            // `unwanted` means that nobody waits for the result any more.
            Ok(response) if !is_finished && !response.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report the commit of a git requirement");
                return;
            }
        }
    }
}
