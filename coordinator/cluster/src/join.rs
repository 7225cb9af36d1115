//! Joins a coordinator to a cluster. Contains both the new peer's side and the leader's.
//! The protocol calls the cluster a *group*, and joining it *entering*.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use runyard_datadir::address_book;
use runyard_datadir::blob_dir::{parse_location, record_location};
use runyard_datadir::error::InitError;
use runyard_datadir::init::{self, PeerBootstrap, clear_unfinished_init};
use runyard_encryption::EncryptionKey;
use runyard_proto::peer::group_client::GroupClient;
use runyard_proto::peer::group_server::Group;
use runyard_proto::peer::{EnterRequest, EnterResponse, KnownPeer};
use runyard_requests::admission;
use runyard_requests::auth::join_token::{JoinRequester, JoinTokenVerifier, PresentedToken};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::proposals::with_idempotency_key;
use runyard_state::entity::{JoinedMember, Token, TokenKind};
use runyard_state::{Command, JoinPeer, STATE_VERSION};
use runyard_support::VERSION;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::token::JoinToken;
use runyard_transport::{ClusterTarget, DialError, RequestKey, TrustAnchor, fetch_ca};
use runyard_types::{decode, encode};
use tonic::{Request, Response, Status};

use crate::context::ClusterContext;

/// Timeout for the join request. The cluster may have to elect a leader first.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// File in a joining coordinator's directory that holds the idempotency key of its request.
const IDEMPOTENCY_KEY_FILE: &str = "entering.key";

/// An error joining a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinClusterError {
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("cannot reach the cluster")]
    Dial(#[from] DialError),
    #[error("the cluster rejected this coordinator: {}", .0.message())]
    Refused(Box<Status>),
    #[error(
        "the existing coordinator is standalone and stores its blobs on a local disk; `runyard cluster \
         move-blobs DIR` moves them to a directory or an s3:// location that all coordinators will share"
    )]
    Standalone,
    #[error("the cluster sent no valid encryption key")]
    NoKey,
}

/// The result of joining a cluster.
#[derive(Debug)]
pub struct JoinedCluster {
    /// The cluster's ID.
    pub cluster_id: String,
    /// This coordinator's peer ID.
    pub peer: u64,
}

/// Joins the cluster that issued `token`, and initializes `dir` for the new peer. Starting the
/// coordinator completes the join.
pub async fn join(
    dir: &Path,
    token: &JoinToken,
    addresses: &[String],
) -> Result<JoinedCluster, JoinClusterError> {
    // Check the directory first, so that the token is not spent on an unusable one.
    init::create_data_dir(dir)?;
    clear_unfinished_init(dir)?;
    let ca = fetch_ca(addresses, token.pin).await?;
    let channel =
        ClusterTarget::for_user(addresses, TrustAnchor::Ca(ca.clone()))?.connect().await?;

    // Persist the idempotency key until the join completes. If the response is lost, this
    // coordinator alone can retry with the same token.
    let key_path = dir.join(IDEMPOTENCY_KEY_FILE);
    let key = RequestKey::load_or_generate(&key_path)
        .map_err(|source| InitError::Secret { path: key_path.clone(), source })?;
    let request = EnterRequest {
        token_id: token.id.as_str().to_owned(),
        token_secret: token.secret.expose().to_owned(),
        version: VERSION.to_owned(),
        state_version: STATE_VERSION,
    };
    let response = retry::retry(Backoff::default(), || {
        let mut request = retry::request_with_timeout(request.clone(), JOIN_TIMEOUT);
        key.add_to_metadata(request.metadata_mut());
        let mut client = GroupClient::new(channel.clone());
        async move { client.enter(request).await }
    });
    let response = response.await.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => JoinClusterError::Standalone,
        _ => JoinClusterError::Refused(Box::new(status)),
    })?;
    let response = response.into_inner();

    let peer_addresses: BTreeMap<u64, String> =
        response.peers.into_iter().map(|peer| (peer.peer, peer.address)).collect();
    let sealing_key = EncryptionKey::parse(&response.sealing_key).ok_or(JoinClusterError::NoKey)?;

    if let Ok(blob_location) = parse_location(Path::new(&response.blobs)) {
        record_location(dir, &blob_location)?;
    }
    let address_book_path: PathBuf = address_book::path(dir);
    address_book::write(&address_book_path, &peer_addresses)
        .map_err(|source| InitError::Secret { path: address_book_path, source })?;
    init::bootstrap_peer(
        dir,
        &PeerBootstrap {
            cluster_id: &response.group,
            peer: response.peer,
            generation: response.generation,
            initial_voters: &response.founders,
            ca_pem: response.ca_pem,
            ca_key: &response.ca_key_der,
            first_token: None,
            sealing_key: &sealing_key,
            // Empty until the cluster's original CA is rotated.
            ca_bundle: decode("the cluster's CAs", &response.authorities).ok().as_ref(),
            state: None,
        },
    )?;

    // A leftover key file is harmless: it grants nothing once the coordinator has started.
    let _ = fs_err::remove_file(&key_path);
    Ok(JoinedCluster { cluster_id: response.group, peer: response.peer })
}

/// Derives the joining peer's ID from its idempotency key, so that retries get the same ID.
fn derive_peer_id(key: &RequestKey) -> u64 {
    let digest = key.digest();
    digest.as_bytes().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)).max(1)
}

/// Serves join requests from new coordinators.
#[derive(Debug)]
pub struct PeerJoinService {
    ctx: ClusterContext,
    verifier: JoinTokenVerifier,
    /// The peer IDs of the cluster's initial voters.
    founders: Vec<u64>,
    /// This peer's address, which may not be in the replicated state yet.
    address: String,
}

impl PeerJoinService {
    pub fn new(ctx: ClusterContext, founders: Vec<u64>, address: String) -> Self {
        let verifier = JoinTokenVerifier::new(
            ctx.replicated.clone(),
            Arc::clone(&ctx.auth_failures),
            TokenKind::PeerJoin,
        );
        Self { ctx, verifier, founders, address }
    }

    /// Handles a join with a token that is no longer usable. A coordinator that lost the response
    /// and retries with the same key gets it again. Any other caller is rejected, and an alarm is
    /// raised.
    fn join_with_spent_token(
        &self,
        token: &Token,
        requester: JoinRequester,
        key: Option<RequestKey>,
    ) -> Result<Response<EnterResponse>, Status> {
        let view = self.ctx.replicated.local_view();
        let is_retry = |key: &RequestKey| {
            let peer = derive_peer_id(key);
            // A peer that has announced its address has evidently received the response.
            let awaits_response = view
                .state
                .peers
                .get(&peer)
                .is_some_and(|member| !member.removed && member.address.is_empty());
            awaits_response
                && token.used_by == Some(JoinedMember::Peer(peer))
                && view.state.has_cached_reply(&key.digest())
        };

        match key.filter(is_retry) {
            Some(key) if !token.revoked => self.join_response(derive_peer_id(&key)),
            _ => Err(self.verifier.reject_with_alarm(token, requester)),
        }
    }

    /// Builds the response with everything that the new peer needs.
    fn join_response(&self, peer: u64) -> Result<Response<EnterResponse>, Status> {
        let view = self.ctx.replicated.local_view();
        let announced = view.state.peers.iter().filter(|(_, peer)| !peer.address.is_empty());
        let mut peers: BTreeMap<u64, String> =
            announced.map(|(id, peer)| (*id, peer.address.clone())).collect();
        peers.insert(self.ctx.identity.peer_id, self.address.clone());

        let cluster = &self.ctx.identity;
        let authorities = cluster.ca_set_for_state(&view.state);
        let authorities = authorities.map_err(|error| Status::internal(error.to_string()))?;
        let sealing_key = cluster.encryption_key_for_state(&view.state);
        let sealing_key = sealing_key.map_err(|error| Status::internal(error.to_string()))?;

        Ok(Response::new(EnterResponse {
            group: cluster.cluster_id.clone(),
            generation: cluster.generation,
            peer,
            founders: self.founders.clone(),
            ca_der: authorities.current.certificate().to_vec().into(),
            ca_key_der: authorities.current.key_der().to_vec().into(),
            peers: peers.into_iter().map(|(peer, address)| KnownPeer { peer, address }).collect(),
            sealing_key: sealing_key.expose(),
            ca_pem: authorities.current.to_pem(),
            blobs: self.ctx.store.location().to_string(),
            authorities: view.state.authorities.as_deref().map(encode).unwrap_or_default().into(),
        }))
    }
}

#[tonic::async_trait]
impl Group for PeerJoinService {
    async fn enter(
        &self,
        request: Request<EnterRequest>,
    ) -> Result<Response<EnterResponse>, Status> {
        let requester = JoinRequester::from_request(&request, None);
        let client_ip = admission::client_ip(request.extensions());
        let key = RequestKey::from_metadata(request.metadata(), &request.get_ref().token_id)?;
        let request = request.into_inner();
        let presented = PresentedToken::parse(&request.token_id, &request.token_secret, client_ip)?;

        // This RPC is open to anyone, so check the token before proposing anything.
        if let Some(token) = self.verifier.find_spent(&presented)? {
            return self.join_with_spent_token(&token, requester, key);
        }
        let cluster_version = self.ctx.replicated.local_view().state.version;
        if request.state_version.max(1) < cluster_version {
            return Err(Status::failed_precondition(format!(
                "it runs runyard {}, which does not support the cluster's state version {cluster_version}; install \
                 the cluster's version on it; the token is still valid",
                request.version
            )));
        }

        let peer = key.as_ref().map_or_else(init::generate_peer_id, derive_peer_id);
        let command = Command::EnterPeer(JoinPeer {
            peer,
            token: presented.id.as_str().to_owned(),
            secret_hash: presented.hash,
        });
        if let Err(error) = self
            .ctx
            .replicated
            .propose(with_idempotency_key(&self.ctx.replicated, key, command)?)
            .await
        {
            // Two coordinators may race with the same token, or one may send its request twice.
            let this_peer = Some(JoinedMember::Peer(peer));
            return match self.verifier.find_spent(&presented)? {
                Some(token) if token.used_by != this_peer => {
                    self.join_with_spent_token(&token, requester, key)
                }
                Some(_) | None => Err(proposal_status(error)),
            };
        }

        tracing::info!(
            peer = format_args!("{peer:016x}"),
            version = request.version,
            "peer joining"
        );
        self.join_response(peer)
    }
}
