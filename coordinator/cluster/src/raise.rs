//! Raises an older state to the version that a leader needs before it serves.

use runyard_replication::{ProposalError, ReplicatedState};
use runyard_state::entity::{Peer, ReleaseVersion};
use runyard_state::{Command, OLDEST_SERVED_VERSION, STATE_VERSION, SetPeer, SetVersion, State};
use runyard_support::VERSION;

/// The first release that leaves collection off after the raise.
const FIRST_WITH_COLLECTION_SWITCH: ReleaseVersion = ReleaseVersion(0, 7, 0);

/// The reason why the state cannot be raised yet.
#[derive(Debug, thiserror::Error)]
pub enum RaiseError {
    #[error("{0}")]
    OutdatedPeer(String),
    #[error("failed to raise the state to version {OLDEST_SERVED_VERSION}")]
    Proposal(#[from] ProposalError),
}

/// Raises the state to [`OLDEST_SERVED_VERSION`], unless it has that or a later one. A new cluster has
/// no need to downgrade, and gets the newest. The local view must include all committed entries.
pub async fn raise(replicated: &ReplicatedState, local_id: u64) -> Result<(), RaiseError> {
    let view = replicated.local_view();
    let state = &view.state;
    if state.version >= OLDEST_SERVED_VERSION {
        return Ok(());
    }
    if let Some(message) = outdated_peer_message(state, local_id) {
        return Err(RaiseError::OutdatedPeer(message));
    }

    // These commands share one entry, so no crash or change of leader leaves only some applied.
    let mut commands = Vec::new();
    // This coordinator may not have announced itself yet, and a standalone one never does.
    if let Some(own) = state.peers.get(&local_id).filter(|own| is_started_member(own)) {
        commands.push(Command::SetPeer(SetPeer {
            peer: local_id,
            address: own.address.clone(),
            addresses: own.addresses.clone(),
            version: VERSION.to_owned(),
            state_version: STATE_VERSION,
        }));
    }
    let (version, principal) = if is_new(state) {
        (STATE_VERSION, "server init")
    } else {
        (OLDEST_SERVED_VERSION, "upgrade")
    };
    commands.push(Command::SetVersion(SetVersion { version, principal: principal.to_owned() }));
    if keeps_collection_off(state) {
        commands.push(Command::turn_collection_off(principal.to_owned()));
    }

    for applied in replicated.propose_all(commands).await? {
        applied.outcome.map_err(ProposalError::from)?;
    }
    tracing::info!(from = state.version, to = version, "state version raised");
    Ok(())
}

/// Names a coordinator other than `local_id` that keeps the state from being raised, with the remedy.
pub fn outdated_peer_message(state: &State, local_id: u64) -> Option<String> {
    if state.version >= OLDEST_SERVED_VERSION {
        return None;
    }

    // An earlier release would start to collect when it leads.
    let needs_switch = keeps_collection_off(state);
    let is_outdated = |peer: &Peer| {
        let lacks_switch =
            ReleaseVersion::parse(&peer.version) < Some(FIRST_WITH_COLLECTION_SWITCH);
        peer.max_state_version() < OLDEST_SERVED_VERSION || (needs_switch && lacks_switch)
    };
    let mut others = state.peers.iter().filter(|(id, _)| **id != local_id);
    let (id, peer) = others.find(|(_, peer)| is_started_member(peer) && is_outdated(peer))?;
    Some(format!(
        "the cluster waits for coordinator {id:016x} at {}, which runs runyard {}; upgrade it to {VERSION}, or \
         remove it with `runyard cluster remove {id:016x}`",
        peer.address, peer.version
    ))
}

fn is_started_member(peer: &Peer) -> bool {
    !peer.removed && !peer.address.is_empty()
}

fn is_new(state: &State) -> bool {
    state.events.is_empty() && state.tokens.is_empty()
}

/// The backups of a state that never had collection protect no blobs, so only an operator turns it on.
fn keeps_collection_off(state: &State) -> bool {
    !is_new(state) && !state.is_collection_on()
}

#[cfg(test)]
mod tests;
