//! Telling the group where this peer is.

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

/// Between two tries; a leader may have to be elected first.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// What one peer gets for its answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Goes on until the state has this peer as it is now; then keeps the book at what the state says of others.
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
                "this coordinator leaves its group; once `runyard cluster remove` has answered, stop it, and remove its directory"
            );
            drop(view);
            return leave(&links, &replicated, &stop).await;
        }
        // One that was halted and has taken over the others' state since is well again.
        let is_told = known.is_some_and(|known| {
            known.halted_at == 0
                && (&known.address, &known.addresses, &known.version, known.known_version())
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
            // All cancel-safe: a token, a clock and a value that is observed.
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

/// Waits until raft does without this peer. It may not hear of it any more; then others say so.
async fn leave(links: &PeerTransport, replicated: &ReplicatedState, stop: &CancellationToken) {
    while !has_left(replicated, links.own().peer) {
        tokio::select! {
            // All cancel-safe: tokens and a clock.
            () = stop.cancelled() => return,
            () = links.left().cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
    links.note_left();
}

/// The leader hears it, whoever that is.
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
                tracing::info!(%address, %status, "a peer does not take the announcement")
            }
        }
    }
}
