//! Assembles the coordinator's gRPC services and HTTP routes.

use std::sync::Arc;

use runyard_agents::enrol::EnrolService;
use runyard_agents::service::AgentService;
use runyard_blobs::BlobService;
use runyard_cluster::follower_reads::FollowerReads;
use runyard_cluster::join::PeerJoinService;
use runyard_proto::agent::agent_server::AgentServer;
use runyard_proto::agent::enrol_server::EnrolServer;
use runyard_proto::peer::group_server::GroupServer;
use runyard_proto::v1::blobs_server::BlobsServer;
use runyard_proto::v1::datasets_server::DatasetsServer;
use runyard_proto::v1::experiments_server::ExperimentsServer;
use runyard_proto::v1::fleet_server::FleetServer;
use runyard_proto::v1::models_server::ModelsServer;
use runyard_proto::v1::pipelines_server::PipelinesServer;
use runyard_proto::v1::provenance_server::ProvenanceServer;
use runyard_proto::v1::repositories_server::RepositoriesServer;
use runyard_proto::v1::runs_server::RunsServer;
use runyard_proto::v1::storage_server::StorageServer;
use runyard_proto::v1::sweeps_server::SweepsServer;
use runyard_proto::v1::workers_server::WorkersServer;
use runyard_requests::auth::{blob_access, middleware};
use runyard_transport::flow_control;
use runyard_transport::limits::MESSAGE_BYTES_MAX;

use super::base_context::BaseContext;
use crate::api::datasets::DatasetsService;
use crate::api::experiments::ExperimentsService;
use crate::api::fleet::FleetService;
use crate::api::models::ModelsService;
use crate::api::pipelines::PipelinesService;
use crate::api::provenance::ProvenanceService;
use crate::api::repositories::RepositoriesService;
use crate::api::runs::RunsService;
use crate::api::storage::StorageService;
use crate::api::sweeps::SweepsService;
use crate::api::workers::WorkersService;
use crate::context::ServerContext;
use crate::mlflow;
use crate::web::{self, metrics_only_router};

/// Builds the services with which a follower answers reads from its local state.
pub(crate) fn follower_reads(ctx: &ServerContext) -> FollowerReads {
    let replicated = ctx.replicated.clone();
    let ctx = ServerContext { replicated: replicated.with_stale_reads(), ..ctx.clone() };

    let runs = RunsServer::new(RunsService::new(ctx.clone()));
    let routes = tonic::service::Routes::new(runs);
    let routes = routes
        .add_service(FleetServer::new(FleetService::new(ctx.clone())))
        .add_service(ModelsServer::new(ModelsService::new(ctx.clone())))
        .add_service(DatasetsServer::new(DatasetsService::new(ctx.clone())))
        .add_service(ProvenanceServer::new(ProvenanceService::new(ctx.clone())))
        .add_service(SweepsServer::new(SweepsService::new(ctx.clone())))
        .add_service(blobs(&ctx));

    let services = middleware::guard_services(&ctx.auth_context(), routes.into_axum_router());
    FollowerReads::new(replicated, ctx.identity.peer_id, services, metrics_only_router(&ctx))
}

/// Builds the full router of a leader or standalone coordinator, behind the auth middleware.
pub(super) fn routes(ctx: &ServerContext, base: &BaseContext) -> axum::Router {
    let mut services = services(ctx);
    if let Some(address) = &base.peer_address {
        let join_service = PeerJoinService::new(
            ctx.cluster_context(),
            base.server_identity.initial_voters(),
            address.clone(),
        );
        // `Group` is the service through which a new coordinator joins the cluster.
        services = services.add_service(GroupServer::new(join_service));
    }
    with_auth(ctx, services)
}

/// Merges `services` with the HTTP routes, all behind the auth middleware.
pub(crate) fn with_auth(ctx: &ServerContext, services: tonic::service::Routes) -> axum::Router {
    let services = middleware::guard_services(&ctx.auth_context(), services.into_axum_router());
    let mlflow = mlflow::router(ctx);
    web::router(ctx, services.clone()).merge(mlflow).merge(services)
}

/// Builds the blob service, with per-project access checks.
pub(crate) fn blobs(ctx: &ServerContext) -> BlobsServer<BlobService> {
    let (replicated, soft_state, store) =
        (ctx.replicated.clone(), Arc::clone(&ctx.soft_state), Arc::clone(&ctx.store));
    let authorise = Arc::new(move |metadata: &_, extensions: &_, project: &_, access| {
        blob_access::check_blob_access(
            &replicated,
            &soft_state,
            &store,
            metadata,
            extensions,
            project,
            access,
        )
    });
    let service = BlobService::new(Arc::clone(&ctx.store), authorise);
    BlobsServer::new(service.with_traffic_counters(Arc::clone(&ctx.counters.latency.traffic)))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Builds the gRPC services for users and agents.
pub(crate) fn services(ctx: &ServerContext) -> tonic::service::Routes {
    let worker_mlflow_calls = runyard_mlflow::calls_router(&mlflow::context(ctx));
    tonic::service::Routes::from(axum::Router::new())
        .add_service(
            RunsServer::new(RunsService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            SweepsServer::new(SweepsService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            FleetServer::new(FleetService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            ModelsServer::new(ModelsService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            DatasetsServer::new(DatasetsService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            RepositoriesServer::new(RepositoriesService::new(ctx.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            WorkersServer::new(WorkersService::new(ctx.clone()))
                // Use a lower limit, because these messages may be buffered here while a worker is
                // not reading.
                .max_decoding_message_size(flow_control::MESSAGE_BYTES_MAX),
        )
        .add_service(ProvenanceServer::new(ProvenanceService::new(ctx.clone())))
        .add_service(ExperimentsServer::new(ExperimentsService::new(ctx.clone())))
        .add_service(
            PipelinesServer::new(PipelinesService::new(ctx.clone(), crate::ci::context(ctx)))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(StorageServer::new(StorageService::new(ctx.clone())))
        .add_service(blobs(ctx))
        .add_service(
            EnrolServer::new(EnrolService::new(ctx.session_context()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            AgentServer::new(AgentService::new(ctx.session_context(), worker_mlflow_calls))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
}

#[cfg(test)]
mod tests;
