//! Applies the alias changes that a person or a stage asks for.
//!
//! An alias's *revision* is a number that changes with each move; it is not a deployment's
//! revision. A target's *origin* describes the run that set it, to tell older runs from newer ones.

use std::sync::Arc;

use runyard_types::TaskKey;

use super::alias_targets::AliasWrite;
use crate::apply::release::policy::{AliasCause, AliasChange, Ruling};
use crate::apply::release::rollbacks::rollback_cause;
use crate::command::SetAlias;
use crate::entity::{
    AliasTarget, AliasTargets, ModelVersion, Objection, Release, ReleaseSources, Run, SourceSet,
    StageAliasMove,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of aliases whose moves a run records.
const STAGE_MOVES_MAX: usize = 100;

impl State {
    pub(crate) fn set_alias(
        &mut self,
        ctx: &mut ApplyContext,
        command: &SetAlias,
    ) -> Result<CommandReply, CommandError> {
        let SetAlias { project, model, alias, principal, override_reason, task, .. } = command;
        let version = self.check_alias_request(command)?.cloned();
        let reason = override_reason.as_deref().map(str::trim).filter(|reason| !reason.is_empty());
        let run = task.as_ref().map(|task| self.run_of(task).cloned()).transpose()?;

        let change = AliasChange {
            project,
            model,
            alias,
            root: version.as_ref().map(|version| version.root),
        };
        let cause = match (&run, reason) {
            (Some(run), _) => AliasCause::Stage(run),
            (None, Some(_)) => AliasCause::Override,
            (None, None) => AliasCause::Person,
        };
        match self.may_move_alias(change, cause) {
            Ruling::Allow => {}
            Ruling::Skip(reason) => {
                let warning = Some(format!("{model}@{alias} was not moved: {reason}"));
                self.record_stage_move(ctx, command, StageAliasMove::new(None, warning));
                return Ok(CommandReply::Done);
            }
            Ruling::Ask(objections) => {
                if let Some(task) = task {
                    self.registry_use_mut(task)?.was_pinned = true;
                }
                // A stage's call cannot wait. A deploy stage can, and then makes the move.
                let gate = None;
                let will_deploy = run.is_some_and(|run| {
                    !run.release_deploy_stages(&change.model_ref(), gate).is_empty()
                });
                let remedy = if will_deploy {
                    "it moves when this run deploys it"
                } else if objections.iter().all(|objection| objection.pin().is_none()) {
                    "an operator can move it with `runyard models alias`"
                } else {
                    "unpin it, and move it with `runyard models alias`"
                };
                let reason = Objection::describe_all(&objections);
                let warning = Some(format!("{model}@{alias} was not moved: {reason}; {remedy}"));
                let version = command.version.filter(|_| will_deploy);
                self.record_stage_move(ctx, command, StageAliasMove::new(version, warning));
                return Ok(CommandReply::Done);
            }
            Ruling::Refuse(message) => return Err(CommandError::Denied { what: message }),
        }
        if version.is_none() && self.alias(project, model, alias).is_none() {
            return Err(CommandError::not_found("alias", change.model_ref()));
        }

        let exempt_revisions = &[];
        let rolled_back = change.root.filter(|root| {
            self.describe_blocking_rollback(project, *root, exempt_revisions).is_some()
        });
        let moved_by = match (task, reason) {
            (Some(task), _) => format!("stage {task}"),
            (None, Some(reason)) if rolled_back.is_some() => {
                format!("{principal}, overriding its rollback: {reason}")
            }
            (None, Some(reason)) => format!("{principal}, overriding: {reason}"),
            (None, None) => principal.clone(),
        };
        if let Some(root) = rolled_back {
            self.allow_rolled_back_model(project, root);
        }
        if let (None, Some(version)) = (task, &version) {
            let cause = rollback_cause(principal, reason.unwrap_or_default());
            self.hold_move_back(project, &change.model_ref(), version, cause);
        }

        // Unlike a gate's move, this one is final (settled) at once.
        let settled = version
            .map(|version| self.record_alias_release(change, &version, principal, run.as_deref()));
        let targets = AliasTargets { settled, pending: Vec::new() };
        // The chain of pipelines whose data triggers led to this move.
        let causes = Some(run.as_ref().map(|run| run.causing_pipelines()).unwrap_or_default());
        self.write_alias(
            ctx,
            (project, model, alias),
            AliasWrite { targets, moved_by, is_explicit: true, causing_pipelines: causes },
        );

        let warning = run.and_then(|run| self.describe_unfollowed_move(&run, change));
        self.record_stage_move(ctx, command, StageAliasMove::new(command.version, warning));
        Ok(CommandReply::Version(command.version.unwrap_or(0)))
    }

    pub(in crate::apply) fn run_of(&self, task: &TaskKey) -> Result<&Arc<Run>, CommandError> {
        let run = task.run().and_then(|run| self.run(&task.project, run));
        run.ok_or_else(|| CommandError::not_found("task", task))
    }

    /// Checks the request's names and expected revision, and returns the version that it names.
    fn check_alias_request(
        &self,
        command: &SetAlias,
    ) -> Result<Option<&ModelVersion>, CommandError> {
        let SetAlias { project, model: name, alias, .. } = command;
        let model =
            self.model(project, name).ok_or_else(|| CommandError::not_found("model", name))?;
        let version = command.version.map(|number| {
            let missing = || CommandError::not_found("model version", format!("{name}@{number}"));
            model.version(number).ok_or_else(missing)
        });
        let version = version.transpose()?;

        let current = model.aliases.get(alias);
        let revision = current.map_or(0, |current| current.revision);
        if command.expected_revision.is_some_and(|expected| expected != revision) {
            let current_target = current.map_or("unset".to_owned(), |current| {
                format!("version {} (revision {revision})", current.version)
            });
            return Err(CommandError::precondition(format!(
                "{name}@{alias} was changed concurrently and is now {current_target}; check it and try again"
            )));
        }
        Ok(version)
    }

    /// Adds the move to the history, unless a deploy stage of its run will, and returns its target.
    fn record_alias_release(
        &mut self,
        change: AliasChange<'_>,
        version: &ModelVersion,
        principal: &str,
        run: Option<&Run>,
    ) -> AliasTarget {
        let gate = None;
        let will_deploy =
            run.is_some_and(|run| !run.release_deploy_stages(&change.model_ref(), gate).is_empty());
        let release = (self.version_has_release_policy() && !will_deploy).then(|| {
            let known_sources = self.known_sources(change.project, change.model, version.root);
            let model = known_sources
                .map_or_else(|| SourceSet::without_run(version), |sources| sources.model.clone());
            let sources = ReleaseSources { model, ..Default::default() };
            let release = Release {
                run: run.map(|run| run.name.clone()),
                experiment: run.and_then(|run| run.policy.experiment_code()),
                // The leader finds a run's sources when a stage deploys the model.
                sources: run.is_none().then(|| Arc::new(sources)),
                ..self.next_release(change.project, change.model_ref(), version, principal)
            };
            let (_, _, release_number) = self.store_release(release);
            release_number
        });

        // A person's move keeps the previous origin, so that runs which were too old to move the
        // alias before still are.
        let previous = self.alias_targets((change.project, change.model, change.alias)).settled;
        let previous = previous.and_then(|target| target.origin);
        AliasTarget {
            version: version.number,
            at: self.clock.wall,
            by_hand: run.is_none(),
            release,
            origin: run
                .map(|run| Arc::new(run.origin().replacing(previous.as_deref())))
                .or(previous),
        }
    }

    fn describe_unfollowed_move(&self, run: &Run, change: AliasChange<'_>) -> Option<String> {
        let alias = change.model_ref();
        let deployment = self.deployments_in(change.project).find(|deployment| {
            deployment
                .serving_or_stopped_for_capacity()
                .is_some_and(|serving| serving.spec.model_ref() == alias)
                && run.deploy_stages().all(|(_, deploy)| deploy.name != deployment.name)
        })?;
        Some(format!(
            "{alias} was moved, but deployment {} does not follow a stage's move; run a deploy stage for it",
            deployment.name
        ))
    }

    /// Records the result with the run, if a stage asked for the move.
    fn record_stage_move(
        &mut self,
        ctx: &mut ApplyContext,
        command: &SetAlias,
        result: StageAliasMove,
    ) {
        let SetAlias { project, model, alias, task: Some(task), .. } = command else { return };
        if let Some(message) = result.warning.clone() {
            self.emit(ctx, Some(project), EventKind::AliasWarning { task: task.clone(), message });
        }

        let name = format!("{model}@{alias}");
        if let Some(Ok(run)) = task.run().map(|run| self.run_mut(project, run))
            && (run.alias_moves.len() < STAGE_MOVES_MAX || run.alias_moves.contains_key(&name))
        {
            run.alias_moves.insert(name, result);
        }
    }
}
