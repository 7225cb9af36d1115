//! Decides which coordinators are replaced, and whether a cluster of two is allowed.

use runyard_consensus::Members;
use runyard_state::entity::Peer;
use runyard_state::{RemovePeer, State};

/// Returns whether the cluster may have two voters, although it then tolerates the loss of neither.
/// That is allowed if an admin has opted in, or if the only voter is about to leave.
pub fn allows_two(state: &State, members: &Members) -> bool {
    let is_leaving = |peer: &Peer| {
        peer.removed
            || peer.replacement.as_ref().is_some_and(|replacement| replacement.by.is_some())
    };
    let only = match members.voters.as_slice() {
        [only] => state.peers.get(only),
        _ => None,
    };
    state.settings.allows_two || only.is_some_and(is_leaving)
}

/// Returns each replacement coordinator that has joined, with the command that removes the peer it
/// replaces.
pub fn joined_replacement_peers(state: &State) -> impl Iterator<Item = (u64, RemovePeer)> {
    let staying = state.peers.iter().filter(|(_, peer)| !peer.removed);
    staying.filter_map(|(id, peer)| {
        let replacement = peer.replacement.as_ref()?;
        let principal = replacement.principal.clone();
        Some((replacement.by?, RemovePeer { peer: *id, principal }))
    })
}

/// Returns the completed replacements, in the format of `joined_replacement_peers`. A replacement is complete
/// once the new peer is a voter, or is a learner and the old peer is not a voter either.
pub fn replaced_peers(state: &State, members: &Members) -> Vec<(u64, RemovePeer)> {
    let votes = |peer: u64| members.voters.contains(&peer);
    let has_place = |(by, remove): &(u64, RemovePeer)| {
        votes(*by) || (members.learners.contains(by) && !votes(remove.peer))
    };
    joined_replacement_peers(state).filter(has_place).collect()
}
