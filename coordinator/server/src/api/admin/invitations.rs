//! Ways in for further coordinators, and for one that takes another's place.

use std::path::Path;

use runyard_proto::v1::{
    AddPeerRequest, AddPeerResponse, AwaitedPeer, CreateTokenRequest, ReplacePeerRequest,
    RevokeTokenRequest,
};
use runyard_replication::ProposalError;
use runyard_state::entity::{Peer, Token, TokenKind};
use runyard_state::{Command, ReplacePeer, State};
use runyard_support::wall_ms;
use runyard_types::TimestampMs;
use tonic::Status;

use crate::api::users;
use crate::auth::authentication::Principal;
use crate::cluster::admin::peer_id;
use crate::cluster::membership::want_two;
use crate::context::ServerContext;
use crate::grpc_status::{refused, status};

/// What is noted with the token of one whose host nobody named.
const UNNAMED: &str = "a new coordinator";

/// The host of `host:port`.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Join tokens for coordinators that let somebody in now.
fn open_tokens(state: &State) -> impl Iterator<Item = &Token> {
    let now = TimestampMs(wall_ms());
    let tokens = state.tokens.values().filter(|token| token.kind == TokenKind::PeerJoin);
    tokens.filter(move |token| token.why_over(now).is_none())
}

/// Whose place the holder of a token is to take.
fn place_of(state: &State, token: &Token) -> Option<u64> {
    let waits = |peer: &Peer| peer.replacement.as_ref().is_some_and(|it| it.token == token.id);
    state.peers.iter().find(|(_, peer)| waits(peer)).map(|(id, _)| *id)
}

/// Coordinators that may come now.
pub(super) fn awaited(state: &State) -> Vec<AwaitedPeer> {
    let shown = |token: &Token| AwaitedPeer {
        host: token.name.clone(),
        until_ms: token.expires_at.map_or(0, |at| at.0),
        replaces: place_of(state, token).map(|id| format!("{id:016x}")).unwrap_or_default(),
    };
    open_tokens(state).map(shown).collect()
}

/// Makes a way in for one more.
pub(crate) async fn add(
    ctx: &ServerContext,
    principal: Principal,
    request: AddPeerRequest,
) -> Result<AddPeerResponse, Status> {
    check_shares(ctx)?;
    want_two(&ctx.cluster_context(), request.two, &principal.name).await?;
    let host = request.host.trim().to_owned();
    let view = ctx.replicated.linearizable_view().await.map_err(status)?;
    let is_there = |peer: &&Peer| {
        !peer.removed && peer.addresses.iter().any(|address| host_of(address) == host)
    };
    let there = view.state.peers.iter().find(|(_, peer)| is_there(peer));
    if let Some((id, _)) = there {
        return Ok(AddPeerResponse { peer: format!("{id:016x}"), host, ..Default::default() });
    }
    // Those whose hosts nobody named may be for several.
    let before = open_tokens(&view.state).filter(|token| {
        !host.is_empty() && token.name == host && place_of(&view.state, token).is_none()
    });
    let before: Vec<String> = before.map(|token| token.id.clone()).collect();
    invite(ctx, &principal, host, before).await
}

/// Makes a way in for one that is to take the place of another.
pub(crate) async fn replace(
    ctx: &ServerContext,
    principal: Principal,
    request: ReplacePeerRequest,
) -> Result<AddPeerResponse, Status> {
    check_shares(ctx)?;
    let peer = peer_id(&request.id)?;
    let view = ctx.replicated.linearizable_view().await.map_err(status)?;
    let known = view.state.peers.get(&peer).ok_or_else(|| {
        Status::not_found(format!(
            "there is no coordinator `{}`; `runyard cluster status` lists them",
            request.id
        ))
    })?;
    if let Some(by) = known.replacement.as_ref().and_then(|replacement| replacement.by) {
        return Ok(AddPeerResponse { peer: format!("{by:016x}"), ..Default::default() });
    }
    if known.removed {
        return Err(Status::failed_precondition(format!(
            "{} has left the group already; `runyard cluster add` lets another one in",
            request.id
        )));
    }
    let command = |token: String| {
        Command::ReplacePeer(ReplacePeer { peer, token, principal: principal.name.clone() })
    };
    // Before there is a token: it would let somebody in who takes nobody's place.
    view.state.admits(&command(String::new())).map_err(|refusal| refused(&refusal))?;
    let host = match request.host.trim() {
        "" => known.addresses.first().map_or("", |address| host_of(address)),
        host => host,
    };
    let before =
        open_tokens(&view.state).filter(|token| place_of(&view.state, token) == Some(peer));
    let before: Vec<String> = before.map(|token| token.id.clone()).collect();
    let made = invite(ctx, &principal, host.to_owned(), before).await?;
    if let Err(denied) = ctx.replicated.propose(command(made.id.clone())).await {
        // After any other failure it is asked for again. Nobody has seen it yet.
        if matches!(denied, ProposalError::Refused(_)) {
            revoke(ctx, &principal, made.id).await?;
        }
        return Err(status(denied));
    }
    Ok(made)
}

/// A group can't use local disks.
fn check_shares(ctx: &ServerContext) -> Result<(), Status> {
    match ctx.links {
        Some(_) => Ok(()),
        None => Err(Status::failed_precondition(
            "this coordinator is alone and has its blobs on its own disk; `runyard cluster move-blobs DIR` moves them, while it works, to a folder that all coordinators will share, as on NFS",
        )),
    }
}

/// Makes a token with all that has to be known beside it. Those of `before` are worthless from then on.
async fn invite(
    ctx: &ServerContext,
    principal: &Principal,
    host: String,
    before: Vec<String>,
) -> Result<AddPeerResponse, Status> {
    let name = if host.is_empty() { UNNAMED.to_owned() } else { host.clone() };
    let request = CreateTokenRequest { kind: "peer".to_owned(), name, ..Default::default() };
    let made = users::create_token(ctx, principal.clone(), request).await?;
    // Where the answer was lost, the one that is asked for again is among them.
    for id in before.into_iter().filter(|id| *id != made.id) {
        revoke(ctx, principal, id).await?;
    }
    let log = ctx.replicated.consensus().dir();
    Ok(AddPeerResponse {
        token: made.token,
        id: made.id,
        expires_ms: made.expires_ms,
        addresses: ways(ctx.group.cluster_addresses(&ctx.replicated.local_view().state)),
        blobs: whole(ctx.store.dir()),
        dir: whole(log.parent().unwrap_or(log)),
        peer: String::new(),
        host,
    })
}

/// A folder as another host can be told of it, wherever this process was started.
fn whole(folder: &Path) -> String {
    let whole = std::path::absolute(folder);
    whole.as_deref().unwrap_or(folder).display().to_string()
}

async fn revoke(ctx: &ServerContext, principal: &Principal, id: String) -> Result<(), Status> {
    let request = RevokeTokenRequest { id, ..Default::default() };
    // The call's key is that of the token which it makes.
    users::revoke_token(ctx, Principal { key: None, ..principal.clone() }, request).await
}

/// From another host, a way by which this one reaches itself leads nowhere; it stays if there is no other.
fn ways(all: Vec<String>) -> Vec<String> {
    // On one host several coordinators may have addresses of their own in 127.0.0.0/8.
    let is_own = |address: &String| {
        let host = host_of(address);
        host.starts_with("127.") || matches!(host, "localhost" | "[::1]")
    };
    match all.iter().all(is_own) {
        true => all,
        false => all.into_iter().filter(|address| !is_own(address)).collect(),
    }
}
