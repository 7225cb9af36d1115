//! The `Repositories` service: connects git repositories, polls them on request, and approves the
//! runs of their pull requests.

mod approve;
mod change;
mod settings;
#[cfg(test)]
mod tests;
pub(super) mod view;

use std::time::Duration;

use runyard_proto::v1::repositories_server::Repositories;
use runyard_proto::v1::{
    ApproveRunRequest, ApproveRunResponse, ListRepositoriesRequest, ListRepositoriesResponse,
    PauseRepositoryRequest, RemoveRepositoryResponse, Repository, RepositoryRequest,
    SetRepositoryRequest,
};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_state::entity::{self, RepositoryRef};
use runyard_state::{RepositoryChange, State};
use runyard_types::Name;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

/// How long a request may take if it waits for a poll. Clients give up after 20 seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Implements the `Repositories` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct RepositoriesService {
    ctx: ServerContext,
}

impl RepositoriesService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }

    /// Responds with the repository and its recent decisions on whether a commit starts a run.
    async fn details_response(&self, key: &RepositoryRef) -> Result<Response<Repository>, Status> {
        // The status is read first, so the state holds everything that its last poll recorded.
        let poll_status = self.ctx.repositories.status(key);
        let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        Ok(Response::new(view::details(&view.state, find(&view.state, key)?, poll_status)))
    }

    /// Polls, and responds when the poll has ended or at `deadline`. In the second case the poll
    /// continues, and the response has `polling` set.
    async fn poll_and_respond(
        &self,
        key: &RepositoryRef,
        deadline: Instant,
    ) -> Result<Response<Repository>, Status> {
        let has_ended = timeout_at(deadline, self.ctx.repositories.poll_now(key)).await.is_ok();
        let mut response = self.details_response(key).await?;
        response.get_mut().polling &= !has_ended;
        Ok(response)
    }
}

runyard_requests::grpc_service!(
    impl Repositories for RepositoriesService {
        async fn add_repository(
            &self,
            request: Request<SetRepositoryRequest>,
        ) -> Result<Response<Repository>, Status> {
            let deadline = Instant::now() + RESPONSE_TIMEOUT;
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let key = change::add(&self.ctx, principal, request.into_inner()).await?;
            self.poll_and_respond(&key, deadline).await
        }

        async fn update_repository(
            &self,
            request: Request<SetRepositoryRequest>,
        ) -> Result<Response<Repository>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let key = change::update(&self.ctx, principal, request.into_inner()).await?;
            self.ctx.repositories.request_poll(&key);
            self.details_response(&key).await
        }

        async fn list_repositories(
            &self,
            request: Request<ListRepositoriesRequest>,
        ) -> Result<Response<ListRepositoriesResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let repositories = view
                .state
                .ci
                .repositories
                .iter()
                .filter(|((repository_project, _), _)| *repository_project == project);
            let items = repositories
                .map(|(key, repository)| {
                    view::summary(&view.state, repository, self.ctx.repositories.status(key))
                })
                .collect();
            Ok(Response::new(ListRepositoriesResponse { index: view.index, items }))
        }

        async fn get_repository(
            &self,
            request: Request<RepositoryRequest>,
        ) -> Result<Response<Repository>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            self.details_response(&parse_key(&request.project, &request.name)?).await
        }

        async fn poll_repository(
            &self,
            request: Request<RepositoryRequest>,
        ) -> Result<Response<Repository>, Status> {
            let deadline = Instant::now() + RESPONSE_TIMEOUT;
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let key = parse_key(&request.project, &request.name)?;

            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            if find(&view.state, &key)?.paused {
                let (_, name) = &key;
                return Err(Status::failed_precondition(format!(
                    "cannot poll repository `{name}`: it is paused; an operator can resume it with \
                     `runyard repos resume {name}`"
                )));
            }
            drop(view);

            self.poll_and_respond(&key, deadline).await
        }

        async fn pause_repository(
            &self,
            request: Request<PauseRepositoryRequest>,
        ) -> Result<Response<Repository>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let key = parse_key(&request.project, &request.name)?;

            if request.paused {
                change::propose(&self.ctx, principal, &key, RepositoryChange::Pause).await?;
            } else {
                change::propose(&self.ctx, principal, &key, RepositoryChange::Resume).await?;
                self.ctx.repositories.request_poll(&key);
            }
            self.details_response(&key).await
        }

        async fn remove_repository(
            &self,
            request: Request<RepositoryRequest>,
        ) -> Result<Response<RemoveRepositoryResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let key = parse_key(&request.project, &request.name)?;
            change::propose(&self.ctx, principal, &key, RepositoryChange::Remove).await?;
            Ok(Response::new(RemoveRepositoryResponse {}))
        }

        async fn approve_run(
            &self,
            request: Request<ApproveRunRequest>,
        ) -> Result<Response<ApproveRunResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            approve::approve(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }
    }
);

fn parse_key(project: &str, name: &str) -> Result<RepositoryRef, Status> {
    let name = Name::new(name).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok((names::parse_project(project)?, name))
}

fn find<'a>(
    state: &'a State,
    (project, name): &RepositoryRef,
) -> Result<&'a entity::Repository, Status> {
    state.repository(project, name).map(|repository| &**repository).ok_or_else(|| {
        Status::not_found(format!(
            "project {project} has no repository `{name}`; `runyard repos ls` lists its repositories"
        ))
    })
}
