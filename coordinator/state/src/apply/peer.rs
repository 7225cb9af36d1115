//! Applies membership commands: coordinators join, announce their addresses, and are halted,
//! replaced or removed.
//!
//! A peer's `address` is for other coordinators, and its `addresses` are for users and agents.
//! `halted_at` is the log index at which its state diverged, or 0 if it is not halted.

use crate::command::{HaltPeer, JoinPeer, RemovePeer, ReplacePeer, SetPeer};
use crate::entity::{JoinedMember, Peer, PendingReplacement, TokenKind};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn join_peer(
        &mut self,
        ctx: &mut ApplyContext,
        command: &JoinPeer,
    ) -> Result<CommandReply, CommandError> {
        let JoinPeer { peer, token, secret_hash } = command;
        self.check_join_token(TokenKind::PeerJoin, token, secret_hash)?;
        if self.peers.contains_key(peer) {
            return Err(CommandError::conflict(format!("peer {peer:016x} already exists")));
        }

        self.mark_join_token_used(token, JoinedMember::Peer(*peer));
        self.peers.insert_mut(*peer, Peer::default());
        self.retain_pending_replacements(|replacement| {
            if replacement.token == *token {
                replacement.new_peer = Some(*peer);
            }
            true
        });

        self.emit(ctx, NO_PROJECT, EventKind::PeerJoined { peer: *peer });
        Ok(CommandReply::Done)
    }

    /// Applies `SetPeer`. The cluster's first coordinator is also added this way.
    pub(crate) fn set_peer(&mut self, command: SetPeer) -> Result<CommandReply, CommandError> {
        let SetPeer { peer, address, addresses, version, state_version } = command;
        let record = self.peers.get(&peer);
        if record.is_some_and(|record| record.removed) {
            return Err(CommandError::precondition(format!(
                "peer {peer:016x} was permanently removed"
            )));
        }

        // A halted peer that announces itself again has adopted the other peers' state.
        let record = Peer {
            address,
            addresses,
            version,
            removed: false,
            state_version,
            halted_at: 0,
            replacement: record.and_then(|record| record.replacement.clone()),
        };
        self.peers.insert_mut(peer, record);
        Ok(CommandReply::Done)
    }

    /// Applies `HaltPeer`. The halted peer never applies this entry, because its process stops
    /// before it.
    pub(crate) fn halt_peer(
        &mut self,
        ctx: &mut ApplyContext,
        command: &HaltPeer,
    ) -> Result<CommandReply, CommandError> {
        let HaltPeer { peer, index } = *command;
        let record = self.peers.get_mut(&peer).filter(|record| !record.removed);
        let record =
            record.ok_or_else(|| CommandError::not_found("peer", format!("{peer:016x}")))?;

        record.halted_at = index;
        self.emit(ctx, NO_PROJECT, EventKind::PeerHalted { peer, at_index: index });
        Ok(CommandReply::Done)
    }

    pub(crate) fn remove_peer(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RemovePeer,
    ) -> Result<CommandReply, CommandError> {
        let RemovePeer { peer, principal } = command;
        let missing = || CommandError::not_found("peer", format!("{peer:016x}"));
        let record = self.peers.get(peer).ok_or_else(missing)?;
        if record.removed {
            return Ok(CommandReply::Done);
        }

        // Keep a completed replacement, so that a repeated request can report success.
        let replacement =
            record.replacement.clone().filter(|replacement| replacement.new_peer.is_some());

        // A peer without an address has only redeemed a join token and may never start, so it does
        // not count.
        let has_other_member = self
            .peers
            .iter()
            .any(|(id, member)| id != peer && !member.removed && !member.address.is_empty());
        if !has_other_member {
            return Err(CommandError::precondition(
                "cannot remove the last peer of a cluster".to_owned(),
            ));
        }

        self.peers.insert_mut(*peer, Peer { removed: true, replacement, ..Peer::default() });
        // If the removed peer was a replacement, the peer that it was meant to replace stays.
        self.retain_pending_replacements(|replacement| replacement.new_peer != Some(*peer));

        let kind = EventKind::PeerRemoved { peer: *peer, principal: principal.clone() };
        self.emit(ctx, NO_PROJECT, kind);
        Ok(CommandReply::Done)
    }

    /// Applies `ReplacePeer`. If the command is repeated with another token, only the newer token
    /// counts.
    pub(crate) fn replace_peer(
        &mut self,
        command: ReplacePeer,
    ) -> Result<CommandReply, CommandError> {
        let ReplacePeer { peer, token, principal } = command;
        let record = self.peers.get_mut(&peer).filter(|record| !record.removed);
        let record =
            record.ok_or_else(|| CommandError::not_found("peer", format!("{peer:016x}")))?;
        if let Some(successor) =
            record.replacement.as_ref().and_then(|replacement| replacement.new_peer)
        {
            return Err(CommandError::conflict(format!(
                "peer {successor:016x} is already replacing {peer:016x}"
            )));
        }

        record.replacement = Some(PendingReplacement { token, new_peer: None, principal });
        Ok(CommandReply::Done)
    }

    /// Calls `keep` on each pending replacement, and drops those for which it returns `false`.
    /// Records of removed peers are left unchanged.
    fn retain_pending_replacements(
        &mut self,
        mut keep: impl FnMut(&mut PendingReplacement) -> bool,
    ) {
        let replaced =
            self.peers.iter().filter(|(_, peer)| !peer.removed && peer.replacement.is_some());
        let replaced: Vec<u64> = replaced.map(|(id, _)| *id).collect();
        for id in replaced {
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.replacement.take_if(|replacement| !keep(replacement));
            }
        }
    }
}
