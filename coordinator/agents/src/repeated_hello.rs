//! Applies a hello that an agent repeats on its open session because its inventory has changed.

use std::net::IpAddr;

use runyard_leader::reports::convert;
use runyard_proto::agent::Hello;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::Command;
use runyard_state::entity::Liveness;
use runyard_types::NodeName;
use tonic::Status;

use crate::context::SessionContext;

/// Stores the node's new inventory. After an error the caller must end the session, so that the
/// agent reports the inventory in a new one.
pub(crate) async fn apply(
    ctx: &SessionContext,
    node: &NodeName,
    hello: &Hello,
    peer_ip: Option<IpAddr>,
) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    // The command makes the node ready. A lost node may return only in a new session, in which it
    // no longer renews the leases of replaced workers.
    if view.state.nodes.get(node).is_none_or(|stored| stored.liveness != Liveness::Ready) {
        return Err(Status::failed_precondition("the node is not ready"));
    }

    let command = convert::node_hello(&view.state, node.clone(), hello, peer_ip)?;
    ctx.replicated.propose(Command::NodeHello(Box::new(command))).await.map_err(proposal_status)?;
    ctx.soft_state.wake_controllers();
    Ok(())
}
