//! Records the triggers that cannot start their runs, and notifies once for each cause.

use runyard_pipeline_model::{Notify, NotifyOn};
use runyard_types::ProjectName;

use crate::entity::{
    BlockKind, BlockedTrigger, DataTriggerKey, Repository, RepositoryRef, TriggerSource,
};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// Number of blocked triggers that a repository keeps.
const BLOCKED_MAX: usize = 100;

impl State {
    pub(super) fn block_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, name): &RepositoryRef,
        source: TriggerSource,
        blocked: BlockedTrigger,
    ) {
        let now = self.clock.wall;
        let Ok(repository) = self.repository_mut(key) else { return };
        let is_reported = repository.has_reported(&source, &blocked);
        let webhooks = repository.webhooks_for(&source);
        let message = format!("{source}: {}", blocked.reason);

        let previous = repository.blocked.get(&source).filter(|old| old.reason == blocked.reason);
        let since = previous.map_or(now, |previous| previous.since);
        repository.blocked.insert(source, BlockedTrigger { since, ..blocked });
        if repository.blocked.len() > BLOCKED_MAX {
            let entries = repository.blocked.iter();
            let least =
                entries.min_by_key(|(_, blocked)| (blocked.affects_releases, blocked.since));
            if let Some(source) = least.map(|(source, _)| source.clone()) {
                repository.blocked.remove(&source);
            }
        }

        if !is_reported {
            let kind = EventKind::TriggerBlocked { owner: format!("repository {name}"), message };
            self.report_block(ctx, project, kind, &webhooks);
        }
    }

    /// Records the fault of a submitted pipeline's data trigger.
    pub(super) fn block_data_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, _): &DataTriggerKey,
        reason: &str,
        is_temporary: bool,
        webhooks: &[Notify],
    ) {
        let Some(trigger) = self.data_trigger_mut(key) else { return };
        let previous = trigger.blocked_reason.replace(reason.to_owned());
        // The text of a temporary fault may change with each try, as the use of a quota does.
        let is_retry = is_temporary && trigger.delay_reason.is_some();
        if previous.is_some_and(|previous| is_retry || previous == reason) {
            return;
        }

        let kind = EventKind::TriggerBlocked {
            owner: trigger.declaration.pipeline.to_string(),
            message: format!("the data trigger cannot start its run: {reason}"),
        };
        self.report_block(ctx, project, kind, webhooks);
    }

    /// Emits the event, and sends it to the webhooks that want to know of failed runs.
    fn report_block(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        kind: EventKind,
        webhooks: &[Notify],
    ) {
        self.emit(ctx, Some(project), kind);
        if let Some(event) = ctx.events.last() {
            self.queue_notifications(webhooks, NotifyOn::RunFailed, event);
        }
    }
}

impl Repository {
    /// Returns whether a trigger that is still blocked has already reported the cause of `new`.
    fn has_reported(&self, source: &TriggerSource, new: &BlockedTrigger) -> bool {
        let waits_for_poll = new.kind != BlockKind::Refused
            && *source != TriggerSource::Poll
            && self.blocked.contains_key(&TriggerSource::Poll);
        waits_for_poll
            || self.blocked.iter().any(|(other_source, other)| {
                other_source.file() == source.file()
                    && other.reason == new.reason
                    // A fault that a branch had is reported again when it is merged.
                    && (other.affects_releases || !new.affects_releases)
            })
    }

    /// Returns the webhooks of the source's file, or of all files, each once.
    fn webhooks_for(&self, source: &TriggerSource) -> Vec<Notify> {
        let files = self.webhooks.iter();
        let files = files.filter(|(file, _)| source.file().is_none_or(|own| own == *file));

        let mut selected: Vec<Notify> = Vec::new();
        for webhook in files.flat_map(|(_, webhooks)| webhooks) {
            let is_same =
                |other: &Notify| other.url == webhook.url && other.format == webhook.format;
            if webhook.on.contains(&NotifyOn::RunFailed) && !selected.iter().any(is_same) {
                selected.push(webhook.clone());
            }
        }
        selected
    }
}
