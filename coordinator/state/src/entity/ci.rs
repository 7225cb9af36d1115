//! The part of the state that serves triggered runs, and the questions that others ask of it.

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync, VectorSync};
use runyard_pipeline::{Notify, SecretName};
use runyard_types::{DeploymentName, Name, ProjectName, RunName};
use serde::{Deserialize, Serialize};

use super::{
    Approval, CheckOutcome, CommitCheck, GroupName, OutboxItem, OutboxKey, Repository,
    RepositoryRef, Run,
};
use crate::state::State;

/// Repositories, concurrency groups and the outbox. Empty before state version 4.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CiState {
    pub repositories: RedBlackTreeMapSync<RepositoryRef, Arc<Repository>>,
    /// The unfinished runs of each concurrency group, oldest first.
    pub groups: RedBlackTreeMapSync<(ProjectName, GroupName), VectorSync<RunName>>,
    pub outbox: RedBlackTreeMapSync<OutboxKey, Arc<OutboxItem>>,
    /// The highest revision given to an outbox item.
    pub(crate) outbox_revision: u64,
    /// Secrets that a `notify:` block has used. They stay reserved until they are removed.
    pub(crate) notify_secrets: RedBlackTreeSetSync<(ProjectName, SecretName)>,
    /// The webhooks of the run that last deployed each deployment. A rollback may come long after
    /// that run was archived.
    pub(crate) rollback_webhooks: RedBlackTreeMapSync<(ProjectName, DeploymentName), Vec<Notify>>,
}

/// Why a run has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunHold<'a> {
    /// A fork's commit has not been approved.
    Approval,
    /// An earlier run of a concurrency group has not finished.
    Behind { group: &'a GroupName, run: &'a RunName },
}

/// Why stages may not name a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretReservation<'a> {
    /// It is a credential of this repository.
    Repository(&'a Name),
    /// It is the URL or the signing key of a `notify:` webhook.
    Notify,
}

impl State {
    /// Returns a repository by name.
    pub fn repository(&self, project: &ProjectName, name: &Name) -> Option<&Arc<Repository>> {
        self.ci.repositories.get(&(project.clone(), name.clone()))
    }

    /// Returns why the run's tasks may not start yet, or `None` if they may.
    pub fn hold_on<'a>(&'a self, run: &'a Run) -> Option<RunHold<'a>> {
        if run.state.is_final() {
            return None;
        }
        if run.policy.pull_request().is_some_and(|pull| pull.approval == Approval::Pending) {
            return Some(RunHold::Approval);
        }

        run.policy.groups.iter().find_map(|group| {
            let first = self.ci.groups.get(&(run.project.clone(), group.name.clone()))?.first()?;
            (*first != run.name).then_some(RunHold::Behind { group: &group.name, run: first })
        })
    }

    /// Returns why no stage may get this secret, or `None` if stages may.
    pub fn secret_reservation(
        &self,
        project: &ProjectName,
        secret: &SecretName,
    ) -> Option<SecretReservation<'_>> {
        let mut repositories =
            self.ci.repositories.values().filter(|repository| repository.project == *project);
        match repositories
            .find(|repository| repository.settings.credentials().any(|name| name == secret))
        {
            Some(repository) => Some(SecretReservation::Repository(&repository.name)),
            None => {
                let key = (project.clone(), secret.clone());
                self.ci.notify_secrets.contains(&key).then_some(SecretReservation::Notify)
            }
        }
    }

    /// Returns the pull request's current check if it follows `run`.
    pub fn current_check(&self, run: &Run) -> Option<&CommitCheck> {
        let (trigger, pull) = (run.policy.trigger.as_ref()?, run.policy.pull_request()?);
        let repository = self.repository(&run.project, &trigger.repository)?;
        let check = repository.pull_requests.get(&pull.number)?.checks.get(&trigger.file)?;
        (check.run() == Some(&run.name)).then_some(check)
    }

    /// Returns whether `run` is for the head of a pull request whose changes to its gates no
    /// operator has approved.
    pub fn awaits_gate_approval(&self, run: &Run) -> bool {
        let changes_gates =
            run.policy.pull_request().is_some_and(|pull| !pull.changed_gates.is_empty());
        let outcome = self.current_check(run).map(|check| &check.outcome);
        changes_gates && matches!(outcome, Some(CheckOutcome::Run { gate_approver: None, .. }))
    }
}
