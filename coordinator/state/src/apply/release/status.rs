//! Says where a release stands, for the history that users see.

use runyard_types::DeploymentName;
use runyard_types::states::ReleaseState;

use crate::entity::{Deployment, Objection, Release, ReleaseOutcome, Revision, RevisionState};
use crate::state::State;

/// Where a release stands, or how it ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseStatus {
    pub state: ReleaseState,
    /// The reason, or what the release waits for. May be empty.
    pub detail: String,
    /// The revisions that serve or served the release.
    pub revisions: Vec<(DeploymentName, u32)>,
}

type ReleaseRevisions<'a> = [(&'a Deployment, &'a Revision)];

impl State {
    /// Returns the status of a release as a whole, or in the deployment `scope`.
    pub fn release_status(
        &self,
        release: &Release,
        scope: Option<&DeploymentName>,
    ) -> ReleaseStatus {
        let deployments: Vec<&Deployment> = (release.deployments.iter())
            .filter(|name| scope.is_none_or(|scope| scope == *name))
            .filter_map(|name| Some(&**self.deployment(&release.project, name)?))
            .collect();
        let revisions: Vec<_> = (deployments.iter())
            .flat_map(|deployment| {
                deployment.revisions.iter().map(move |revision| (*deployment, revision))
            })
            .filter(|(_, revision)| revision.release_key(&release.project) == Some(release.key()))
            .collect();

        let is_serving = revisions.iter().any(|(deployment, revision)| {
            revision.state == RevisionState::Serving
                && deployment.rolling_back_from.is_none()
                && (scope.is_some() || !revision.is_staging())
        });
        let mut rollbacks = release.rollbacks.iter();
        let rollback = rollbacks.find(|(name, _)| scope.is_none_or(|scope| scope == *name));

        let (state, detail) = match (&release.outcome, rollback) {
            (outcome, _)
                if is_serving && (scope.is_some() || *outcome == ReleaseOutcome::Released) =>
            {
                (ReleaseState::Live, String::new())
            }
            (ReleaseOutcome::Superseded(reason), _) => (ReleaseState::Superseded, reason.clone()),
            (_, Some((_, cause))) | (ReleaseOutcome::RolledBack(cause), None) => {
                (ReleaseState::RolledBack, cause.clone())
            }
            (ReleaseOutcome::Open, None) => self.open_status(release),
            (ReleaseOutcome::Rejected(reason), None) => (ReleaseState::Rejected, reason.clone()),
            (ReleaseOutcome::Stopped(reason), None) => (ReleaseState::Stopped, reason.clone()),
            (ReleaseOutcome::Staged(_), None) => {
                (ReleaseState::Staged, "its run left out production".to_owned())
            }
            (ReleaseOutcome::Released, None) => {
                self.unserved_status(release, &deployments, &revisions)
            }
        };

        let revisions = revisions
            .iter()
            .map(|(deployment, revision)| (deployment.name.clone(), revision.number));
        ReleaseStatus { state, detail, revisions: revisions.collect() }
    }

    fn open_status(&self, release: &Release) -> (ReleaseState, String) {
        let wait_reason = self.run_of_release(release).and_then(|run| {
            let stage =
                run.pipeline.stages.iter().find(|stage| self.waits_for_person(run, stage))?;
            let Some(role) = run.awaited_approver(&stage.name) else {
                return Some(self.result_task(run, &stage.name)?.reason.lines().next()?.to_owned());
            };

            let reason = Objection::describe_all(&run.approvals.get(&stage.name)?.objections);
            let separator = if reason.is_empty() { "" } else { "; " };
            let command = format!("runyard approve {}/{} --reason TEXT", run.name, stage.name);
            Some(format!("{reason}{separator}needs the {} role: `{command}`", role.as_str()))
        });
        wait_reason.map_or((ReleaseState::Pending, String::new()), |wait_reason| {
            (ReleaseState::Waiting, wait_reason)
        })
    }

    /// Returns the status of a final release that no deployment serves now.
    fn unserved_status(
        &self,
        release: &Release,
        deployments: &[&Deployment],
        revisions: &ReleaseRevisions<'_>,
    ) -> (ReleaseState, String) {
        let last_final_move =
            release.alias_key().and_then(|alias| self.alias_targets(alias).settled);
        let has_alias =
            last_final_move.is_some_and(|target| target.release == Some(release.number));
        let describe = |deployment| self.describe_next_release(deployment).unwrap_or_default();

        // A follow request asks for approval to deploy an alias that a person moved.
        let mut awaiting_approval = deployments
            .iter()
            .filter(|deployment| self.awaited_follow_request(deployment).is_some());
        if has_alias && let Some(deployment) = awaiting_approval.next() {
            return (ReleaseState::Waiting, describe(deployment));
        }
        if let Some((deployment, rolling)) =
            revisions.iter().find(|(_, revision)| revision.state.is_rolling())
        {
            return (
                if rolling.waits_for_person() {
                    ReleaseState::Waiting
                } else {
                    ReleaseState::Pending
                },
                describe(deployment),
            );
        }

        // A rollback's restart can fail after the release has served.
        let has_served = |deployment: &Deployment| {
            revisions.iter().any(|(other, revision)| {
                other.name == deployment.name && revision.state.has_served()
            })
        };
        match revisions.last() {
            Some((deployment, last))
                if last.state == RevisionState::Failed && !has_served(deployment) =>
            {
                (ReleaseState::Stopped, last.reason.clone())
            }
            // A file may have only staging deployments.
            Some((_, last))
                if has_alias && last.is_staging() && last.state == RevisionState::Serving =>
            {
                (ReleaseState::Live, format!("as {}", release.model))
            }
            None if has_alias => (ReleaseState::Live, format!("as {}", release.model)),
            _ => (ReleaseState::Replaced, String::new()),
        }
    }
}
