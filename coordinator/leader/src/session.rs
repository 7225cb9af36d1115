//! Checks whether an agent may open a session.

use runyard_proto::agent::{Hello, RevisionReport};
use runyard_types::{DeploymentName, NodeName, ProjectName};
use tonic::Status;

use crate::soft_state::RevisionKey;

/// Checks that a cluster at `generation`, whose log ends at index `last_index`, may control the node.
/// Each restore from a backup starts a new generation.
///
/// # Errors
/// Fails if the node has acted on a later generation or log index than this cluster has.
pub fn check_may_open_session(
    node: &NodeName,
    hello: &Hello,
    generation: u64,
    last_index: u64,
) -> Result<(), Status> {
    if hello.generation > generation {
        return Err(Status::failed_precondition(format!(
            "node {node} has already acted on generation {}, but this cluster is at generation \
             {generation}: the cluster was restored from an older state",
            hello.generation
        )));
    }

    if hello.generation == generation && hello.index > last_index {
        return Err(Status::failed_precondition(format!(
            "node {node} has already acted on entry {} of generation {generation}, but this cluster's log \
             ends at {last_index}: the coordinator's data was lost or rolled back to an older state. The \
             node's workers keep running; restore the coordinator's newest data, or create a new cluster \
             and join the node to it",
            hello.index
        )));
    }
    Ok(())
}

/// Returns the key of the revision that a gateway's report is about.
pub(crate) fn revision_key(report: &RevisionReport) -> Option<RevisionKey> {
    let project = ProjectName::new(&report.project).ok()?;
    Some((project, DeploymentName::new(&report.deployment).ok()?, report.revision))
}
