//! The plain facts about one command: what it asked for, and what differs afterwards.

use runyard_state::entity::{Deployment, Revision, Task, TaskState};
use runyard_state::{Command, EventKind, State};
use runyard_types::{AliasName, Digest, ProjectName, RunName};

use crate::releases::repository::SimRepository;
use crate::releases::{CHAMPION, MODEL, PRODUCTION, name};
use crate::state_machine::AppliedCommand;

/// The state version with which the six rules start.
const RULES_VERSION: u32 = 5;
/// Before this state version, a followed alias with the spec of an earlier revision is a restart.
const FOLLOWED_ALIASES_VERSION: u32 = 7;

pub(super) struct Observation<'a> {
    pub(super) command: &'a Command,
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) events: Vec<&'a EventKind>,
    pub(super) repository: &'a SimRepository,
    /// The revisions of the deployments that the command has touched.
    pub(super) revisions: Vec<RevisionChange<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct RevisionChange<'a> {
    pub(super) old_deployment: Option<&'a Deployment>,
    pub(super) deployment: &'a Deployment,
    pub(super) old: Option<&'a Revision>,
    pub(super) new: &'a Revision,
}

/// A request by a person or a stage to move the champion, which the state has accepted.
pub(super) struct AliasRequest<'a> {
    pub(super) weights: Option<Digest>,
    pub(super) is_override: bool,
    /// The run whose stage asks.
    pub(super) run: Option<&'a RunName>,
}

impl<'a> Observation<'a> {
    pub(super) fn of(applied: &'a AppliedCommand, repository: &'a SimRepository) -> Self {
        let AppliedCommand { before, after, .. } = applied;
        let mut revisions = Vec::new();
        for (key, deployment) in &after.deployments {
            let old_deployment = before.deployments.get(key).map(|old| &**old);
            if old_deployment.is_none_or(|old| !std::ptr::eq(old, &**deployment)) {
                revisions.extend(deployment.revisions.iter().map(|new| {
                    let old = old_deployment.and_then(|old| old.revision(new.number));
                    RevisionChange { old_deployment, deployment, old, new }
                }));
            }
        }

        let events = applied.result.events.iter().map(|event| &event.kind).collect();
        Self { command: applied.change(), before, after, events, repository, revisions }
    }

    pub(super) fn has_rules(&self) -> bool {
        self.before.version >= RULES_VERSION
    }

    pub(super) fn records_followed_aliases(&self) -> bool {
        self.before.version >= FOLLOWED_ALIASES_VERSION
    }

    pub(super) fn starts_rules(&self) -> bool {
        !self.has_rules() && self.after.version >= RULES_VERSION
    }

    /// Returns the tasks that have ended, each with its run and the name of its stage.
    pub(super) fn finished(&self) -> impl Iterator<Item = (&'a RunName, &'a str, &'a Task)> {
        self.events.iter().filter_map(|event| {
            let (EventKind::TaskFinished { task, .. } | EventKind::TaskRestored { task, .. }) =
                event
            else {
                return None;
            };
            let task = &**self.after.tasks.get(task)?;
            Some((task.key.run()?, task.stage.as_ref()?.as_str(), task))
        })
    }

    /// Returns the run whose stage of this name has just succeeded.
    pub(super) fn succeeded(&self, stage: &str) -> Option<&'a RunName> {
        let mut finished = self.finished();
        Some(finished.find(|(_, at, task)| *at == stage && task.state == TaskState::Succeeded)?.0)
    }

    /// Returns the new revision that a deploy stage or a followed alias asked for.
    pub(super) fn deployed(&self) -> Option<RevisionChange<'a>> {
        let Command::Deploy(deploy) = self.command else { return None };
        self.revisions.iter().copied().find(|change| {
            change.old.is_none()
                && change.deployment.name == deploy.deployment
                && (&change.new.spec, &change.new.task) == (&deploy.spec, &deploy.task)
        })
    }

    /// Returns the existing revision with which a deploy stage has succeeded at once, and its run.
    pub(super) fn confirmed(&self) -> Option<(&'a RunName, &'a Deployment, &'a Revision)> {
        let Command::Deploy(deploy) = self.command else { return None };
        let task = self.after.tasks.get(deploy.task.as_ref()?)?;
        let deployment = &**self.after.deployment(&deploy.project, &deploy.deployment)?;
        let revision = deployment.revision(task.revision?)?;
        (task.state == TaskState::Succeeded).then_some((task.key.run()?, deployment, revision))
    }

    /// Returns the position of the event that reports the rollback of this revision.
    pub(super) fn rollback_position(&self, change: RevisionChange<'a>) -> Option<usize> {
        self.events.iter().position(|event| {
            matches!(event, EventKind::RolledBack { deployment, from, .. }
                if *deployment == change.deployment.name && *from == change.new.number)
        })
    }

    /// Returns the revision that an event names as the replacement of a rolled-back one.
    pub(super) fn restored(&self, change: RevisionChange<'a>) -> Option<&'a Revision> {
        self.events.iter().find_map(|event| {
            let EventKind::RolledBack { deployment, from, to, .. } = event else { return None };
            let is_own = *deployment == change.deployment.name && *from == change.new.number;
            change.deployment.revision((*to)?).filter(|_| is_own)
        })
    }

    /// Returns whether the command has rolled this revision back, even if it still has to serve.
    pub(super) fn is_rolled_back(&self, change: RevisionChange<'a>) -> bool {
        let Some((old, was)) = change.old_deployment.zip(change.old) else { return false };
        let starts_leaving = change.deployment.rolling_back_from == Some(was.number)
            && old.rolling_back_from != Some(was.number);
        let is_aborted = was.task.is_some()
            && was.state.is_rolling()
            && matches!(self.command, Command::Rollback(asked) if asked.deployment == old.name);
        starts_leaving || is_aborted || self.restored(change).is_some()
    }

    pub(super) fn alias_request(&self) -> Option<AliasRequest<'a>> {
        match self.command {
            Command::SetAlias(set) if set.alias.as_str() == CHAMPION => Some(AliasRequest {
                weights: set.version.and_then(|number| weights_of(self.after, number)),
                is_override: set.override_reason.iter().any(|reason| !reason.trim().is_empty()),
                run: set.task.as_ref().and_then(|task| task.run()),
            }),
            Command::AddModelVersion(add) if add.alias.is_some() => Some(AliasRequest {
                weights: Some(add.content.root),
                is_override: false,
                run: None,
            }),
            _ => None,
        }
    }

    pub(super) fn has_alias_moved(&self) -> bool {
        self.events.iter().any(|event| matches!(event, EventKind::AliasMoved { .. }))
    }

    pub(super) fn has_champion_changed(&self) -> bool {
        champion_in(self.before) != champion_in(self.after)
    }
}

impl<'a> RevisionChange<'a> {
    /// Returns the run whose deploy stage created the revision.
    pub(super) fn run(self) -> Option<&'a RunName> {
        self.new.task.as_ref()?.run()
    }

    pub(super) fn is_superseded_while_paused(self) -> bool {
        self.has_new_state()
            && self.new.progress.paused_by.is_some()
            && self.new.reason.starts_with("superseded")
    }

    pub(super) fn has_new_state(self) -> bool {
        self.old.is_none_or(|old| old.state != self.new.state)
    }
}

impl std::fmt::Display for RevisionChange<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "revision {} of {}", self.new.number, self.deployment.name)
    }
}

/// Returns the revision that serves or was stopped for a rollout, unless it is being rolled back.
pub(super) fn incumbent(deployment: &Deployment) -> Option<&Revision> {
    let number = deployment.serving.or(deployment.stopped_for_capacity)?;
    deployment
        .revision(number)
        .filter(|revision| deployment.rolling_back_from != Some(revision.number))
}

pub(super) fn production_in(state: &State) -> Option<&Deployment> {
    Some(state.deployment(&ProjectName::default_project(), &name(PRODUCTION))?)
}

fn weights_of(state: &State, version: u64) -> Option<Digest> {
    Some(state.model(&ProjectName::default_project(), &name(MODEL))?.version(version)?.root)
}

pub(super) fn champion_in(state: &State) -> Option<Digest> {
    let model = state.model(&ProjectName::default_project(), &name(MODEL))?;
    Some(model.version(model.aliases.get(&name::<AliasName>(CHAMPION))?.version)?.root)
}

/// Returns whether the run has a stage `production` that has yet to end.
pub(super) fn is_under_way(state: &State, run: &RunName) -> bool {
    let (project, stage) = (ProjectName::default_project(), name("production"));
    state.stage_tasks(&project, run, &stage).any(|task| !task.state.is_final())
}
