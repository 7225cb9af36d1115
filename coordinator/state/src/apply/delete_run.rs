//! Deletes finished runs, and replaces the archive once it has been rewritten without them.

use std::sync::Arc;

use runyard_types::FrozenText::{DatasetSource, ModelSource};
use runyard_types::{ProjectName, RunName};

use crate::blob_lifetime::RetentionRules;
use crate::command::{DeleteRun, RewriteArchive};
use crate::entity::{Archive, DeletedRuns, RunLabels};
use crate::error::CommandError;
use crate::event::{Event, EventKind, EventNumber};
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// Applies `DeleteRun`. The run's archived records remain until the archive is rewritten, but
    /// lookups no longer find them.
    pub(crate) fn delete_run(
        &mut self,
        ctx: &mut ApplyContext,
        command: DeleteRun,
    ) -> Result<CommandReply, CommandError> {
        let DeleteRun { project, run: name, created_at, principal } = command;
        let existing = self.archives.get(&project);
        let mut archive =
            existing.map_or_else(Archive::default, |existing| Archive::clone(existing));
        match self.run(&project, &name) {
            Some(run) if !run.state.is_final() => {
                return Err(CommandError::precondition(format!(
                    "run {name} is {}; cancel it first, or wait for it to finish",
                    run.state.as_str()
                )));
            }
            Some(run) if !self.is_run_archivable(run) => {
                return Err(CommandError::precondition(format!(
                    "run {name} has finished, but its last logs and metrics are still being uploaded; try \
                     again in a moment"
                )));
            }
            None if !archive.has(&name) => return Err(self.missing_run_error(&project, &name)),
            Some(_) | None => {}
        }

        if self.supports_retention()
            && let Some(version) = RetentionRules::new(self, &project).version_made_by(&name)
        {
            let remedy = match DatasetSource.rest_of(version) {
                Some(version) => format!("remove the version first with `runyard datasets rm {version}`"),
                None if self.version_removes_used_versions() => format!(
                    "remove the version first with `runyard models rm {}`, or let the run's logs, \
                     checkpoints and other outputs expire under `runyard storage retention`",
                    ModelSource.rest_of(version).unwrap_or(version)
                ),
                None => "its logs, checkpoints and other outputs expire under `runyard storage retention`"
                    .to_owned(),
            };
            return Err(CommandError::precondition(format!(
                "cannot delete run {name}: it produced {version}, which could no longer be \
                 reproduced; {remedy}"
            )));
        }
        if let Some(dependant) = self.describe_run_dependant(&project, &name) {
            return Err(CommandError::precondition(format!(
                "cannot delete run {name}: it produced {dependant}, which would lose its lineage; move that to \
                 another version first"
            )));
        }

        self.move_run_to_archive(&project, &name, &mut archive);
        if let Some(archived) = archive.pipelines.get_mut(&name.pipeline) {
            archived.remove(name.number);
        }

        // Record the deletion even if there is no archive yet: the first segment may be in flight
        // and contain this run's events.
        let earlier = archive.deleted;
        archive.deleted = Some(DeletedRuns {
            // The creation time of the oldest deleted run.
            since: earlier.map_or(created_at, |earlier| earlier.since.min(created_at)),
            at: self.clock.wall,
            runs: earlier.map_or(0, |earlier| earlier.runs).saturating_add(1),
        });
        self.archives.insert_mut(project.clone(), Arc::new(archive));

        self.set_run_labels(&project, &name, RunLabels::default());
        self.failed_days.remove_mut(&(project.clone(), name.clone()));
        self.remove_events_of_run(&project, &name);
        // Event numbering continues after this event, so the numbers of the removed events are not
        // reused.
        self.emit(ctx, Some(&project), EventKind::RunDeleted { run: name, principal });
        Ok(CommandReply::Done)
    }

    fn remove_events_of_run(&mut self, project: &ProjectName, run: &RunName) {
        let is_of_run = |event: &Event| {
            event.project.as_ref() == Some(project) && event.kind.run() == Some(run)
        };
        let events = self.events.iter().filter(|(_, event)| is_of_run(event));
        let numbers: Vec<EventNumber> = events.map(|(number, _)| *number).collect();
        for number in numbers {
            self.events.remove_mut(&number);
        }
    }

    pub(crate) fn rewrite_archive(
        &mut self,
        command: RewriteArchive,
    ) -> Result<CommandReply, CommandError> {
        let RewriteArchive { project, from, to, deleted } = command;
        let archive = self.archives.get_mut(&project).map(Arc::make_mut);
        let Some(archive) = archive.filter(|archive| archive.manifest == Some(from)) else {
            return Err(CommandError::precondition(format!(
                "the archive of {project} grew while it was being rewritten"
            )));
        };

        archive.manifest = Some(to);
        // Runs deleted during the rewrite are still in the archive, so keep the marker in that
        // case.
        archive.deleted = archive.deleted.filter(|newer| *newer != deleted);
        Ok(CommandReply::Done)
    }

    /// Returns whether `run` is in neither the state nor the archive. A deleted run cannot be
    /// distinguished from one that never existed.
    pub fn is_deleted(&self, project: &ProjectName, run: &RunName) -> bool {
        self.run(project, run).is_none() && !self.is_archived(project, run)
    }

    /// Describes a model alias or serving deployment that depends on a model version produced by
    /// `run`, if there is one.
    fn describe_run_dependant(&self, project: &ProjectName, run: &RunName) -> Option<String> {
        let is_made_by_run = |model, number| {
            let version = self.model(project, model).and_then(|model| model.version(number));
            version.and_then(|version| version.task.as_ref()?.run()) == Some(run)
        };

        let mut models = self.models.values().filter(|model| model.project == *project);
        let alias = models.find_map(|model| {
            let mut aliases = model.aliases.iter();
            let (alias, _) =
                aliases.find(|(_, target)| is_made_by_run(&model.name, target.version))?;
            Some(format!("{}@{alias}", model.name))
        });

        alias.or_else(|| {
            let deployments =
                self.deployments.values().filter(|deployment| deployment.project == *project);
            // A revision that was stopped for capacity serves again if the rollout fails.
            let serving = deployments.filter_map(|deployment| {
                Some((deployment, deployment.serving_or_stopped_for_capacity()?))
            });
            let mut serving = serving.filter(|(_, revision)| {
                is_made_by_run(&revision.spec.model, revision.spec.model_version)
            });
            serving.next().map(|(deployment, _)| {
                format!("the model that deployment {} serves", deployment.name)
            })
        })
    }
}
