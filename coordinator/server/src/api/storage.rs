//! The `Storage` service: retention, and the usage, collection and verification of the blob store.

mod check;
mod collect;
mod derived;
mod explain;
mod job;
mod removal;
mod retention;
mod usage;
mod walk;

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_proto::v1::storage_server::Storage;
use runyard_proto::v1::{
    CheckStorageRequest, CheckStorageResponse, CleanUpRemovedRequest, CleanUpRemovedResponse,
    CollectStorageRequest, CollectStorageResponse, ExplainStorageRequest, ExplainStorageResponse,
    GetRetentionRequest, MeasureStorageRequest, MeasureStorageResponse, RetentionPolicy,
    SetRetentionRequest,
};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_state::State;
use runyard_transport::FairPermit;
use runyard_types::ProjectName;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use self::job::{JobStream, StorageJob};
use crate::context::ServerContext;

/// Maximum number of requests that scan the store at once. Each holds all of a project's blob
/// references in memory.
const SCANS_MAX: usize = 2;

/// Implements the `Storage` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct StorageService {
    ctx: ServerContext,
    scan_permits: Arc<Semaphore>,
}

impl StorageService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx, scan_permits: Arc::new(Semaphore::new(SCANS_MAX)) }
    }

    /// Admits a long request, and returns the state that it starts from.
    async fn admit<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(FairPermit<String>, Arc<State>), Status> {
        let principal = authentication::request_principal(&self.ctx.replicated, request)?;
        let permit = self.ctx.admission.acquire_stream_permit(&principal.name)?;
        let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        Ok((permit, Arc::clone(&view.state)))
    }

    /// Returns the project that a request names, or all that have data if it names none.
    fn projects(&self, state: &State, requested: &str) -> Result<Vec<ProjectName>, Status> {
        let mut projects: BTreeSet<ProjectName> =
            self.ctx.store.project_names().into_iter().collect();
        projects.extend(state.projects_with_blobs().into_iter().cloned());
        if requested.is_empty() {
            return Ok(projects.into_iter().collect());
        }

        let project = names::parse_project(requested)?;
        if projects.contains(&project) || state.knows_project(&project) {
            return Ok(vec![project]);
        }
        Err(Status::not_found(format!(
            "project `{project}` has no stored data; `runyard storage du` lists those that have"
        )))
    }
}

runyard_requests::grpc_service!(
    impl Storage for StorageService {
        type MeasureStorageStream = JobStream<MeasureStorageResponse>;
        type ExplainStorageStream = JobStream<ExplainStorageResponse>;
        type CleanUpRemovedStream = JobStream<CleanUpRemovedResponse>;
        type CollectStorageStream = JobStream<CollectStorageResponse>;
        type CheckStorageStream = JobStream<CheckStorageResponse>;


        async fn get_retention(
            &self,
            request: Request<GetRetentionRequest>,
        ) -> Result<Response<RetentionPolicy>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            retention::get(&self.ctx, &request.get_ref().project).await.map(Response::new)
        }

        async fn set_retention(
            &self,
            request: Request<SetRetentionRequest>,
        ) -> Result<Response<RetentionPolicy>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            retention::set(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn measure_storage(
            &self,
            request: Request<MeasureStorageRequest>,
        ) -> Result<Response<Self::MeasureStorageStream>, Status> {
            let (permit, state) = self.admit(&request).await?;
            let projects = self.projects(&state, &request.get_ref().project)?;

            let job = StorageJob::default();
            let store = Arc::clone(&self.ctx.store);
            let work = job.clone().scan(Arc::clone(&self.scan_permits), move |job| {
                usage::measure(job, &state, &store, &projects)
            });
            Ok(job
                .respond(permit, work, |progress, result| MeasureStorageResponse { progress, result }))
        }

        async fn explain_storage(
            &self,
            request: Request<ExplainStorageRequest>,
        ) -> Result<Response<Self::ExplainStorageStream>, Status> {
            let (permit, state) = self.admit(&request).await?;
            let ExplainStorageRequest { project, target } = request.into_inner();
            let project = names::parse_project(&project)?;
            let items = explain::resolve(&self.ctx, &state, &project, &target).await?;

            let job = StorageJob::default();
            let store = Arc::clone(&self.ctx.store);
            let work = job.clone().scan(Arc::clone(&self.scan_permits), move |job| {
                explain::explain(job, &state, &store, &project, items)
            });
            Ok(job
                .respond(permit, work, |progress, result| ExplainStorageResponse { progress, result }))
        }

        async fn clean_up_removed(
            &self,
            request: Request<CleanUpRemovedRequest>,
        ) -> Result<Response<Self::CleanUpRemovedStream>, Status> {
            let (permit, state) = self.admit(&request).await?;
            let CleanUpRemovedRequest { project, target } = request.into_inner();
            let project = names::parse_project(&project)?;
            let removed = removal::resolve(&state, &project, &target)?;

            let job = StorageJob::default();
            let (ctx, scan_permits) = (self.ctx.clone(), Arc::clone(&self.scan_permits));
            let work = removal::clean_up(job.clone(), ctx, scan_permits, state, project, removed);
            Ok(job
                .respond(permit, work, |progress, result| CleanUpRemovedResponse { progress, result }))
        }

        async fn collect_storage(
            &self,
            request: Request<CollectStorageRequest>,
        ) -> Result<Response<Self::CollectStorageStream>, Status> {
            let (permit, state) = self.admit(&request).await?;
            let request = request.into_inner();
            let projects = self.projects(&state, &request.project)?;
            if !request.dry_run && !state.is_collection_on() {
                return Err(Status::failed_precondition(runyard_controllers::collect::COLLECTION_IS_OFF));
            }

            let job = StorageJob::default();
            let work = collect::collect(job.clone(), self.ctx.controller_context(), projects, request);
            Ok(job
                .respond(permit, work, |progress, result| CollectStorageResponse { progress, result }))
        }

        async fn check_storage(
            &self,
            request: Request<CheckStorageRequest>,
        ) -> Result<Response<Self::CheckStorageStream>, Status> {
            let (permit, state) = self.admit(&request).await?;
            let projects = self.projects(&state, &request.get_ref().project)?;

            let job = StorageJob::default();
            let ctx = self.ctx.clone();
            let work = job
                .clone()
                .scan(Arc::clone(&self.scan_permits), move |job| check::check(job, &ctx, &projects));
            Ok(job.respond(permit, work, |progress, result| CheckStorageResponse { progress, result }))
        }
    }
);
