//! Builds the commands that concern one revision.

use runyard_state::entity::{Deployment, Revision};
use runyard_state::{
    AdvanceRevision, Command, ReportRevision, RevisionOutcome, RevisionStep, RevisionUpdate,
    UpdateRevision,
};

pub(super) fn advance_command(
    deployment: &Deployment,
    revision: u32,
    to: RevisionStep,
    reason: String,
) -> Command {
    let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
    Command::AdvanceRevision(AdvanceRevision { project, deployment, revision, to, reason })
}

pub(super) fn report_command(
    deployment: &Deployment,
    revision: u32,
    outcome: RevisionOutcome,
    requests: u64,
    errors: u64,
) -> Command {
    let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
    Command::ReportRevision(ReportRevision {
        project,
        deployment,
        revision,
        outcome,
        requests,
        errors,
    })
}

pub(super) fn update_command(
    deployment: &Deployment,
    revision: &Revision,
    update: RevisionUpdate,
) -> Command {
    let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
    Command::UpdateRevision(UpdateRevision {
        project,
        deployment,
        revision: revision.number,
        update,
    })
}
