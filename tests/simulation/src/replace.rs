//! Simulates replacing a coordinator (docs/design/cluster.md#replacing-a-coordinator). An operator
//! requests the replacement, the new coordinator joins with the resulting token, and the leader
//! removes the old one once the new one is a voter.

use runyard_consensus::{FatalError, MembershipChange, PeerId, RaftInput};
use runyard_leader::{allows_two_voters, replaced_peers};
use runyard_state::entity::{PendingReplacement, TokenKind};
use runyard_state::{Command, CreateToken, JoinPeer, ReplacePeer, RevokeToken};
use runyard_types::Digest;

use crate::operator::SEATS_MAX;
use crate::server::{ProposalContinuation, SimServer, StepContext};
use crate::world::{World, leads};

/// The principal on whose behalf the leader removes the old coordinator.
const PRINCIPAL: &str = "replacer";
/// First ID of the peers that try to join with an invalid token.
const STRANGERS: u64 = 1 << 20;

/// A replacement in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerReplacement {
    pub(crate) old: PeerId,
    /// Start time, which keeps tokens unique when one coordinator is replaced several times.
    begun_ms: u64,
    /// The new coordinator, which holds the token.
    new: Option<PeerId>,
    /// Whether the new coordinator was admitted and has its directory.
    has_entered: bool,
    /// How many times the replacement was requested, each time with a new token.
    asked: u64,
}

impl PeerReplacement {
    fn token(&self, asked: u64) -> String {
        format!("replace-{}-{}-{asked}", self.old, self.begun_ms)
    }
}

fn secret(token: &str) -> Digest {
    Digest::of(token.as_bytes())
}

impl World {
    /// Advances the current replacement, or occasionally starts one.
    pub(crate) fn replace(&mut self) -> Result<(), String> {
        let Some(PeerReplacement { old, new, has_entered, .. }) = self.replacing else {
            self.replacing = self.begin_replacing();
            return Ok(());
        };
        let Some(peer) = self.history.state().peers.get(&old.0) else { return Ok(()) };
        match peer.replacement.clone() {
            _ if peer.removed && self.laws.has(old) => {
                self.goal = Some(MembershipChange::Remove(old))
            }
            _ if peer.removed => self.end_replacing(),
            None if new.is_none() => self.ask_for_token()?,
            // The new coordinator was removed before it became a voter, so the old one stays.
            None => self.end_replacing(),
            Some(PendingReplacement { new_peer: None, token, .. }) => {
                if self.faults && self.random.chance(200) {
                    return self.ask_for_token();
                }
                self.come_with(&token)?;
            }
            Some(PendingReplacement { new_peer: Some(by), .. }) if !has_entered => {
                self.let_in(PeerId(by))?;
                if let Some(replacing) = &mut self.replacing {
                    replacing.has_entered = true;
                }
                self.goal = Some(MembershipChange::Add(PeerId(by)));
            }
            // The leader waits until the new coordinator is a voter.
            Some(_) => {}
        }
        Ok(())
    }

    /// Randomly starts a replacement, preferring a coordinator with a corrupted disk.
    fn begin_replacing(&mut self) -> Option<PeerReplacement> {
        let members = self.seats.iter().filter(|seat| !seat.is_gone && self.laws.has(seat.id));
        let members: Vec<(PeerId, bool)> = members.map(|seat| (seat.id, seat.is_lost)).collect();
        let lost = members.iter().find(|(_, is_lost)| *is_lost);
        let is_due = self.random.chance(if lost.is_some() { 500 } else { 100 });
        let (old, _) = *lost.or(self.random.pick(&members))?;
        let state = self.history.state();
        let wish = ReplacePeer { peer: old.0, token: String::new(), principal: String::new() };
        let is_possible = self.faults
            && members.len() > 1
            && self.seats.len() < SEATS_MAX
            && state.peers.get(&old.0).is_some_and(|peer| !peer.removed)
            && state.check_version_allows(&Command::ReplacePeer(wish)).is_ok();
        let replacing =
            PeerReplacement { old, begun_ms: self.now, new: None, has_entered: false, asked: 0 };
        (is_due && is_possible).then_some(replacing)
    }

    /// Requests a new join token, and also tries to join with the revoked previous one.
    fn ask_for_token(&mut self) -> Result<(), String> {
        let Some(replacing) = &mut self.replacing else { return Ok(()) };
        replacing.asked += 1;
        let (peer, asked) = (replacing.old.0, replacing.asked);
        let (before, token) = (replacing.token(asked - 1), replacing.token(asked));
        let (principal, hash) = (PRINCIPAL.to_owned(), secret(&token));
        let revoke = RevokeToken { id: before.clone(), principal: principal.clone() };
        let create = CreateToken {
            id: token.clone(),
            kind: TokenKind::PeerJoin,
            name: String::new(),
            hash,
            ttl: None,
            principal: principal.clone(),
        };
        let stranger =
            JoinPeer { peer: STRANGERS + asked, secret_hash: secret(&before), token: before };
        self.ask_leader(vec![
            Command::RevokeToken(revoke),
            Command::CreateToken(create),
            Command::ReplacePeer(ReplacePeer { peer, token, principal }),
            Command::EnterPeer(stranger),
        ])
    }

    fn come_with(&mut self, token: &str) -> Result<(), String> {
        let known = self.replacing.and_then(|replacing| replacing.new);
        let Some(new) = known.or_else(|| self.newcomer()) else {
            self.end_replacing();
            return Ok(());
        };
        if let Some(replacing) = &mut self.replacing {
            replacing.new = Some(new);
        }
        let enter = JoinPeer { peer: new.0, token: token.to_owned(), secret_hash: secret(token) };
        self.ask_leader(vec![Command::EnterPeer(enter)])
    }

    fn ask_leader(&mut self, commands: Vec<Command>) -> Result<(), String> {
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        self.serve(leader, |server, turn| {
            server.propose(turn, commands, ProposalContinuation::Nothing)
        })
    }

    /// Ends the replacement, discarding a new coordinator that has not joined yet.
    pub(crate) fn end_replacing(&mut self) {
        if let Some(PeerReplacement { new: Some(new), has_entered: false, .. }) =
            self.replacing.take()
        {
            self.seats[new.0 as usize - 1].is_gone = true;
        }
    }

    /// Checks that when the leader removed `old`, its replacement `by` had been a voter or was a
    /// member. A learner may replace a coordinator that was not a voter itself.
    pub(crate) fn check_relieved(&mut self, old: u64, by: Option<u64>) -> Result<(), String> {
        let has_place = |by| self.laws.has_voted(by) || self.laws.has(PeerId(by));
        if !by.is_some_and(has_place) {
            return Err(format!("coordinator {old} had to go before {by:?} took its place"));
        }
        self.summary.relieved += 1;
        Ok(())
    }
}

impl SimServer {
    /// Removes coordinators that have been replaced. Also allows a second voter if the only voter
    /// is to leave.
    pub(crate) fn relieve(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let members = self.peer.status().members;
        let relieved = replaced_peers(self.state(), &members).into_iter();
        let relieved = relieved.map(|(_, remove)| Command::RemovePeer(remove)).collect();
        let allows_two = allows_two_voters(self.state(), &members);
        self.step(turn, RaftInput::AllowTwoVoters(allows_two))?;
        self.propose(turn, relieved, ProposalContinuation::Nothing)
    }
}

/// Returns whether an event's principal marks a removal by the leader after a replacement.
pub(crate) fn is_relief(principal: &str) -> bool {
    principal == PRINCIPAL
}

/// Checks that no peer joined with a superseded token.
pub(crate) fn check_strangers(state: &runyard_state::State) -> Result<(), String> {
    match state.peers.keys().find(|id| **id >= STRANGERS) {
        Some(id) => Err(format!("coordinator {id} came in with a worthless token")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_replacement_of_a_coordinator_uses_different_tokens() {
        let first = PeerReplacement {
            old: PeerId(1),
            begun_ms: 5,
            new: None,
            has_entered: false,
            asked: 0,
        };
        assert_ne!(first.token(1), PeerReplacement { begun_ms: 9, ..first }.token(1));
    }
}
