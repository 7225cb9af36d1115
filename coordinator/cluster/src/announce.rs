//! Announces this peer's addresses and version to the cluster.
//!
//! A peer's `address` is for other coordinators, and its `addresses` are for users and agents.

use std::sync::Arc;
use std::time::Duration;

use runyard_consensus::PeerId;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::peer::Announcement;
use runyard_proto::peer::peer_client::PeerClient;
use runyard_replication::ReplicatedState;
use runyard_state::{Command, STATE_VERSION, SetPeer};
use runyard_support::VERSION;
use runyard_transport::retry;
use tokio_util::sync::CancellationToken;

use crate::membership::has_left;
use crate::raft_transport::PeerTransport;

/// Retry interval. A leader may have to be elected first.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for one peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Announces this peer until the replicated state has its current details, and keeps the address
/// book in sync with that state.
pub async fn announce(
    transport: PeerTransport,
    replicated: ReplicatedState,
    cluster: Arc<ClusterIdentity>,
    stop: CancellationToken,
) {
    let local_peer = transport.local_peer().clone();
    let addresses = cluster.addresses.clone();
    let version = VERSION.to_owned();
    let mut changes = replicated.watch();

    loop {
        changes.mark_unchanged();
        let view = replicated.local_view();
        let members = replicated.raft_status().members;
        transport
            .address_book()
            .update_from_peers(view.state.peers.iter(), |peer| members.contains(PeerId(peer)));

        let recorded = view.state.peers.get(&local_peer.peer);
        if recorded.is_some_and(|recorded| recorded.removed) {
            tracing::error!(
                "this coordinator is being removed from the cluster; once `runyard cluster remove` returns, \
                 stop it and delete its directory"
            );
            drop(view);
            return wait_for_removal(&transport, &replicated, &stop).await;
        }

        // `halted_at` is the log index at which this peer's state diverged, or 0. A halted peer
        // that has since installed the cluster's state is healthy again, and announces that.
        let is_announced = recorded.is_some_and(|recorded| {
            recorded.halted_at == 0
                && (
                    &recorded.address,
                    &recorded.addresses,
                    &recorded.version,
                    recorded.max_state_version(),
                ) == (&local_peer.address, &addresses, &version, STATE_VERSION)
        });
        drop(view);
        if !is_announced {
            let command = SetPeer {
                peer: local_peer.peer,
                address: local_peer.address.clone(),
                addresses: addresses.clone(),
                version: version.clone(),
                state_version: STATE_VERSION,
            };
            send_announcement(&transport, &replicated, command).await;
        }

        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
        if is_announced {
            tokio::select! {
                () = stop.cancelled() => return,
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Waits until this peer is out of the Raft configuration. If it never receives that change, other
/// peers tell it.
async fn wait_for_removal(
    transport: &PeerTransport,
    replicated: &ReplicatedState,
    stop: &CancellationToken,
) {
    while !has_left(replicated, transport.local_peer().peer) {
        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = transport.removal_signal().cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
    transport.record_removal();
}

/// Delivers the announcement to the leader: proposes it locally, and otherwise tries each peer in
/// turn.
async fn send_announcement(
    transport: &PeerTransport,
    replicated: &ReplicatedState,
    command: SetPeer,
) {
    let local_id = command.peer;
    let SetPeer { address, addresses, version, state_version, .. } = command.clone();
    if replicated.propose(Command::SetPeer(command)).await.is_ok() {
        return;
    }

    let announcement = Announcement { address, addresses, version, state_version };
    for (peer, address) in transport.address_book().entries() {
        if peer == local_id {
            continue;
        }
        let Ok(channel) = transport.channel_to(&address) else { continue };
        let request = retry::request_with_timeout(announcement.clone(), RESPONSE_TIMEOUT);
        match PeerClient::new(channel).announce(request).await {
            Ok(_) => return,
            Err(status) => {
                tracing::info!(%address, %status, "failed to send announcement to peer")
            }
        }
    }
}
