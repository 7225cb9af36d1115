//! The entry point of `apply`, and the command handlers, with one file per command or subject.

mod api_key;
mod archive;
mod blob_move;
mod blocked_trigger;
mod browser_session;
mod ca_rotation;
mod cancel;
mod capture;
mod captured_expiry;
mod chain;
mod changed_test;
mod checkpoint;
mod collection;
mod concurrency;
mod data_trigger;
mod dataset;
mod delete_run;
mod drift_reference;
mod erase;
mod exclusive;
mod exit;
mod failed_days;
mod finish;
mod hang;
mod idempotency;
mod judged_data;
mod kept_files;
mod key_rotation;
mod label;
mod log_seal;
mod lost_attempt;
mod maintenance;
mod mlflow_token;
mod model_version;
mod node;
mod orphan;
mod outage;
mod outbox;
mod owner_role;
mod peer;
mod pin;
mod placement;
mod precedent;
mod preempt;
mod pull_verdict;
mod quota;
mod reference;
mod register;
mod registry_use;
mod release;
mod remove_node;
mod replica;
mod replica_restart;
mod report;
mod repository;
mod request_usage;
mod resolve;
mod retention;
mod retry;
mod reuse;
mod run_labels;
mod secret;
mod selection;
mod settings;
mod shards;
mod sso;
mod stage_approval;
mod submit;
mod sweep;
mod sweep_control;
mod taint;
mod token;
mod tracking;
mod transition;
mod trigger;
mod trigger_progress;
mod upgrade;
mod usage;
mod user;
mod version;
mod version_tags;

pub use chain::PREFETCH_CHAIN_MAX;
pub(crate) use concurrency::check_concurrency_groups;
pub(crate) use quota::check_task_count_invariant;
pub use registry_use::REGISTRY_READS_MAX;
pub use release::{ReleaseStatus, ReleaseSubject, ServedRelease, ServedRole, StageModel};
pub use secret::SECRETS_MAX;
pub(crate) use user::check_users;

use std::sync::Arc;

use crate::clock::EntryTimestamp;
use crate::command::Command;
use crate::error::CommandError;
use crate::state::{ApplyContext, ApplyResult, CommandReply, State};

impl State {
    /// Applies one command of the log entry at `index`. An entry's commands are applied in order,
    /// and their events are numbered consecutively.
    pub fn apply(&mut self, index: u64, at: EntryTimestamp, command: Command) -> ApplyResult {
        self.clock.advance(at);
        self.backfill_task_counts();

        // Find the newest event number assigned, even if that event has since been removed.
        let (newest_index, newest_position) =
            self.events.last().map_or(self.events_floor, |(number, _)| *number);
        let entry_has_events = newest_index == index && (newest_index, newest_position) > (0, 0);
        let next_event = if entry_has_events { newest_position + 1 } else { 0 };
        let mut ctx = ApplyContext { index, next_event, events: Vec::new() };

        let releases_before = self.version_has_release_policy().then(|| self.releases.clone());
        let outcome = self.dispatch(&mut ctx, command);
        // Whatever starts, ends or holds up a stage or a rollout emits an event, so without one no
        // release can have changed. The event of a new pin comes from settling.
        if let Some(before) = releases_before
            && (!ctx.events.is_empty() || before.last_pin_id != self.releases.last_pin_id)
        {
            self.settle_releases(&mut ctx, &before);
        }
        debug_assert!(
            outcome.is_ok() || ctx.events.is_empty(),
            "a rejected command must not emit events"
        );

        for event in &ctx.events {
            self.events.insert_mut(event.number, Arc::clone(event));
            self.update_pull_verdicts(event);
            // Does nothing before version 4, which brings triggers and webhooks.
            self.fill_outbox_from_event(event);
        }

        while self.events.size() > self.limits.events as usize {
            let Some((oldest, event)) = self.events.first() else { break };
            let oldest = *oldest;
            if !self.is_event_archived(event) {
                self.newest_lost_event = oldest;
            }
            self.events.remove_mut(&oldest);
            // Events up to and including this one are no longer in the state.
            self.events_floor = oldest;
        }

        ApplyResult { outcome, events: ctx.events }
    }

    /// Checks that `command` would be accepted now, without applying it.
    ///
    /// # Errors
    /// Returns the refusal.
    pub fn dry_run(&self, command: Command) -> Result<(), CommandError> {
        let mut ctx = ApplyContext { index: 0, next_event: 0, events: Vec::new() };
        self.clone().dispatch(&mut ctx, command).map(drop)
    }

    fn dispatch(
        &mut self,
        ctx: &mut ApplyContext,
        command: Command,
    ) -> Result<CommandReply, CommandError> {
        self.check_version_allows(&command)?;
        command.apply_to(self, ctx)
    }
}
