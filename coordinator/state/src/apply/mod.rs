//! One command a file, and the steps they share.

mod alias;
mod archive;
mod authority;
mod cancel;
mod chain;
mod checkpoint;
mod delete;
mod deploy;
mod exclusive;
mod finish;
mod gate;
mod label;
mod lost;
mod maintenance;
mod node;
mod once;
mod orphan;
mod peer;
mod place;
mod preempt;
mod quota;
mod reference;
mod remove;
mod replica;
mod report;
mod resolve;
mod retry;
mod revision;
mod rollback;
mod seal;
mod sealing;
mod secret;
mod settings;
mod submit;
mod taint;
mod token;
mod transition;
mod upgrade;
mod user;
mod version;

pub use chain::CHAIN_MAX;
pub(crate) use quota::check_quotas;
pub use secret::SECRETS_MAX;
pub(crate) use user::check_users;

use crate::command::Command;
use crate::refusal::Refusal;
use crate::state::{Ctx, Reply, State};

impl State {
    pub(crate) fn dispatch(&mut self, ctx: &mut Ctx, command: Command) -> Result<Reply, Refusal> {
        self.admits(&command)?;
        command.apply_to(self, ctx)
    }
}
