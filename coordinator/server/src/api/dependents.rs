//! The RPC that tells an admin what a change or the removal of a secret or a user affects.

mod of_secret;
mod of_user;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use runyard_leader::secrets::store::parse_secret_name;
use runyard_pipeline::{Pipeline, parse_despite_errors};
use runyard_proto::v1::{Dependent, ListDependentsRequest, ListDependentsResponse};
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_requests::projects::readable_projects;
use runyard_state::State;
use runyard_state::entity::{Grants, Repository, Role, Run, RunTemplate};
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tonic::Status;

use super::users::optional_project;
use crate::context::ServerContext;

pub(super) async fn list(
    ctx: &ServerContext,
    request: ListDependentsRequest,
) -> Result<ListDependentsResponse, Status> {
    let ListDependentsRequest { project, secret, user, is_removal } = request;
    let secret = match (secret.is_empty(), user.is_empty()) {
        (false, true) => Some(parse_secret_name(&secret)?),
        (true, false) => None,
        _ => return Err(Status::invalid_argument("name either a secret or a user")),
    };
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let projects: Vec<ProjectName> = match optional_project(&project)? {
        Some(project) => vec![project],
        None => {
            readable_projects(&view.state, &Grants::everywhere(Role::Admin)).into_keys().collect()
        }
    };

    // The triggers' pipeline files are parsed, which takes a while.
    let polls = Arc::clone(&ctx.repositories);
    let search = blocking(move || {
        let items = projects.iter().flat_map(|project| {
            let search = DependentSearch { state: &view.state, project, is_removal };
            match &secret {
                Some(secret) => search.of_secret(secret, &polls),
                None => search.of_user(&user),
            }
        });
        ListDependentsResponse { items: items.collect() }
    });
    search.await.map_err(task_failed("find the dependents"))
}

/// A search in one project.
struct DependentSearch<'a> {
    state: &'a State,
    project: &'a ProjectName,
    /// Whether a removal is about to happen. Otherwise `state` already has the change.
    is_removal: bool,
}

impl DependentSearch<'_> {
    fn dependent(&self, subject: &str, effect: &str, remedy: &str) -> Dependent {
        let [project, subject, effect, remedy] =
            [self.project.as_str(), subject, effect, remedy].map(str::to_owned);
        Dependent { project, subject, effect, remedy }
    }

    fn repositories(&self) -> impl Iterator<Item = &Repository> {
        let repositories = self.state.ci.repositories.values().map(|repository| &**repository);
        repositories.filter(|repository| repository.project == *self.project)
    }

    fn unfinished_runs(&self) -> impl Iterator<Item = &Run> {
        let runs = self.state.runs.values().map(|run| &**run);
        runs.filter(|run| run.project == *self.project && !run.state.is_final())
    }

    /// Returns the submissions that data triggers repeat. One whose file is refused counts too: it still
    /// notifies, and needs the same once it is corrected.
    fn submitted_triggers(&self) -> impl Iterator<Item = (&RunTemplate, Pipeline)> {
        self.state.data_triggers_of(self.project).filter_map(|(_, trigger)| {
            let template = trigger.template.as_deref()?;
            let file = &template.file;
            Some((template, parse_despite_errors(&file.name, &file.text, &file.params)?))
        })
    }
}
