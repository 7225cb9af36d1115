//! Resolves a git requirement to its commit at the coordinator's request.

use std::path::PathBuf;
use std::time::Duration;

use runyard_pipeline::git_requirements::split_key;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{GitLookup, Secret, SurveyReport};
use runyard_runtime::Account;
use runyard_runtime::git_refs::GitRefQuery;
use tokio_util::sync::CancellationToken;

use crate::client::AgentChannels;
use crate::fault::blocking;

/// Timeout for one `git ls-remote`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress reports to the coordinator while the server has not responded.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the lookup as `user`, who is given with a home directory, and reports the result.
pub(super) async fn handle(
    channels: &AgentChannels,
    ticket: String,
    lookup: GitLookup,
    user: Option<(Account, PathBuf)>,
) {
    let (url, name) = split_key(&lookup.requirement);
    let pair = |secret: Secret| (secret.name, String::from_utf8_lossy(&secret.value).into_owned());
    let query = GitRefQuery {
        url: url.to_owned(),
        name: name.to_owned(),
        secrets: lookup.secrets.into_iter().map(pair).collect(),
        user,
        is_trusted: !lookup.fork,
        timeout: TIMEOUT,
    };
    // Kill git however this function exits.
    let over = CancellationToken::new();
    let _ends = over.clone().drop_guard();
    let mut resolved = std::pin::pin!(blocking(move || Ok(query.resolve(|| over.is_cancelled()))));
    let mut client = AgentClient::new(channels.unary());
    loop {
        let answer = tokio::time::timeout(PROGRESS_INTERVAL, &mut resolved).await.ok();
        let is_over = answer.is_some();
        let mut report = SurveyReport { ticket: ticket.clone(), ..SurveyReport::default() };
        match answer {
            None => {}
            Some(Ok(Ok(commit))) => report.commit = commit,
            Some(Ok(Err(error))) => {
                (report.refused, report.passing) = (error.message, error.is_transient)
            }
            Some(Err(fault)) => (report.refused, report.passing) = (fault.reason, true),
        }
        match client.surveyed(report).await {
            Ok(done) if !is_over && !done.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report the commit of a git requirement");
                return;
            }
        }
    }
}
