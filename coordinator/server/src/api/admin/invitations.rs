//! Issues join tokens for additional and replacement coordinators.

use std::path::Path;

use runyard_cluster::admin::{parse_peer_id, set_allow_two_voters};
use runyard_proto::v1::{
    AddPeerRequest, AddPeerResponse, AwaitedPeer, CreateTokenRequest, ReplacePeerRequest,
    RevokeTokenRequest,
};
use runyard_replication::ProposalError;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::entity::{Peer, Token, TokenKind};
use runyard_state::{Command, ReplacePeer, State};
use runyard_support::wall_ms;
use runyard_types::TimestampMs;
use tonic::Status;

use crate::api::users;
use crate::context::ServerContext;

/// The token name that is used if no host was specified.
const DEFAULT_TOKEN_NAME: &str = "a new coordinator";

/// Returns the host part of `host:port`.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the coordinator join tokens that are currently valid.
fn valid_peer_join_tokens(state: &State) -> impl Iterator<Item = &Token> {
    let now = TimestampMs(wall_ms());
    let tokens = state.tokens.values().filter(|token| token.kind == TokenKind::PeerJoin);
    tokens.filter(move |token| token.invalid_reason(now).is_none())
}

/// Returns the coordinator that the holder of `token` is to replace.
fn peer_replaced_by_token(state: &State, token: &Token) -> Option<u64> {
    let awaits_token = |peer: &Peer| {
        peer.replacement.as_ref().is_some_and(|replacement| replacement.token == token.id)
    };
    state.peers.iter().find(|(_, peer)| awaits_token(peer)).map(|(id, _)| *id)
}

/// Lists the coordinators that have a valid invitation to join.
pub(super) fn invited_peers(state: &State) -> Vec<AwaitedPeer> {
    let to_message = |token: &Token| AwaitedPeer {
        host: token.name.clone(),
        until_ms: token.expires_at.map_or(0, |at| at.0),
        replaces: peer_replaced_by_token(state, token)
            .map(|id| format!("{id:016x}"))
            .unwrap_or_default(),
    };
    valid_peer_join_tokens(state).map(to_message).collect()
}

/// Invites an additional coordinator.
pub(crate) async fn add(
    ctx: &ServerContext,
    principal: Principal,
    request: AddPeerRequest,
) -> Result<AddPeerResponse, Status> {
    check_uses_shared_blob_dir(ctx)?;
    // `two` is the `--two` flag, which lets a second coordinator vote without a third.
    set_allow_two_voters(&ctx.cluster_context(), request.two, &principal.name).await?;

    let host = request.host.trim().to_owned();
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let is_member_on_host = |peer: &&Peer| {
        !peer.removed && peer.addresses.iter().any(|address| host_of(address) == host)
    };
    let existing = view.state.peers.iter().find(|(_, peer)| is_member_on_host(peer));
    if let Some((id, _)) = existing {
        return Ok(AddPeerResponse { peer: format!("{id:016x}"), host, ..Default::default() });
    }

    // Revoke only earlier tokens for the same host. Tokens without a host may be meant for
    // different coordinators.
    let superseded_ids = valid_peer_join_tokens(&view.state).filter(|token| {
        !host.is_empty()
            && token.name == host
            && peer_replaced_by_token(&view.state, token).is_none()
    });
    let superseded_ids: Vec<String> = superseded_ids.map(|token| token.id.clone()).collect();
    invite(ctx, &principal, host, superseded_ids).await
}

/// Invites a coordinator that is to replace an existing one.
pub(crate) async fn replace(
    ctx: &ServerContext,
    principal: Principal,
    request: ReplacePeerRequest,
) -> Result<AddPeerResponse, Status> {
    check_uses_shared_blob_dir(ctx)?;
    let peer = parse_peer_id(&request.id)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let old_peer = view.state.peers.get(&peer).ok_or_else(|| {
        Status::not_found(format!(
            "coordinator `{}` not found; list coordinators with `runyard cluster status`",
            request.id
        ))
    })?;

    if let Some(successor) =
        old_peer.replacement.as_ref().and_then(|replacement| replacement.new_peer)
    {
        return Ok(AddPeerResponse { peer: format!("{successor:016x}"), ..Default::default() });
    }
    if old_peer.removed {
        return Err(Status::failed_precondition(format!(
            "{} has already left the cluster; add a new coordinator with `runyard cluster add`",
            request.id
        )));
    }

    let host = match request.host.trim() {
        "" => old_peer.addresses.first().map_or("", |address| host_of(address)),
        host => host,
    };
    let superseded_ids = valid_peer_join_tokens(&view.state)
        .filter(|token| peer_replaced_by_token(&view.state, token) == Some(peer));
    let superseded_ids: Vec<String> = superseded_ids.map(|token| token.id.clone()).collect();
    let invitation = invite(ctx, &principal, host.to_owned(), superseded_ids).await?;

    let command =
        ReplacePeer { peer, token: invitation.id.clone(), principal: principal.name.clone() };
    if let Err(error) = ctx.replicated.propose(Command::ReplacePeer(command)).await {
        // Revoke the token only on a rejection. After any other failure the client retries, and it
        // has not seen the token yet.
        if matches!(error, ProposalError::Refused(_)) {
            revoke(ctx, &principal, invitation.id).await?;
        }
        return Err(proposal_status(error));
    }
    Ok(invitation)
}

/// Checks that this coordinator uses a shared blob directory. Multiple coordinators cannot use
/// local disks.
fn check_uses_shared_blob_dir(ctx: &ServerContext) -> Result<(), Status> {
    match ctx.peer_transport {
        Some(_) => Ok(()),
        None => Err(Status::failed_precondition(
            "this coordinator is standalone and stores its blobs on a local disk; `runyard cluster \
             move-blobs DIR` moves them, while it keeps serving, to a directory that all coordinators will \
             share, such as on NFS, or to s3://BUCKET/PREFIX",
        )),
    }
}

/// Creates a join token and returns it with everything else that the new coordinator needs. Revokes
/// the tokens in `superseded_ids`.
async fn invite(
    ctx: &ServerContext,
    principal: &Principal,
    host: String,
    superseded_ids: Vec<String>,
) -> Result<AddPeerResponse, Status> {
    let name = if host.is_empty() { DEFAULT_TOKEN_NAME.to_owned() } else { host.clone() };
    let request = CreateTokenRequest { kind: "peer".to_owned(), name, ..Default::default() };
    let join_token = users::create_token(ctx, principal.clone(), request).await?;

    // On a retry after a lost response, `superseded_ids` includes the token that is being returned.
    for id in superseded_ids.into_iter().filter(|id| *id != join_token.id) {
        revoke(ctx, principal, id).await?;
    }

    let log_dir = ctx.replicated.consensus().dir();
    Ok(AddPeerResponse {
        token: join_token.token,
        id: join_token.id,
        expires_ms: join_token.expires_ms,
        addresses: without_loopback(
            ctx.identity.cluster_addresses(&ctx.replicated.local_view().state),
        ),
        blobs: ctx.store.location().to_string(),
        dir: absolute_path(log_dir.parent().unwrap_or(log_dir)),
        // Set only if the coordinator has already joined.
        peer: String::new(),
        host,
    })
}

/// Returns a directory's absolute path, so that it is meaningful on another host regardless of this
/// process's working directory.
fn absolute_path(folder: &Path) -> String {
    let absolute = std::path::absolute(folder);
    absolute.as_deref().unwrap_or(folder).display().to_string()
}

async fn revoke(ctx: &ServerContext, principal: &Principal, id: String) -> Result<(), Status> {
    let request = RevokeTokenRequest { id, ..Default::default() };
    // The request's idempotency key belongs to the creation of the token.
    users::revoke_token(ctx, Principal { idempotency_key: None, ..principal.clone() }, request)
        .await
}

/// Removes loopback addresses, which are useless from another host, unless there are no others.
fn without_loopback(addresses: Vec<String>) -> Vec<String> {
    // Several coordinators on one host may each have their own address in 127.0.0.0/8.
    let is_loopback = |address: &String| {
        let host = host_of(address);
        host.starts_with("127.") || matches!(host, "localhost" | "[::1]")
    };
    if addresses.iter().all(is_loopback) {
        return addresses;
    }
    addresses.into_iter().filter(|address| !is_loopback(address)).collect()
}
