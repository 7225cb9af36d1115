//! Decides which coordinators are replaced, and whether a cluster of two is allowed.

use runyard_consensus::Members;
use runyard_state::entity::Peer;
use runyard_state::{RemovePeer, State};

/// Returns whether the cluster may have two voters, although it then tolerates the loss of neither.
/// That is allowed if an admin has opted in, or if the only voter is about to leave.
pub fn allows_two_voters(state: &State, members: &Members) -> bool {
    let is_leaving = |peer: &Peer| {
        peer.removed
            || peer.replacement.as_ref().is_some_and(|replacement| replacement.new_peer.is_some())
    };
    let sole_voter = match members.voters.as_slice() {
        [id] => state.peers.get(id),
        _ => None,
    };
    state.settings.allows_two_voters || sole_voter.is_some_and(is_leaving)
}

/// Returns each replacement coordinator that has joined, with the command that removes the peer it
/// replaces.
pub fn joined_replacement_peers(state: &State) -> impl Iterator<Item = (u64, RemovePeer)> {
    let current_peers = state.peers.iter().filter(|(_, peer)| !peer.removed);
    current_peers.filter_map(|(id, peer)| {
        let replacement = peer.replacement.as_ref()?;
        let principal = replacement.principal.clone();
        Some((replacement.new_peer?, RemovePeer { peer: *id, principal }))
    })
}

/// Returns the completed replacements, in the format of `joined_replacement_peers`. A replacement is complete
/// once the new peer is a voter, or is a learner and the old peer is not a voter either.
pub fn replaced_peers(state: &State, members: &Members) -> Vec<(u64, RemovePeer)> {
    let is_voter = |peer: u64| members.voters.contains(&peer);
    let is_complete = |(new_peer, removal): &(u64, RemovePeer)| {
        is_voter(*new_peer) || (members.learners.contains(new_peer) && !is_voter(removal.peer))
    };
    joined_replacement_peers(state).filter(is_complete).collect()
}
