//! Declares data triggers, queues their firings, and records what became of each firing.
//!
//! A firing is one change of watched data, which starts at most one run. Its causes are the
//! pipelines whose runs led to that change.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use runyard_types::{PipelineName, ProjectName, RunName};

use crate::command::{
    DataTriggerChange, RefuseFiring, RemoveDataTrigger, SetRepositoryTriggers, SubmitRun,
};
use crate::entity::{
    DataFiring, DataTrigger, DataTriggerKey, FiringRecord, RepositoryRef, Run, RunTemplate,
    TriggerDeclaration, TriggerOwner, WatchedData,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of submitted pipelines with a data trigger per project. Each keeps its file.
const SUBMITTED_TRIGGERS_MAX: usize = 200;
/// Maximum number of firings that wait for one trigger. Beyond it the oldest is refused. Those
/// with conditions do not count, because each dataset has only one.
const PENDING_MAX: usize = 100;
/// Number of firings whose outcome a trigger keeps. The events have all of them.
const RECENT_MAX: usize = 10;

impl State {
    /// Queues a firing for each trigger that watches `data`, except for the pipelines in `causes`.
    pub(super) fn fire_data_triggers(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        data: &WatchedData,
        version: u64,
        causes: &[PipelineName],
    ) {
        let watching = self
            .data_triggers_of(project)
            .filter(|(_, trigger)| trigger.declaration.watched.contains(data));
        let keys: Vec<DataTriggerKey> =
            watching.map(|(owner, _)| (project.clone(), owner.clone())).collect();

        for key in keys {
            self.data_triggers.last_firing_number += 1;
            let number = self.data_triggers.last_firing_number;
            let Some(trigger) = self.data_trigger_mut(&key) else { continue };
            let firing = DataFiring {
                number,
                data: data.clone(),
                version,
                causing_pipelines: causes.to_vec(),
            };
            // A change that is refused must not take the place of one that waits.
            if causes.contains(&trigger.declaration.pipeline) {
                trigger.pending.push_back(firing);
            } else {
                trigger.queue(firing);
            }

            let pipeline = &trigger.declaration.pipeline;
            let mut unconditional =
                trigger.pending.iter().filter(|firing| trigger.conditions_of(firing).is_none());
            if let Some(first) = causes.iter().position(|cause| cause == pipeline) {
                let cycle = causes.iter().skip(first).chain([pipeline]);
                let cycle: Vec<&str> = cycle.map(PipelineName::as_str).collect();
                let reason = format!("a pipeline does not trigger itself ({})", cycle.join(" → "));
                self.end_firing(ctx, &key, number, Err(reason));
            } else if let Some(oldest) = unconditional.next().map(|oldest| oldest.number)
                && unconditional.count() >= PENDING_MAX
            {
                self.end_firing(
                    ctx,
                    &key,
                    oldest,
                    Err(format!("{PENDING_MAX} newer changes are waiting")),
                );
            }
        }
    }

    /// Fires the triggers of a model alias that now points to another version. `causes` is `None`
    /// for a rollback, which has the causes of the move that it undoes. Otherwise a pipeline whose
    /// model is always rolled back would start itself forever.
    pub(super) fn fire_alias_triggers(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        alias: WatchedData,
        version: u64,
        causes: Option<Vec<PipelineName>>,
    ) {
        if !self.version_has_provenance_and_data_triggers() {
            return;
        }

        let alias_causes = &mut self.data_triggers.alias_causes;
        let key = (project.clone(), alias);
        let causes = causes.or_else(|| alias_causes.get(&key).cloned()).unwrap_or_default();
        if causes.is_empty() {
            alias_causes.remove_mut(&key);
        } else {
            alias_causes.insert_mut(key.clone(), causes.clone());
        }

        let (_, alias) = &key;
        self.fire_data_triggers(ctx, project, alias, version, &causes);
    }

    pub(super) fn data_trigger_mut(&mut self, key: &DataTriggerKey) -> Option<&mut DataTrigger> {
        self.data_triggers.triggers.get_mut(key).map(Arc::make_mut)
    }

    /// Moves a pending firing to the trigger's recent ones, with the run that it started or the
    /// reason why it started none.
    pub(super) fn end_firing(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, _): &DataTriggerKey,
        number: u64,
        outcome: Result<RunName, String>,
    ) {
        let at = self.clock.wall;
        let Some(trigger) = self.data_trigger_mut(key) else { return };
        let position = trigger.pending.iter().position(|firing| firing.number == number);
        let Some(firing) = position.and_then(|index| trigger.pending.remove(index)) else { return };
        // A firing that waits for its conditions holds up no other.
        let mut earlier = trigger.pending.iter().take(position.unwrap_or(0));
        if earlier.all(|firing| trigger.conditions_of(firing).is_some()) {
            trigger.delay_reason = None;
        }
        if outcome.is_ok() {
            trigger.blocked_reason = None;
        }

        let pipeline = trigger.declaration.pipeline.clone();
        let data_change = firing.to_string();
        let kind = match outcome.clone() {
            Ok(run) => EventKind::TriggerFired { run, cause: data_change },
            Err(reason) => EventKind::TriggerRefused { pipeline, cause: data_change, reason },
        };

        trigger.recent.push_back(FiringRecord { firing, at, outcome });
        if trigger.recent.len() > RECENT_MAX {
            trigger.recent.pop_front();
        }
        self.emit(ctx, Some(project), kind);
    }

    fn check_pending(&self, key: &DataTriggerKey, number: Option<u64>) -> Result<(), CommandError> {
        let mut pending =
            self.data_triggers.triggers.get(key).into_iter().flat_map(|trigger| &trigger.pending);
        if pending.any(|firing| Some(firing.number) == number) {
            return Ok(());
        }
        Err(CommandError::precondition("the data trigger has already handled this change"))
    }

    pub(crate) fn refuse_firing(
        &mut self,
        ctx: &mut ApplyContext,
        command: RefuseFiring,
    ) -> Result<CommandReply, CommandError> {
        let RefuseFiring { trigger: key, firing, reason, is_temporary, alert } = command;
        self.check_pending(&key, Some(firing))?;

        if let Some(webhooks) = alert {
            self.block_data_trigger(ctx, &key, &reason, is_temporary, &webhooks);
        }

        if !is_temporary {
            self.end_firing(ctx, &key, firing, Err(reason));
        } else if let Some(trigger) = self.data_trigger_mut(&key)
            && trigger.delay_reason.replace(reason.clone()).is_none()
        {
            let pipeline = trigger.declaration.pipeline.clone();
            let (project, _) = &key;
            self.emit(ctx, Some(project), EventKind::TriggerDelayed { pipeline, reason });
        }
        Ok(CommandReply::Done)
    }

    /// Checks that a submission's change to the data triggers can be made.
    pub(super) fn check_data_trigger_change(
        &self,
        command: &SubmitRun,
    ) -> Result<(), CommandError> {
        let project = &command.project;
        match &command.data_trigger {
            Some(DataTriggerChange::Fire(owner)) => {
                let number = command.policy.data_firing.as_ref().map(|firing| firing.number);
                self.check_pending(&(project.clone(), owner.clone()), number)
            }
            Some(DataTriggerChange::Declare(declaration, _)) => {
                self.check_trigger_conditions(project, declaration)?;

                // Only a submitted pipeline's trigger has a run template; a repository's has none.
                let other_triggers = self.data_triggers_of(project).filter(|(_, trigger)| {
                    trigger.template.is_some()
                        && trigger.declaration.pipeline != declaration.pipeline
                });
                if other_triggers.count() < SUBMITTED_TRIGGERS_MAX {
                    return Ok(());
                }

                let message = format!(
                    "project {project} has reached its limit of {SUBMITTED_TRIGGERS_MAX} pipelines \
                     with data triggers; remove one with `runyard triggers rm PIPELINE`"
                );
                Err(CommandError::Exhausted { what: message })
            }
            Some(DataTriggerChange::Withdraw) | None => Ok(()),
        }
    }

    /// Makes the change that came with the new `run`.
    pub(super) fn change_data_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        change: DataTriggerChange,
    ) {
        let policy = &run.policy;
        let submitted_key =
            (run.project.clone(), TriggerOwner::Submitted(run.name.pipeline.clone()));
        match change {
            DataTriggerChange::Fire(owner) => {
                self.record_start(ctx, &(run.project.clone(), owner), run);
            }
            // Only a user's run that may promote declares or withdraws a trigger, and a
            // repository's trigger for the same pipeline takes precedence.
            _ if policy.no_promote.is_some() || policy.trigger.is_some() => {}
            _ if self.repository_with_trigger(&run.project, &run.name.pipeline).is_some() => {}
            DataTriggerChange::Withdraw => {
                self.remove_trigger(ctx, &submitted_key, &format!("run {}", run.name))
            }
            DataTriggerChange::Declare(declaration, file) => {
                let template = RunTemplate {
                    run: run.name.clone(),
                    principal: run.principal.clone(),
                    file,
                    code_root: run.code_root,
                    files: run.files.clone(),
                    git: run.git.clone(),
                    priority: run.priority,
                };
                self.set_trigger(
                    ctx,
                    &submitted_key,
                    declaration,
                    Some(template),
                    &format!("run {}", run.name),
                );
            }
        }
    }

    fn set_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, _): &DataTriggerKey,
        declaration: TriggerDeclaration,
        template: Option<RunTemplate>,
        changed_by: &str,
    ) {
        let is_dropped = |firing: &DataFiring| !declaration.watched.contains(&firing.data);
        self.refuse_pending(ctx, key, is_dropped, "the pipeline no longer watches it");
        // A repository's file can give its pipeline another name.
        let is_loop =
            |firing: &DataFiring| firing.causing_pipelines.contains(&declaration.pipeline);
        self.refuse_pending(ctx, key, is_loop, "a pipeline does not trigger itself");

        let previous = self.data_triggers.triggers.get(key).cloned();
        if previous
            .as_ref()
            .is_none_or(|previous| previous.declaration.watched != declaration.watched)
        {
            let watched = declaration.watched.iter().map(ToString::to_string).collect();
            let pipeline = declaration.pipeline.clone();
            self.emit(
                ctx,
                Some(project),
                EventKind::TriggerChanged { pipeline, watched, by: changed_by.to_owned() },
            );
        }

        let mut trigger = DataTrigger {
            declaration,
            template: template.map(Arc::new),
            pending: VecDeque::new(),
            delay_reason: None,
            recent: previous.as_ref().map(|previous| previous.recent.clone()).unwrap_or_default(),
            blocked_reason: None,
            progress: BTreeMap::new(),
        };
        self.continue_trigger(project, &mut trigger, previous.as_deref());
        self.data_triggers.triggers.insert_mut(key.clone(), Arc::new(trigger));
    }

    fn refuse_pending(
        &mut self,
        ctx: &mut ApplyContext,
        key: &DataTriggerKey,
        is_selected: impl Fn(&DataFiring) -> bool,
        reason: &str,
    ) {
        let Some(trigger) = self.data_triggers.triggers.get(key).cloned() else { return };
        for firing in trigger.pending.iter().filter(|firing| is_selected(firing)) {
            self.end_firing(ctx, key, firing.number, Err(reason.to_owned()));
        }
    }

    fn remove_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        key @ (project, _): &DataTriggerKey,
        changed_by: &str,
    ) {
        let every_firing = |_: &DataFiring| true;
        self.refuse_pending(ctx, key, every_firing, "the trigger was removed");
        let Some(trigger) = self.data_triggers.triggers.get(key) else { return };
        let pipeline = trigger.declaration.pipeline.clone();

        self.data_triggers.triggers.remove_mut(key);
        let event =
            EventKind::TriggerChanged { pipeline, watched: Vec::new(), by: changed_by.to_owned() };
        self.emit(ctx, Some(project), event);
    }

    pub(crate) fn remove_data_trigger(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveDataTrigger,
    ) -> Result<CommandReply, CommandError> {
        let RemoveDataTrigger { project, pipeline, principal } = command;
        if let Some(repository) = self.repository_with_trigger(&project, &pipeline) {
            return Err(CommandError::precondition(format!(
                "the trigger of {pipeline} comes from repository `{repository}`; remove it from the \
                 file on the default branch, or use `runyard repos pause {repository}`"
            )));
        }
        let key = (project, TriggerOwner::Submitted(pipeline.clone()));
        if !self.data_triggers.triggers.contains_key(&key) {
            return Err(CommandError::not_found("data trigger", pipeline));
        }

        self.remove_trigger(ctx, &key, &principal);
        Ok(CommandReply::Done)
    }

    pub(crate) fn set_repository_triggers(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetRepositoryTriggers,
    ) -> Result<CommandReply, CommandError> {
        let SetRepositoryTriggers { repository: key, files } = command;
        // Only checks that the repository exists.
        self.repository_mut(&key)?;
        self.remove_repository_triggers(ctx, &key, |file| !files.contains_key(file));

        let (project, repository) = key;
        let changed_by = format!("repository {repository}");
        for (file, declaration) in files {
            // The repository takes over, or one version would start the pipeline twice.
            let submitted =
                (project.clone(), TriggerOwner::Submitted(declaration.pipeline.clone()));
            self.remove_trigger(ctx, &submitted, &changed_by);
            let owner = TriggerOwner::Repository { repository: repository.clone(), file };
            let run_template = None;
            self.set_trigger(
                ctx,
                &(project.clone(), owner),
                declaration,
                run_template,
                &changed_by,
            );
        }
        Ok(CommandReply::Done)
    }

    /// Removes the triggers of those files of a repository that `is_selected` selects.
    pub(super) fn remove_repository_triggers(
        &mut self,
        ctx: &mut ApplyContext,
        key: &RepositoryRef,
        is_selected: impl Fn(&String) -> bool,
    ) {
        let files: Vec<String> = self
            .repository_triggers(key)
            .map(|(file, _)| file)
            .filter(|file| is_selected(file))
            .cloned()
            .collect();

        let (project, repository) = key;
        for file in files {
            let owner = TriggerOwner::Repository { repository: repository.clone(), file };
            self.remove_trigger(
                ctx,
                &(project.clone(), owner),
                &format!("repository {repository}"),
            );
        }
    }
}
