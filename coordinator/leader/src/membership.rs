//! Decides which coordinators are replaced, and whether a cluster of two is allowed.

use runyard_consensus::Members;
use runyard_state::entity::Peer;
use runyard_state::{RemovePeer, State};

/// Whether two coordinators may vote, though neither can be lost then: an admin wants it so, or the only one that votes is to
/// leave.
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

/// Who takes the place of which peer, of those that have come.
pub fn successors(state: &State) -> impl Iterator<Item = (u64, RemovePeer)> {
    let staying = state.peers.iter().filter(|(_, peer)| !peer.removed);
    staying.filter_map(|(id, peer)| {
        let replacement = peer.replacement.as_ref()?;
        let principal = replacement.principal.clone();
        Some((replacement.by?, RemovePeer { peer: *id, principal }))
    })
}

/// Whose place another one has taken, with that one: it votes, or follows where the one before did no more.
pub fn replaced_peers(state: &State, members: &Members) -> Vec<(u64, RemovePeer)> {
    let votes = |peer: u64| members.voters.contains(&peer);
    let has_place = |(by, remove): &(u64, RemovePeer)| {
        votes(*by) || (members.learners.contains(by) && !votes(remove.peer))
    };
    successors(state).filter(has_place).collect()
}
