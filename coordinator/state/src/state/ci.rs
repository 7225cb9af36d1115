//! Queries about repositories, held runs and reserved secrets.

use std::sync::Arc;

use runyard_pipeline_model::SecretName;
use runyard_types::{Name, ProjectName};

use super::State;
use crate::entity::{
    Approval, CheckOutcome, CommitCheck, Repository, Run, RunHold, SecretReservation,
};

impl State {
    /// Returns a repository by name.
    pub fn repository(&self, project: &ProjectName, name: &Name) -> Option<&Arc<Repository>> {
        self.ci.repositories.get(&(project.clone(), name.clone()))
    }

    /// Returns why the run's tasks may not start yet, or `None` if they may.
    pub fn start_hold<'a>(&'a self, run: &'a Run) -> Option<RunHold<'a>> {
        if run.state.is_final() {
            return None;
        }
        if run.policy.pull_request().is_some_and(|pull| pull.approval == Approval::Pending) {
            return Some(RunHold::Approval);
        }

        run.policy.groups.iter().find_map(|group| {
            let first = self
                .ci
                .concurrency_groups
                .get(&(run.project.clone(), group.name.clone()))?
                .first()?;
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

    /// Returns the pull request's current commit status if it reports on `run`.
    pub fn current_commit_check(&self, run: &Run) -> Option<&CommitCheck> {
        let trigger = run.policy.trigger.as_ref()?;
        let pull = run.policy.pull_request()?;
        let repository = self.repository(&run.project, &trigger.repository)?;
        let check = repository.pull_requests.get(&pull.number)?.checks.get(&trigger.file)?;
        (check.run() == Some(&run.name)).then_some(check)
    }

    /// Returns whether `run` is for the head of a pull request whose changes to its gates or their
    /// tests no operator has approved.
    pub fn awaits_gate_approval(&self, run: &Run) -> bool {
        let changes_gates = run
            .policy
            .pull_request()
            .is_some_and(|pull| !pull.changed_gates.is_empty() || !pull.changed_tests.is_empty());
        let outcome = self.current_commit_check(run).map(|check| &check.outcome);
        changes_gates && matches!(outcome, Some(CheckOutcome::Run { gate_approver: None, .. }))
    }
}
