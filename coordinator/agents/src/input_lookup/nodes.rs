//! Chooses the nodes to ask in a lookup. The node that will run the stage is not known yet.
//!
//! For data on a file server or in a registry, any node that could run the stage may answer. For
//! data on local disks, all such nodes must agree, or for undeclared host data all that have it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_leader::scheduling::placement::feasible_nodes;
use runyard_leader::scheduling::pools::can_provide_node;
use runyard_pipeline::git_requirements::is_commit;
use runyard_proto::agent::{SurveyReport, SurveyRequest, to_agent};
use runyard_state::entity::TokenKind;
use runyard_types::{Arch, Digest, NodeName};
use tokio::time::Instant;

use super::{FingerprintSubject, InputFingerprint, InputLookupContext, LookupQuery, git};

/// Timeout between an agent's progress reports, which it sends every two seconds.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(15);
/// After a node fails a mount lookup, another node is tried only within this time from the start.
/// If the file server is down, every node would block on it.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to retry an unreachable or rate-limiting registry or git server, on each node in turn.
/// A transient error should not fail a run after hours of work.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(300);
/// Delay between rounds of registry retries.
const RETRY_ROUND_DELAY: Duration = Duration::from_secs(10);
/// Polling interval while waiting for an agent to connect.
const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval while waiting for a node, without which a stage with an image or a git
/// requirement cannot start.
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new leader waits for the first report of an autoscaler.
const POOL_REPORT_TIMEOUT_MS: u64 = 30_000;
/// Maximum number of nodes asked about one subject.
const NODES_MAX: usize = 64;
const NO_NODE: &str = "no node that provides it and could run the stage is accepting work";

/// Whether a node's agent can be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AgentAvailability {
    Connected,
    /// The node is considered healthy, and its agent is expected to connect soon.
    Connecting,
}

/// One node's lookup result.
#[derive(Debug, Clone)]
struct NodeFingerprint {
    digest: Digest,
    /// The commit ID of a git requirement; empty for a mount or an image.
    commit: String,
    /// Whether the data is on a file server or in a registry, so that other nodes would get the
    /// same digest.
    shared: bool,
}

/// The reason a lookup failed on one node.
#[derive(Debug, Clone)]
struct LookupFailure {
    /// The message for users.
    reason: String,
    /// Whether the failure is transient.
    is_transient: bool,
}

/// Returns the fingerprint that the subject has on every node that could run the stages, or a
/// message for users that says why it is unknown.
pub(super) async fn look_up_input_fingerprint(
    ctx: &InputLookupContext,
    query: &LookupQuery,
) -> Result<InputFingerprint, String> {
    let started_at = Instant::now();
    let is_remote =
        matches!(query.subject, FingerprintSubject::Image(_) | FingerprintSubject::Git(_));
    let retry_timeout = if is_remote { REGISTRY_TIMEOUT } else { OTHER_NODES_TIMEOUT };

    let mut tried_nodes = BTreeSet::new();
    let mut best_failure: Option<LookupFailure> = None;
    let (first_node, fingerprint) = loop {
        let nodes = candidates(ctx, query);
        let mut connected =
            nodes.iter().filter(|(_, availability)| **availability == AgentAvailability::Connected);
        let next_node = connected
            .find(|(node, _)| tried_nodes.len() < NODES_MAX && !tried_nodes.contains(*node));
        let has_time_left = started_at.elapsed() < retry_timeout;
        match next_node {
            Some((node, _)) if tried_nodes.is_empty() || has_time_left => {
                match look_up_on_node(ctx, &query.subject, node).await {
                    Ok(Some(fingerprint)) => break (node.clone(), fingerprint),
                    Ok(None) => {}
                    Err(failure) => {
                        ctx.fingerprint_lookups.record_failure(query, &failure.reason);
                        // A definite answer from the registry takes precedence over another node's
                        // transient failure to reach it.
                        if !failure.is_transient
                            || best_failure.as_ref().is_none_or(|previous| previous.is_transient)
                        {
                            best_failure = Some(failure);
                        }
                    }
                }
                tried_nodes.insert(node.clone());
            }
            None if is_remote
                && has_time_left
                && best_failure.as_ref().is_some_and(|previous| previous.is_transient) =>
            {
                tokio::time::sleep(RETRY_ROUND_DELAY).await;
                tried_nodes.clear();
            }
            None if tried_nodes.is_empty()
                && nodes
                    .values()
                    .any(|availability| *availability == AgentAvailability::Connecting) =>
            {
                tokio::time::sleep(AGENT_POLL_INTERVAL).await;
            }
            None if nodes.is_empty() && (is_remote || awaits_pool(ctx, query)) => {
                tokio::time::sleep(NODE_POLL_INTERVAL).await;
            }
            Some(_) | None => {
                return Err(
                    best_failure.map_or_else(|| NO_NODE.to_owned(), |failure| failure.reason)
                );
            }
        }
    };

    let digest = match best_failure {
        _ if fingerprint.shared => fingerprint.digest,
        Some(failure) if !failure.is_transient => return Err(failure.reason),
        // `verify_digest_on_all_nodes` retries the nodes that failed transiently.
        _ => verify_digest_on_all_nodes(ctx, query, &first_node, fingerprint.digest).await?,
    };

    let view = ctx.replicated.local_view();
    let arch = view.state.nodes.get(&first_node).and_then(|node| Arch::of_platform(&node.platform));
    Ok(InputFingerprint { digest, commit: fingerprint.commit, arch })
}

/// Returns whether an autoscaler will start a node that could answer, or has yet to tell this leader.
fn awaits_pool(ctx: &InputLookupContext, query: &LookupQuery) -> bool {
    let view = ctx.replicated.local_view();
    let is_unknown = ctx.soft_state.leadership_age_ms() < POOL_REPORT_TIMEOUT_MS
        && view.state.tokens.values().any(|it| it.kind == TokenKind::Pool && !it.revoked);
    is_unknown || can_provide_node(&ctx.soft_state.pools(), &view.state, &query.demand)
}

/// Returns `digest` if all other candidate nodes find the same digest on their local disks.
async fn verify_digest_on_all_nodes(
    ctx: &InputLookupContext,
    query: &LookupQuery,
    first_node: &NodeName,
    digest: Digest,
) -> Result<Digest, String> {
    let nodes = loop {
        let nodes = candidates(ctx, query);
        if nodes.len() > NODES_MAX {
            let count = nodes.len();
            return Err(format!("it is on the local disks of {count} nodes, too many to query"));
        }
        // An agent that never connects does not block this for long: the liveness monitor soon
        // marks its node unreachable.
        if nodes.values().all(|availability| *availability == AgentAvailability::Connected) {
            break nodes;
        }
        tokio::time::sleep(AGENT_POLL_INTERVAL).await;
    };

    let other_nodes = nodes.keys().filter(|node| *node != first_node);
    let look_up = |node| async move { (node, look_up_on_node(ctx, &query.subject, node).await) };
    let mut lookups: FuturesUnordered<_> = other_nodes.map(look_up).collect();
    while let Some((node, result)) = lookups.next().await {
        if result.map_err(|failure| failure.reason)?.is_none_or(|found| found.digest == digest) {
            continue;
        }

        let difference = match query.subject {
            FingerprintSubject::Mount { .. } => "its contents differ",
            FingerprintSubject::HostData { .. } => "its files or their timestamps differ",
            FingerprintSubject::Image(_) => "the image differs",
            FingerprintSubject::Git(_) => "the commit differs",
        };
        let mut reason = format!("{difference} between node {node} and node {first_node}");
        // `content` says whether the fingerprint hashes the files' contents or only their metadata.
        if matches!(query.subject, FingerprintSubject::Mount { content: false, .. }) {
            reason.push_str(
                " (with `digest: true`, copies that differ only in timestamps are equal)",
            );
        }
        return Err(reason);
    }
    Ok(digest)
}

/// Returns the nodes that could run the stage, with the availability of their agents.
fn candidates(
    ctx: &InputLookupContext,
    query: &LookupQuery,
) -> BTreeMap<NodeName, AgentAvailability> {
    let availability_of = |node: &NodeName| {
        let session = ctx.soft_state.session(node).filter(|session| !session.sender.is_closed());
        match session {
            Some(_) => AgentAvailability::Connected,
            None => AgentAvailability::Connecting,
        }
    };

    let nodes = feasible_nodes(&ctx.replicated.local_view().state, &query.demand);
    nodes
        .into_iter()
        .map(|node| {
            let availability = availability_of(&node);
            (node, availability)
        })
        .collect()
}

/// Returns `None` if the subject is host data that the node lacks.
async fn look_up_on_node(
    ctx: &InputLookupContext,
    subject: &FingerprintSubject,
    node: &NodeName,
) -> Result<Option<NodeFingerprint>, LookupFailure> {
    let failure = |reason, is_transient| LookupFailure { reason, is_transient };
    let disconnected =
        || failure(format!("the agent on node {node} disconnected during the lookup"), true);

    // The agent protocol calls a lookup a survey.
    let mut lookup_request = SurveyRequest::default();
    match subject {
        FingerprintSubject::Mount { project, path, content, listing } => {
            if let Some(listing) = listing {
                // The node could run the stage, and must read the manifest before it has any work.
                ctx.soft_state.grant_project(node, project);
                lookup_request.listing = listing.to_string();
            }
            lookup_request.project = project.to_string();
            lookup_request.path = path.clone();
            lookup_request.content = *content;
        }
        FingerprintSubject::HostData { project, path } => {
            lookup_request.project = project.to_string();
            lookup_request.path = path.clone();
            lookup_request.is_host_data = true;
        }
        FingerprintSubject::Image(image) => lookup_request.image = image.to_string(),
        FingerprintSubject::Git(subject) => {
            let lookup = git::build_lookup_request(ctx, subject, node).await.map_err(|status| {
                failure(status.message().to_owned(), status.code() == tonic::Code::Unavailable)
            })?;
            let (project, _) = &subject.run;
            lookup_request.project = project.to_string();
            lookup_request.git = Some(lookup);
        }
    }

    // A ticket matches the agent's reports to this request.
    let request = |ticket| to_agent::Message::Survey(SurveyRequest { ticket, ..lookup_request });
    let mut ticket = ctx
        .fingerprint_lookups
        .tickets
        .send_request(&ctx.soft_state, node, request)
        .await
        .ok_or_else(disconnected)?;
    loop {
        let report = match tokio::time::timeout(PROGRESS_TIMEOUT, ticket.responses.recv()).await {
            Ok(Some(report)) => report,
            Ok(None) | Err(_) => return Err(disconnected()),
        };

        let SurveyReport {
            digest,
            refused: refusal,
            files,
            bytes,
            shared,
            passing: is_transient,
            commit,
            is_absent,
            ..
        } = report;
        if is_absent {
            return Ok(None);
        }
        if !refusal.is_empty() {
            return Err(failure(format!("on node {node}: {refusal}"), is_transient));
        }
        if !commit.is_empty() {
            // The agent echoes an abbreviated commit ID, which no ref lists.
            if !is_commit(&format!("{commit:0<40}")) {
                return Err(failure(format!("node {node} returned an invalid commit ID"), false));
            }
            let digest = Digest::of(commit.as_bytes());
            return Ok(Some(NodeFingerprint { digest, commit, shared: true }));
        }
        if !digest.is_empty() {
            let digest = Digest::parse(&digest);
            let digest = digest.map_err(|error| failure(format!("on node {node}: {error}"), false));
            return digest.map(|digest| Some(NodeFingerprint { digest, commit, shared }));
        }
        tracing::debug!(%node, %subject, files, bytes, "input lookup still in progress");
    }
}
