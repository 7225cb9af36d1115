//! Raises the state version once all coordinators support the new one.

use crate::command::SetVersion;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn set_version(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetVersion,
    ) -> Result<CommandReply, CommandError> {
        let SetVersion { version, principal } = command;
        if version == self.version {
            return Ok(CommandReply::Done);
        }
        if version < self.version {
            return Err(CommandError::precondition(format!(
                "the state has version {} and cannot be downgraded; restore a backup from before the \
                 upgrade instead",
                self.version
            )));
        }

        // A peer without an address has no state yet. It is rejected later if its binary is too
        // old.
        let outdated_peer = self.peers.iter().find(|(_, peer)| {
            !peer.removed && !peer.address.is_empty() && peer.max_state_version() < version
        });
        if let Some((id, peer)) = outdated_peer {
            return Err(CommandError::precondition(format!(
                "coordinator {id:016x} at {} runs runyard {}, which supports state version {} but not \
                 {version}; upgrade it first, or remove it from the cluster with `runyard cluster remove \
                 {id:016x}`",
                peer.address,
                peer.version,
                peer.max_state_version()
            )));
        }

        let had_rollback_records = self.version_blocks_rolled_back_models();
        let had_policy = self.version_has_release_policy();
        let had_registry_records = self.version_records_mlflow_use();
        let from = std::mem::replace(&mut self.version, version);

        if !had_rollback_records && self.version_blocks_rolled_back_models() {
            self.record_earlier_rollbacks();
        }
        if !had_policy && self.version_has_release_policy() {
            self.start_release_policy(ctx);
        }
        if !had_registry_records && self.version_records_mlflow_use() {
            self.mark_unrecorded_registry_use();
        }
        if self.version_records_usage() {
            self.usage.since.get_or_insert(self.clock.wall);
        }
        // Starts the clock by which the data of finished runs expires.
        self.start_retention();

        self.emit(ctx, NO_PROJECT, EventKind::VersionRaised { from, to: version, principal });
        Ok(CommandReply::Done)
    }
}
