//! Cluster status, removing a coordinator, transferring leadership and finalizing an upgrade.

use runyard_blobs::store::WriteBan;
use runyard_cluster::local_health::disks;
use runyard_cluster::{admin, expiry, raise, versions};
use runyard_proto::v1::{
    FinalizeRequest, RemovePeerRequest, StatusRequest, StatusResponse, TransferLeaderRequest,
};
use runyard_requests::auth::authentication;
use runyard_support::{VERSION, wall_ms};
use tonic::{Request, Status};

use super::{backups, invitations};
use crate::api::users;
use crate::context::ServerContext;

/// Returns the status of the cluster as this coordinator sees it.
pub(crate) async fn cluster_status(
    ctx: &ServerContext,
    request: Request<StatusRequest>,
) -> Result<StatusResponse, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let consensus = ctx.replicated.raft_status();
    let view = ctx.replicated.local_view();
    let cluster = &ctx.identity;
    let (version_supported_by_all, _) = versions::supported_state_versions(&view.state);
    let write_ban = ctx.store.raw_files().write_ban();
    let store_loss = write_ban.filter(|ban| *ban == WriteBan::TakenOver);

    Ok(StatusResponse {
        version: VERSION.to_owned(),
        // The git commit of this binary.
        commit: ctx.commit.to_owned(),
        group: cluster.cluster_id.clone(),
        generation: cluster.generation,
        peer: cluster.peer_id,
        role: format!("{:?}", consensus.role).to_lowercase(),
        term: consensus.term,
        commit_index: consensus.commit,
        applied_index: consensus.applied,
        state_version: view.state.version,
        now_ms: wall_ms(),
        principal: principal.name,
        page: cluster.web_url.clone(),
        disk: disks::disk_status(consensus.disk).into(),
        started_ms: cluster.started_ms,
        peers: admin::peer_views(&ctx.cluster_context()),
        age_ms: ctx.replicated.staleness_ms(),
        known_state_version: version_supported_by_all,
        grants: users::grant_messages(&principal.grants),
        log_disk: ctx.disks.wal_status(consensus.disk),
        blobs_disk: ctx.disks.blob_status(),
        awaited: invitations::invited_peers(&view.state),
        // The oldest agent version that gets new work; empty for any.
        oldest_agent: view
            .state
            .settings
            .oldest_agent
            .map_or_else(String::new, |oldest| oldest.to_string()),
        ending: expiry::expiring_certificates(
            &ctx.replicated,
            &ctx.soft_state,
            &ctx.identity,
            &principal.grants,
            wall_ms(),
        ),
        backups: Some(backups::schedule_message(&view.state)),
        trouble: store_loss
            .map(|ban| ban.explain(ctx.store.location()))
            .or_else(|| admin::quorum_loss_message(&ctx.replicated))
            .or_else(|| raise::outdated_peer_message(&view.state, cluster.peer_id))
            .unwrap_or_default(),
        rehearsal: write_ban == Some(WriteBan::Rehearsal),
        blobs_taken_over: store_loss.is_some(),
        authorities_der: cluster
            .authorities()
            .certificates()
            .iter()
            .map(|certificate| certificate.to_vec().into())
            .collect(),
    })
}

/// Removes a coordinator from the cluster.
pub(crate) async fn remove_peer(
    ctx: &ServerContext,
    request: Request<RemovePeerRequest>,
) -> Result<StatusResponse, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let RemovePeerRequest { id, two: allow_two_voters } = request.get_ref();
    admin::remove(&ctx.cluster_context(), id, *allow_two_voters, principal.name).await?;
    cluster_status(ctx, request.map(|_| StatusRequest {})).await
}

/// Raises the state version after an upgrade, and turns collection on.
pub(crate) async fn finalize(
    ctx: &ServerContext,
    request: Request<FinalizeRequest>,
) -> Result<StatusResponse, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let min_agent_version = request.get_ref().oldest_agent.as_deref();
    versions::finalize(&ctx.replicated, &ctx.identity, principal.name, min_agent_version).await?;
    cluster_status(ctx, request.map(|_| StatusRequest {})).await
}

/// Asks the leader to hand over to another coordinator.
pub(crate) async fn transfer_leader(
    ctx: &ServerContext,
    request: Request<TransferLeaderRequest>,
) -> Result<StatusResponse, Status> {
    authentication::request_principal(&ctx.replicated, &request)?;
    let TransferLeaderRequest { from, to } = request.get_ref();
    runyard_mlflow::tracking::prepare_hand_over(&ctx.tracking).await;
    admin::transfer_leadership(&ctx.cluster_context(), from, to)?;
    cluster_status(ctx, request.map(|_| StatusRequest {})).await
}
