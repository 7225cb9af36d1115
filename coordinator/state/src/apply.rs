//! The command handlers, with one file per command or subject, and the steps that they share.

mod api_key;
mod archive;
mod blob_move;
mod ca_rotation;
mod cancel;
mod chain;
mod checkpoint;
mod collection;
mod concurrency;
mod data_trigger;
mod dataset;
mod delete_run;
mod exclusive;
mod finish;
mod hang;
mod idempotency;
mod key_rotation;
mod label;
mod log_seal;
mod lost_attempt;
mod maintenance;
mod model_version;
mod node;
mod orphan;
mod outbox;
mod owner_role;
mod peer;
mod pin;
mod placement;
mod preempt;
mod quota;
mod reference;
mod register;
mod release;
mod remove_node;
mod replica;
mod report;
mod repository;
mod resolve;
mod retention;
mod retry;
mod secret;
mod settings;
mod stage_approval;
mod submit;
mod sweep;
mod sweep_control;
mod taint;
mod token;
mod tracking;
mod transition;
mod trigger;
mod upgrade;
mod usage;
mod user;
mod version;

pub use chain::CHAIN_MAX;
pub(crate) use concurrency::check_groups;
pub(crate) use quota::check_task_count_invariant;
pub use release::{ReleaseStatus, StageModel};
pub use secret::SECRETS_MAX;
pub(crate) use user::check_users;

use crate::command::Command;
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn dispatch(
        &mut self,
        ctx: &mut ApplyContext,
        command: Command,
    ) -> Result<CommandReply, CommandError> {
        self.admits(&command)?;
        command.apply_to(self, ctx)
    }
}
