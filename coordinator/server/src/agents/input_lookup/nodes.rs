//! Chooses the nodes to ask in a lookup. The node that will run the stage is not known yet.
//!
//! For data on a file server or in a registry, any node that could run the stage may answer. For
//! data on local disks, all such nodes must agree.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_leader::scheduling::placement::{cluster, emptied};
use runyard_leader::soft_state::AgentCapabilities;
use runyard_pipeline::git_requirements::is_commit;
use runyard_proto::agent::{SurveyReport, SurveyRequest, to_agent};
use runyard_scheduler::{ClusterSnapshot, Demand, PassOptions, schedule};
use runyard_state::State;
use runyard_types::{Arch, Digest, NodeName};
use tokio::time::Instant;

use super::{FingerprintSubject, InputFingerprint, LookupQuery, git};
use crate::agents::context::InputLookupContext;

/// Timeout between an agent's progress reports, which it sends every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// After a node fails a mount lookup, another node is tried only within this time from the start.
/// If the file server is down, every node would block on it.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to retry an unreachable or rate-limiting registry or git server, on each node in turn.
/// A transient error should not fail a run after hours of work.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(300);
/// Delay between rounds of registry retries.
const ROUND_AFTER: Duration = Duration::from_secs(10);
/// Polling interval while waiting for an agent to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval while waiting for a node, without which a stage with an image or a git
/// requirement cannot start.
const NODE_AWAITED: Duration = Duration::from_secs(2);
/// Maximum number of nodes asked about one subject.
const NODES_MAX: usize = 64;

/// Whether a node's agent can be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AgentAvailability {
    Open,
    /// The node is considered healthy, and its agent is expected to connect soon.
    Awaited,
    /// The agent's version is too old to support lookups.
    Earlier,
}

/// One node's lookup result.
#[derive(Debug, Clone)]
struct NodeFingerprint {
    digest: Digest,
    /// The commit ID of a git requirement.
    commit: String,
    /// Whether the data is on a file server or in a registry, so that other nodes would get the
    /// same digest.
    shared: bool,
}

/// The reason a lookup failed on one node.
#[derive(Debug, Clone)]
struct LookupFailure {
    /// The message for users.
    why: String,
    /// Whether the failure is transient.
    passing: bool,
}

/// Returns the fingerprint that the subject has on every node that could run the stages, or a
/// message for users that says why it is unknown.
pub(super) async fn look_up_input_fingerprint(
    ctx: &InputLookupContext,
    question: &LookupQuery,
) -> Result<InputFingerprint, String> {
    let begun = Instant::now();
    let is_remote = !matches!(question.subject, FingerprintSubject::Mount { .. });
    let others_within = if is_remote { REGISTRY_TIMEOUT } else { OTHER_NODES_TIMEOUT };
    let mut asked = BTreeSet::new();
    let mut refused: Option<LookupFailure> = None;
    let (first, found) = loop {
        let nodes = candidates(ctx, question);
        let mut open = nodes.iter().filter(|(_, link)| **link == AgentAvailability::Open);
        let next = open.find(|(node, _)| asked.len() < NODES_MAX && !asked.contains(*node));
        let is_time_left = begun.elapsed() < others_within;
        match next {
            Some((node, _)) if asked.is_empty() || is_time_left => {
                match ask(ctx, &question.subject, node).await {
                    Ok(found) => break (node.clone(), found),
                    Err(why) => {
                        // A definite answer from the registry takes precedence over another node's
                        // transient failure to reach it.
                        if !why.passing || refused.as_ref().is_none_or(|one| one.passing) {
                            refused = Some(why);
                        }
                    }
                }
                asked.insert(node.clone());
            }
            None if is_remote
                && is_time_left
                && refused.as_ref().is_some_and(|one| one.passing) =>
            {
                tokio::time::sleep(ROUND_AFTER).await;
                asked.clear();
            }
            None if asked.is_empty()
                && nodes.values().any(|link| *link == AgentAvailability::Awaited) =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            None if nodes.is_empty() && is_remote => {
                tokio::time::sleep(NODE_AWAITED).await;
            }
            Some(_) | None => {
                return Err(refused.map_or_else(|| no_node_reason(&nodes), |refused| refused.why));
            }
        }
    };
    let digest = match refused {
        _ if found.shared => found.digest,
        Some(refused) if !refused.passing => return Err(refused.why),
        // `verify_digest_on_all_nodes` retries the nodes that failed transiently.
        _ => verify_digest_on_all_nodes(ctx, question, &first, found.digest).await?,
    };
    let view = ctx.replicated.local_view();
    let arch = view.state.nodes.get(&first).and_then(|node| Arch::of_platform(&node.platform));
    Ok(InputFingerprint { digest, commit: found.commit, arch })
}

/// Returns `digest` if all other candidate nodes find the same digest on their local disks.
async fn verify_digest_on_all_nodes(
    ctx: &InputLookupContext,
    question: &LookupQuery,
    first: &NodeName,
    digest: Digest,
) -> Result<Digest, String> {
    let nodes = loop {
        let nodes = candidates(ctx, question);
        if nodes.len() > NODES_MAX {
            let count = nodes.len();
            return Err(format!("it is on the local disks of {count} nodes, too many to query"));
        }
        if nodes.values().any(|link| *link == AgentAvailability::Earlier) {
            return Err(no_node_reason(&nodes));
        }
        // An agent that never connects does not block this for long: the liveness monitor soon
        // marks its node unreachable.
        if nodes.values().all(|link| *link == AgentAvailability::Open) {
            break nodes;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let others = nodes.keys().filter(|node| *node != first);
    let answer = |node| async move { (node, ask(ctx, &question.subject, node).await) };
    let mut answers: FuturesUnordered<_> = others.map(answer).collect();
    while let Some((node, answer)) = answers.next().await {
        if answer.map_err(|refused| refused.why)?.digest == digest {
            continue;
        }
        let is = match question.subject {
            FingerprintSubject::Mount { .. } => "its contents differ",
            FingerprintSubject::Image(_) => "the image differs",
            FingerprintSubject::Git(_) => "the commit differs",
        };
        let mut why = format!("{is} between node {node} and node {first}");
        if matches!(question.subject, FingerprintSubject::Mount { content: false, .. }) {
            why.push_str(" (with `digest: true`, copies that differ only in timestamps are equal)");
        }
        return Err(why);
    }
    Ok(digest)
}

/// Returns a message explaining why `nodes` cannot answer the lookup.
fn no_node_reason(nodes: &BTreeMap<NodeName, AgentAvailability>) -> String {
    let earlier = nodes.iter().find(|(_, link)| **link == AgentAvailability::Earlier);
    match earlier {
        None => "no node that provides it and could run the stage is accepting work".to_owned(),
        Some((name, _)) => {
            format!("the agent on node {name} is too old to inspect it; upgrade the agent")
        }
    }
}

/// Returns the nodes that could run the stage, with the availability of their agents.
fn candidates(
    ctx: &InputLookupContext,
    question: &LookupQuery,
) -> BTreeMap<NodeName, AgentAvailability> {
    let supports = |can: AgentCapabilities| match question.subject {
        FingerprintSubject::Git(_) => can.new_pipelines,
        FingerprintSubject::Mount { .. } | FingerprintSubject::Image(_) => can.survey,
    };
    let link = |node: &NodeName| {
        let session = ctx.live.session(node).filter(|session| !session.send.is_closed());
        match session {
            Some(session) if supports(session.capabilities) => AgentAvailability::Open,
            Some(_) => AgentAvailability::Earlier,
            None => AgentAvailability::Awaited,
        }
    };
    let nodes = feasible_nodes(&ctx.replicated.local_view().state, &question.demand);
    let linked = nodes.into_iter().map(|node| {
        let link = link(&node);
        (node, link)
    });
    linked.collect()
}

/// Returns the nodes on which the scheduler would place a task with `demand` if they were idle.
fn feasible_nodes(state: &State, demand: &Demand) -> Vec<NodeName> {
    // Each worker of a gang reads from its own node, so consider nodes individually.
    let demand = Demand { nodes: 1, ..demand.clone() };
    let limits = PassOptions { reasons: false, ..PassOptions::default() };
    let takes_it = |alone: &ClusterSnapshot| {
        !schedule(alone, std::slice::from_ref(&demand), &limits).placements.is_empty()
    };
    let nodes = emptied(cluster(state)).nodes.into_iter();
    let alone = nodes.map(|node| ClusterSnapshot {
        nodes: BTreeMap::from([node]),
        ..ClusterSnapshot::default()
    });
    alone.filter(takes_it).flat_map(|alone| alone.nodes.into_keys()).collect()
}

async fn ask(
    ctx: &InputLookupContext,
    subject: &FingerprintSubject,
    node: &NodeName,
) -> Result<NodeFingerprint, LookupFailure> {
    let refusal = |why, passing| LookupFailure { why, passing };
    let away = || refusal(format!("the agent on node {node} disconnected during the lookup"), true);
    let mut wanted = SurveyRequest::default();
    match subject {
        FingerprintSubject::Mount { project, path, content } => {
            wanted.project = project.to_string();
            (wanted.path, wanted.content) = (path.clone(), *content);
        }
        FingerprintSubject::Image(image) => wanted.image = image.to_string(),
        FingerprintSubject::Git(subject) => {
            let lookup = git::request(ctx, subject, node).await.map_err(|status| {
                refusal(status.message().to_owned(), status.code() == tonic::Code::Unavailable)
            })?;
            (wanted.project, wanted.git) = (subject.run.0.to_string(), Some(lookup));
        }
    }
    let request = |ticket| to_agent::Message::Survey(SurveyRequest { ticket, ..wanted });
    let mut ticket = ctx.surveys.tickets.ask(&ctx.live, node, request).await.ok_or_else(away)?;
    loop {
        let report = match tokio::time::timeout(SILENCE_MAX, ticket.parts.recv()).await {
            Ok(Some(report)) => report,
            Ok(None) | Err(_) => return Err(away()),
        };
        let SurveyReport { digest, refused, files, bytes, shared, passing, commit, .. } = report;
        if !refused.is_empty() {
            return Err(refusal(format!("on node {node}: {refused}"), passing));
        }
        if !commit.is_empty() {
            // The agent echoes an abbreviated commit ID, which no ref lists.
            if !is_commit(&format!("{commit:0<40}")) {
                return Err(refusal(format!("node {node} returned an invalid commit ID"), false));
            }
            let digest = Digest::of(commit.as_bytes());
            return Ok(NodeFingerprint { digest, commit, shared: true });
        }
        if !digest.is_empty() {
            let digest = Digest::parse(&digest);
            let digest = digest.map_err(|error| refusal(format!("on node {node}: {error}"), false));
            return digest.map(|digest| NodeFingerprint { digest, commit, shared });
        }
        tracing::debug!(%node, %subject, files, bytes, "input lookup still in progress");
    }
}
