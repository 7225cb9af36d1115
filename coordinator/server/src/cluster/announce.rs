//! Announces this peer's addresses and version to the cluster.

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

use super::membership::has_left;
use super::raft_transport::PeerTransport;

/// Retry interval. A leader may have to be elected first.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for one peer's response.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Announces this peer until the replicated state has its current details, and keeps the address
/// book in sync with that state.
pub(crate) async fn announce(
    links: PeerTransport,
    replicated: ReplicatedState,
    group: Arc<ClusterIdentity>,
    stop: CancellationToken,
) {
    let (own, addresses) = (links.own().clone(), group.addresses.clone());
    let version = VERSION.to_owned();
    let mut changes = replicated.watch();
    loop {
        changes.mark_unchanged();
        let view = replicated.local_view();
        let members = replicated.status().members;
        links.book().take(view.state.peers.iter(), |peer| members.has(PeerId(peer)));
        let known = view.state.peers.get(&own.peer);
        if known.is_some_and(|known| known.removed) {
            tracing::error!(
                "this coordinator is being removed from the cluster; once `runyard cluster remove` returns, \
                 stop it and delete its directory"
            );
            drop(view);
            return leave(&links, &replicated, &stop).await;
        }
        // A halted peer that has since installed the cluster's state is healthy again, and
        // announces that.
        let is_told = known.is_some_and(|known| {
            known.halted_at == 0
                && (&known.address, &known.addresses, &known.version, known.max_state_version())
                    == (&own.address, &addresses, &version, STATE_VERSION)
        });
        drop(view);
        if !is_told {
            let command = SetPeer {
                peer: own.peer,
                address: own.address.clone(),
                addresses: addresses.clone(),
                version: version.clone(),
                state_version: STATE_VERSION,
            };
            tell(&links, &replicated, command).await;
        }
        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
        if is_told {
            tokio::select! {
                () = stop.cancelled() => return,
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Waits until this peer is out of the Raft configuration. If it never receives that change, other
/// peers tell it.
async fn leave(links: &PeerTransport, replicated: &ReplicatedState, stop: &CancellationToken) {
    while !has_left(replicated, links.own().peer) {
        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = links.left().cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
    links.note_left();
}

/// Delivers the announcement to the leader: proposes it locally, and otherwise tries each peer in
/// turn.
async fn tell(links: &PeerTransport, replicated: &ReplicatedState, command: SetPeer) {
    let own = command.peer;
    let SetPeer { address, addresses, version, state_version, .. } = command.clone();
    if replicated.propose(Command::SetPeer(command)).await.is_ok() {
        return;
    }
    let announcement = Announcement { address, addresses, version, state_version };
    for (peer, address) in links.book().all() {
        if peer == own {
            continue;
        }
        let Ok(channel) = links.channel_to(&address) else { continue };
        let request = retry::request(announcement.clone(), ANSWER_MAX);
        match PeerClient::new(channel).announce(request).await {
            Ok(_) => return,
            Err(status) => {
                tracing::info!(%address, %status, "failed to send announcement to peer")
            }
        }
    }
}
