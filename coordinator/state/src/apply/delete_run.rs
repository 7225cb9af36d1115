//! Runs that nobody wants to keep.

use std::sync::Arc;

use runyard_types::{ProjectName, RunName};

use crate::command::{DeleteRun, RewriteArchive};
use crate::entity::{Archive, DeletedRuns};
use crate::error::CommandError;
use crate::event::{Event, EventKind, EventNumber};
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// What the archive's log has of it stays there until that is written anew, and is not found meanwhile.
    pub(crate) fn delete_run(
        &mut self,
        ctx: &mut ApplyContext,
        command: DeleteRun,
    ) -> Result<CommandReply, CommandError> {
        let DeleteRun { project, run: name, created_at, principal } = command;
        let known = self.archives.get(&project);
        let mut archive = known.map_or_else(Archive::default, |known| Archive::clone(known));
        match self.run(&project, &name) {
            Some(run) if !run.state.is_final() => {
                return Err(CommandError::precondition(format!(
                    "run {name} is {}; cancel it first, or wait for its end",
                    run.state.as_str()
                )));
            }
            Some(run) if !self.may_leave(run) => {
                return Err(CommandError::precondition(format!(
                    "run {name} is over, and the last of its logs and metrics are still on their way; delete it in a moment"
                )));
            }
            None if !archive.has(&name) => return Err(self.missing(&project, &name)),
            Some(_) | None => {}
        }
        if let Some(what) = self.stands_on(&project, &name) {
            return Err(CommandError::precondition(format!(
                "run {name} made {what}, which would be without its origin; move that first"
            )));
        }
        self.let_go(&project, &name, &mut archive);
        if let Some(past) = archive.pipelines.get_mut(&name.pipeline) {
            past.remove(name.number);
        }
        // Also where there is no archive yet: the first part may be on its way, with events of this run.
        let known = archive.deleted;
        archive.deleted = Some(DeletedRuns {
            since: known.map_or(created_at, |known| known.since.min(created_at)),
            at: self.clock.wall,
            runs: known.map_or(0, |known| known.runs).saturating_add(1),
        });
        self.archives.insert_mut(project.clone(), Arc::new(archive));
        self.forget_events_of(&project, &name);
        // Numbers go on behind this one, so none is given again.
        self.emit(ctx, Some(&project), EventKind::RunDeleted { run: name, principal });
        Ok(CommandReply::Done)
    }

    fn forget_events_of(&mut self, project: &ProjectName, run: &RunName) {
        let is_own = |event: &Event| {
            event.project.as_ref() == Some(project) && event.kind.run() == Some(run)
        };
        let own = self.events.iter().filter(|(_, event)| is_own(event));
        let own: Vec<EventNumber> = own.map(|(number, _)| *number).collect();
        for number in own {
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
                "the archive of {project} has grown since it was written anew"
            )));
        };
        archive.manifest = Some(to);
        // What was deleted meanwhile is still in it.
        archive.deleted = archive.deleted.filter(|newer| *newer != deleted);
        Ok(CommandReply::Done)
    }

    /// Whether there was such a run, and it was deleted. Of one that never was nothing is known either.
    pub fn is_deleted(&self, project: &ProjectName, run: &RunName) -> bool {
        self.run(project, run).is_none() && !self.is_archived(project, run)
    }

    /// What people name that came of a run: a model by its alias, a deployment.
    fn stands_on(&self, project: &ProjectName, run: &RunName) -> Option<String> {
        let made = |model, number| {
            let version = self.model(project, model)?.version(number)?;
            (version.task.run() == Some(run)).then_some(())
        };
        let mut models = self.models.values().filter(|model| model.project == *project);
        let alias = models.find_map(|model| {
            let mut aliases = model.aliases.iter();
            let (alias, _) = aliases.find(|(_, to)| made(&model.name, to.version).is_some())?;
            Some(format!("{}@{alias}", model.name))
        });
        alias.or_else(|| {
            let deployments = self.deployments.values().filter(|own| own.project == *project);
            let serving = deployments.filter_map(|own| Some((own, own.standing()?)));
            let mut serving = serving.filter(|(_, revision)| {
                made(&revision.spec.model, revision.spec.model_version).is_some()
            });
            serving.next().map(|(own, _)| format!("what deployment {} serves", own.name))
        })
    }
}
