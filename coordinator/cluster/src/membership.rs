//! The leader's membership reconciler: keeps the Raft configuration in line with the peers in the
//! replicated state.

use std::time::Duration;

use runyard_agents::service::welcome_message;
use runyard_consensus::{MembershipChange, PeerId, ProposeError};
use runyard_leader::membership::{allows_two_voters, joined_replacement_peers, replaced_peers};
use runyard_replication::ReplicatedState;
use runyard_state::Command;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::admin::is_reachable;
use crate::context::ClusterContext;

/// Minimum interval between passes.
const INTERVAL: Duration = Duration::from_millis(500);

/// Applies one membership change at a time, for as long as this peer is the leader.
pub async fn run(ctx: ClusterContext, stop: CancellationToken) {
    let replicated = ctx.replicated.clone();
    let mut changes = replicated.watch();
    let mut announced_addresses =
        ctx.identity.cluster_addresses(&ctx.replicated.local_view().state);

    loop {
        changes.mark_unchanged();
        let addresses = ctx.identity.cluster_addresses(&ctx.replicated.local_view().state);
        if addresses != announced_addresses {
            notify_agents(&ctx);
            announced_addresses = addresses;
        }

        remove_replaced_peers(&ctx).await;
        let allows_two =
            allows_two_voters(&replicated.local_view().state, &replicated.raft_status().members);
        replicated.consensus().allow_two_voters(allows_two);

        let due_change = next_change(&replicated);
        if due_change == Some(MembershipChange::Remove(replicated.raft_status().identity.peer)) {
            runyard_mlflow::tracking::prepare_hand_over(&ctx.tracking).await;
            // The next leader will remove this peer.
            replicated.consensus().transfer_leadership();
        } else if let Some(change) = due_change {
            let (sender, receiver) = oneshot::channel();
            let on_done =
                Box::new(move |changed: Result<_, _>| drop(sender.send(changed.map(drop))));
            replicated.consensus().change_members(change, on_done);
            match receiver.await {
                Ok(Ok(())) => tracing::info!(?change, "cluster membership changed"),
                // Another change is in progress, or is so recent that some peers may not know of
                // it.
                Ok(Err(ProposeError::Busy)) | Err(_) => {}
                Ok(Err(error)) => {
                    tracing::warn!(?change, %error, "failed to change cluster membership")
                }
            }
        }

        tokio::select! {
            // Both branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        // Keep polling while a replacement is pending: its promotion to voter does not change the
        // replicated state.
        if due_change.is_none()
            && joined_replacement_peers(&replicated.local_view().state).next().is_none()
        {
            tokio::select! {
                // Both branches are cancel-safe.
                () = stop.cancelled() => return,
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Removes each replaced peer whose replacement is in place and reachable.
async fn remove_replaced_peers(ctx: &ClusterContext) {
    let removals =
        replaced_peers(&ctx.replicated.local_view().state, &ctx.replicated.raft_status().members);
    for (successor, removal) in
        removals.into_iter().filter(|(successor, _)| is_reachable(ctx, *successor))
    {
        let peer = format!("{:016x}", removal.peer);
        match ctx.replicated.propose(Command::RemovePeer(removal)).await {
            Ok(_) => tracing::info!(peer, by = format_args!("{successor:016x}"), "peer replaced"),
            Err(error) => {
                tracing::warn!(peer, %error, "failed to remove replaced peer; will retry")
            }
        }
    }
}

/// Sends connected agents the cluster's current addresses, so that they can fail over to peers that
/// joined after them.
fn notify_agents(ctx: &ClusterContext) {
    for node in ctx.replicated.local_view().state.nodes.keys() {
        if let Some(session) = ctx.soft_state.session(node) {
            // An agent whose queue is full gets the addresses in its next session.
            let _ = session.sender.try_send(Box::new(welcome_message(
                &ctx.replicated,
                &ctx.identity,
                node,
                session.id,
            )));
        }
    }
}

/// Returns whether a peer has been removed and is also out of the Raft configuration. Until then
/// its vote may be needed, even to commit its own removal.
pub(crate) fn has_left(replicated: &ReplicatedState, peer: u64) -> bool {
    replicated.local_view().state.peers.get(&peer).is_some_and(|recorded| recorded.removed)
        && !replicated.raft_status().members.contains(PeerId(peer))
}

fn next_change(replicated: &ReplicatedState) -> Option<MembershipChange> {
    let view = replicated.local_view();
    let status = replicated.raft_status();
    let members = &status.members;
    let mut peers = view.state.peers.iter();
    peers.find_map(|(id, peer)| {
        let id = PeerId(*id);
        match (peer.removed, members.contains(id)) {
            (true, true) => Some(MembershipChange::Remove(id)),
            // The address is empty until the peer has announced itself.
            (false, false) if !peer.address.is_empty() => Some(MembershipChange::Add(id)),
            (true | false, _) => None,
        }
    })
}
