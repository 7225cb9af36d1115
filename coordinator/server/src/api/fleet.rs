//! The `Fleet` service. Each method only delegates to the module of its subject.

use std::sync::Arc;

use runyard_cluster::blob_migration;
use runyard_proto::v1::fleet_server::Fleet;
use runyard_proto::v1::{
    AddPeerRequest, AddPeerResponse, AuditEntry, AuditRequest, BackupChunk, BackupRequest,
    BackupSchedule, BeginLoginRequest, BeginLoginResponse, CancelMaintenanceRequest,
    CancelMaintenanceResponse, ChangePoolRequest, ChangePoolResponse, CheckNodeRequest,
    CheckNodeResponse, CreateLoginCodeRequest, CreateLoginCodeResponse, CreateMlflowTokenRequest,
    CreateTokenRequest, CreateTokenResponse, FinalizeRequest, FinishLoginRequest,
    FinishLoginResponse, GetNodeRequest, GetSsoRequest, GetUpgradeRequest, LabelNodeRequest,
    ListBackupsRequest, ListBackupsResponse, ListCertificatesRequest, ListCertificatesResponse,
    ListDependentsRequest, ListDependentsResponse, ListMaintenanceRequest, ListMaintenanceResponse,
    ListNodesRequest, ListNodesResponse, ListProjectsRequest, ListProjectsResponse,
    ListQuotasRequest, ListQuotasResponse, ListSecretsRequest, ListSecretsResponse,
    ListTokensRequest, ListTokensResponse, ListUsersRequest, ListUsersResponse, Maintenance,
    MapSsoGroupRequest, MoveBlobsRequest, MoveBlobsResponse, Node, NodeCacheRequest,
    NodeCacheResponse, NodesUpgrade, PlanMaintenanceRequest, QueueRequest, QueueResponse, Quota,
    RemoveNodeRequest, RemoveNodeResponse, RemovePeerRequest, RemoveSecretRequest,
    RemoveSecretResponse, RemoveSsoRequest, RemoveUserRequest, RemoveUserResponse,
    ReplacePeerRequest, ReportPoolRequest, ReportPoolResponse, RevokeTokenRequest,
    RevokeTokenResponse, RotateAuthorityRequest, RotateAuthorityResponse, RotateCertificateRequest,
    RotateCertificateResponse, RotateSealingKeyRequest, RotateSealingKeyResponse,
    ScheduleBackupsRequest, SecretInfo, SetEligibilityRequest, SetQuotaRequest, SetSecretRequest,
    SetSsoRequest, SetUserRequest, Sso, StatusRequest, StatusResponse, SteerUpgradeRequest,
    StopOrphanRequest, TaintNodeRequest, TransferLeaderRequest, UpgradeNodesRequest, UsageRequest,
    UsageResponse, User,
};
use runyard_requests::auth::authentication;
use runyard_state::SsoChange;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::admin::backups::{self, CONCURRENT_BACKUPS_MAX};
use super::admin::{audit, certificates, cluster, invitations, key_rotation};
use super::nodes::{self, maintenance, upgrades};
use super::{dependents, login_codes, pools, queue, quotas, secrets, sso, usage, users};
use crate::context::ServerContext;

/// Implements the `Fleet` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct FleetService {
    ctx: ServerContext,
    backup_permits: Arc<Semaphore>,
}

impl FleetService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx, backup_permits: Arc::new(Semaphore::new(CONCURRENT_BACKUPS_MAX)) }
    }
}

runyard_requests::grpc_service!(
    impl Fleet for FleetService {
        type MoveBlobsStream = ReceiverStream<Result<MoveBlobsResponse, Status>>;
        type BackupStream = ReceiverStream<Result<BackupChunk, Status>>;
        type AuditStream = ReceiverStream<Result<AuditEntry, Status>>;



        async fn backup(
            &self,
            request: Request<BackupRequest>,
        ) -> Result<Response<Self::BackupStream>, Status> {
            backups::save(&self.ctx, &self.backup_permits, request).await.map(Response::new)
        }

        async fn list_backups(
            &self,
            _: Request<ListBackupsRequest>,
        ) -> Result<Response<ListBackupsResponse>, Status> {
            backups::list(&self.ctx).await.map(Response::new)
        }

        async fn schedule_backups(
            &self,
            request: Request<ScheduleBackupsRequest>,
        ) -> Result<Response<BackupSchedule>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            backups::set_schedule(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn list_nodes(
            &self,
            request: Request<ListNodesRequest>,
        ) -> Result<Response<ListNodesResponse>, Status> {
            nodes::list(&self.ctx, request).await.map(Response::new)
        }

        async fn get_node(&self, request: Request<GetNodeRequest>) -> Result<Response<Node>, Status> {
            nodes::get(&self.ctx, request).await.map(Response::new)
        }

        async fn set_eligibility(
            &self,
            request: Request<SetEligibilityRequest>,
        ) -> Result<Response<Node>, Status> {
            nodes::set_eligibility(&self.ctx, request).await.map(Response::new)
        }

        async fn taint_node(
            &self,
            request: Request<TaintNodeRequest>,
        ) -> Result<Response<Node>, Status> {
            nodes::taint(&self.ctx, request).await.map(Response::new)
        }

        async fn label_node(
            &self,
            request: Request<LabelNodeRequest>,
        ) -> Result<Response<Node>, Status> {
            nodes::label(&self.ctx, request).await.map(Response::new)
        }

        async fn list_maintenance(
            &self,
            _: Request<ListMaintenanceRequest>,
        ) -> Result<Response<ListMaintenanceResponse>, Status> {
            maintenance::list(&self.ctx).await.map(Response::new)
        }

        async fn plan_maintenance(
            &self,
            request: Request<PlanMaintenanceRequest>,
        ) -> Result<Response<Maintenance>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            maintenance::plan(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn cancel_maintenance(
            &self,
            request: Request<CancelMaintenanceRequest>,
        ) -> Result<Response<CancelMaintenanceResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            maintenance::cancel(&self.ctx, principal, request.get_ref().number).await?;
            Ok(Response::new(CancelMaintenanceResponse {}))
        }

        async fn remove_node(
            &self,
            request: Request<RemoveNodeRequest>,
        ) -> Result<Response<RemoveNodeResponse>, Status> {
            nodes::remove(&self.ctx, request).await.map(Response::new)
        }

        async fn report_pool(
            &self,
            request: Request<ReportPoolRequest>,
        ) -> Result<Response<ReportPoolResponse>, Status> {
            pools::report(&self.ctx, request).await.map(Response::new)
        }

        async fn change_pool(
            &self,
            request: Request<ChangePoolRequest>,
        ) -> Result<Response<ChangePoolResponse>, Status> {
            pools::change(&self.ctx, request).await.map(Response::new)
        }

        async fn stop_orphan(
            &self,
            request: Request<StopOrphanRequest>,
        ) -> Result<Response<Node>, Status> {
            nodes::stop_orphan(&self.ctx, request).await.map(Response::new)
        }

        async fn create_token(
            &self,
            request: Request<CreateTokenRequest>,
        ) -> Result<Response<CreateTokenResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            users::create_token(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn list_tokens(
            &self,
            request: Request<ListTokensRequest>,
        ) -> Result<Response<ListTokensResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            users::list_tokens(&self.ctx, &principal, request.get_ref()).await.map(Response::new)
        }

        async fn revoke_token(
            &self,
            request: Request<RevokeTokenRequest>,
        ) -> Result<Response<RevokeTokenResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            users::revoke_token(&self.ctx, principal, request.into_inner()).await?;
            Ok(Response::new(RevokeTokenResponse {}))
        }

        async fn list_users(
            &self,
            request: Request<ListUsersRequest>,
        ) -> Result<Response<ListUsersResponse>, Status> {
            users::list_users(&self.ctx, request.get_ref()).await.map(Response::new)
        }

        async fn set_user(&self, request: Request<SetUserRequest>) -> Result<Response<User>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            users::set_user(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn remove_user(
            &self,
            request: Request<RemoveUserRequest>,
        ) -> Result<Response<RemoveUserResponse>, Status> {
            users::remove_user(&self.ctx, request).await.map(Response::new)
        }

        async fn create_mlflow_token(
            &self,
            request: Request<CreateMlflowTokenRequest>,
        ) -> Result<Response<CreateTokenResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let created = users::create_mlflow_token(&self.ctx, principal, request.into_inner());
            created.await.map(Response::new)
        }

        async fn list_projects(
            &self,
            request: Request<ListProjectsRequest>,
        ) -> Result<Response<ListProjectsResponse>, Status> {
            let grants = authentication::request_principal(&self.ctx.replicated, &request)?.grants;
            users::list_projects(&self.ctx, &grants).await.map(Response::new)
        }

        async fn list_dependents(
            &self,
            request: Request<ListDependentsRequest>,
        ) -> Result<Response<ListDependentsResponse>, Status> {
            dependents::list(&self.ctx, request.into_inner()).await.map(Response::new)
        }

        async fn list_secrets(
            &self,
            request: Request<ListSecretsRequest>,
        ) -> Result<Response<ListSecretsResponse>, Status> {
            secrets::list(&self.ctx, request.get_ref()).await.map(Response::new)
        }

        async fn set_secret(
            &self,
            request: Request<SetSecretRequest>,
        ) -> Result<Response<SecretInfo>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            secrets::set(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn remove_secret(
            &self,
            request: Request<RemoveSecretRequest>,
        ) -> Result<Response<RemoveSecretResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            secrets::remove(&self.ctx, principal, request.into_inner()).await?;
            Ok(Response::new(RemoveSecretResponse {}))
        }

        async fn rotate_sealing_key(
            &self,
            request: Request<RotateSealingKeyRequest>,
        ) -> Result<Response<RotateSealingKeyResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            key_rotation::rotate(&self.ctx, principal).await.map(Response::new)
        }

        async fn list_quotas(
            &self,
            request: Request<ListQuotasRequest>,
        ) -> Result<Response<ListQuotasResponse>, Status> {
            let grants = authentication::request_principal(&self.ctx.replicated, &request)?.grants;
            quotas::list(&self.ctx, &grants).await.map(Response::new)
        }

        async fn set_quota(
            &self,
            request: Request<SetQuotaRequest>,
        ) -> Result<Response<Quota>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            quotas::set(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn get_queue(
            &self,
            request: Request<QueueRequest>,
        ) -> Result<Response<QueueResponse>, Status> {
            let grants = authentication::request_principal(&self.ctx.replicated, &request)?.grants;
            queue::get(&self.ctx, grants, request.get_ref().all).await.map(Response::new)
        }

        async fn get_usage(
            &self,
            request: Request<UsageRequest>,
        ) -> Result<Response<UsageResponse>, Status> {
            let grants = authentication::request_principal(&self.ctx.replicated, &request)?.grants;
            usage::get(&self.ctx, &grants, request.get_ref()).await.map(Response::new)
        }

        async fn audit(
            &self,
            request: Request<AuditRequest>,
        ) -> Result<Response<Self::AuditStream>, Status> {
            let entries = audit::serve(&self.ctx, request.into_inner())?;
            Ok(Response::new(ReceiverStream::new(entries)))
        }

        async fn check_node(
            &self,
            request: Request<CheckNodeRequest>,
        ) -> Result<Response<CheckNodeResponse>, Status> {
            nodes::check(&self.ctx, request).await.map(Response::new)
        }

        async fn node_cache(
            &self,
            request: Request<NodeCacheRequest>,
        ) -> Result<Response<NodeCacheResponse>, Status> {
            nodes::cache(&self.ctx, request).await.map(Response::new)
        }

        async fn upgrade_nodes(
            &self,
            request: Request<UpgradeNodesRequest>,
        ) -> Result<Response<NodesUpgrade>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            upgrades::begin(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn get_upgrade(
            &self,
            _: Request<GetUpgradeRequest>,
        ) -> Result<Response<NodesUpgrade>, Status> {
            upgrades::get(&self.ctx).await.map(Response::new)
        }

        async fn steer_upgrade(
            &self,
            request: Request<SteerUpgradeRequest>,
        ) -> Result<Response<NodesUpgrade>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            upgrades::steer(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn rotate_certificate(
            &self,
            request: Request<RotateCertificateRequest>,
        ) -> Result<Response<RotateCertificateResponse>, Status> {
            certificates::renew(&self.ctx, request).await.map(Response::new)
        }

        async fn list_certificates(
            &self,
            _: Request<ListCertificatesRequest>,
        ) -> Result<Response<ListCertificatesResponse>, Status> {
            certificates::list(&self.ctx).await.map(Response::new)
        }

        async fn rotate_authority(
            &self,
            request: Request<RotateAuthorityRequest>,
        ) -> Result<Response<RotateAuthorityResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let rotation = certificates::rotate(&self.ctx, principal.name, request.into_inner());
            rotation.await.map(Response::new)
        }

        async fn status(
            &self,
            request: Request<StatusRequest>,
        ) -> Result<Response<StatusResponse>, Status> {
            cluster::cluster_status(&self.ctx, request).await.map(Response::new)
        }

        async fn get_sso(&self, _: Request<GetSsoRequest>) -> Result<Response<Sso>, Status> {
            sso::get(&self.ctx).await.map(Response::new)
        }

        async fn set_sso(&self, request: Request<SetSsoRequest>) -> Result<Response<Sso>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            sso::set(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn map_sso_group(
            &self,
            request: Request<MapSsoGroupRequest>,
        ) -> Result<Response<Sso>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            sso::map_group(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn remove_sso(
            &self,
            request: Request<RemoveSsoRequest>,
        ) -> Result<Response<Sso>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            sso::change(&self.ctx, principal, SsoChange::Remove).await.map(Response::new)
        }

        async fn begin_login(
            &self,
            request: Request<BeginLoginRequest>,
        ) -> Result<Response<BeginLoginResponse>, Status> {
            sso::begin_login(&self.ctx, request.get_ref()).map(Response::new)
        }

        async fn finish_login(
            &self,
            request: Request<FinishLoginRequest>,
        ) -> Result<Response<FinishLoginResponse>, Status> {
            sso::finish_login(&self.ctx, &request).map(Response::new)
        }

        async fn create_login_code(
            &self,
            request: Request<CreateLoginCodeRequest>,
        ) -> Result<Response<CreateLoginCodeResponse>, Status> {
            login_codes::create(&self.ctx, &request).map(Response::new)
        }

        async fn move_blobs(
            &self,
            request: Request<MoveBlobsRequest>,
        ) -> Result<Response<Self::MoveBlobsStream>, Status> {
            let progress = blob_migration::migrate_with_progress(
                self.ctx.cluster_context(),
                request.into_inner().dir,
            )
            .await?;
            Ok(Response::new(ReceiverStream::new(progress)))
        }

        async fn add_peer(
            &self,
            request: Request<AddPeerRequest>,
        ) -> Result<Response<AddPeerResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            invitations::add(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn replace_peer(
            &self,
            request: Request<ReplacePeerRequest>,
        ) -> Result<Response<AddPeerResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            invitations::replace(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn remove_peer(
            &self,
            request: Request<RemovePeerRequest>,
        ) -> Result<Response<StatusResponse>, Status> {
            cluster::remove_peer(&self.ctx, request).await.map(Response::new)
        }

        async fn finalize(
            &self,
            request: Request<FinalizeRequest>,
        ) -> Result<Response<StatusResponse>, Status> {
            cluster::finalize(&self.ctx, request).await.map(Response::new)
        }

        async fn transfer_leader(
            &self,
            request: Request<TransferLeaderRequest>,
        ) -> Result<Response<StatusResponse>, Status> {
            cluster::transfer_leader(&self.ctx, request).await.map(Response::new)
        }
    }
);
