//! Enrols agents: exchanges a join token and a certificate signing request for an agent
//! certificate.

use std::sync::Arc;
use std::time::SystemTime;

use runyard_proto::agent::enrol_server::Enrol;
use runyard_proto::agent::{JoinRequest, JoinResponse};
use runyard_state::entity::{JoinedMember, Token, TokenKind};
use runyard_state::{Command, JoinNode};
use runyard_transport::ca::AgentCertificate;
use runyard_types::NodeName;
use tonic::{Request, Response, Status};

use super::context::SessionContext;
use crate::admission;
use crate::auth::join_token::{JoinRequester, JoinTokenVerifier, PresentedToken};
use crate::grpc_status::status;

/// Serves `Enrol.Join`, the only agent RPC that needs no client certificate.
#[derive(Debug, Clone)]
pub(crate) struct EnrolService {
    ctx: SessionContext,
    door: JoinTokenVerifier,
}

impl EnrolService {
    pub(crate) fn new(ctx: SessionContext) -> Self {
        Self {
            door: JoinTokenVerifier::new(
                ctx.replicated.clone(),
                Arc::clone(&ctx.auth_failures),
                TokenKind::AgentJoin,
            ),
            ctx,
        }
    }

    /// Handles a join with a token that is no longer usable. An agent that lost the response and
    /// retries with the same key gets its certificate. Any other caller is rejected, and the
    /// attempt is reported.
    fn again(
        &self,
        token: &Token,
        visitor: JoinRequester,
        node: NodeName,
        csr_der: &[u8],
    ) -> Result<Response<JoinResponse>, Status> {
        if !token.revoked
            && token.used_by == Some(JoinedMember::Node(node.clone()))
            && let Ok(answer) = certificate(&self.ctx, node, csr_der)
        {
            return Ok(Response::new(answer));
        }
        Err(self.door.alarm(token, visitor))
    }
}

#[tonic::async_trait]
impl Enrol for EnrolService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let node = NodeName::new(&request.get_ref().node)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let visitor = JoinRequester::of(&request, Some(node.clone()));
        let from = admission::address(request.extensions());
        let request = request.into_inner();
        let shown = PresentedToken::read(&request.token_id, &request.token_secret, from)?;
        // This RPC is open to anyone, so check the token before signing or proposing anything.
        if let Some(token) = self.door.look(&shown)? {
            return self.again(&token, visitor, node, &request.csr_der);
        }
        // Sign before consuming the token, so that a bad request does not use it up.
        let signed = sign(&self.ctx, &request.csr_der, &node)?;
        let command = JoinNode {
            name: node.clone(),
            fingerprint: signed.fingerprint,
            token: shown.id.as_str().to_owned(),
            secret_hash: shown.hash,
        };
        if let Err(denied) = self.ctx.replicated.propose(Command::JoinNode(command)).await {
            // Two requests may race with the same token.
            return match self.door.look(&shown)? {
                Some(token) => self.again(&token, visitor, node, &request.csr_der),
                None => Err(status(denied)),
            };
        }
        tracing::info!(%node, version = request.version, "node joined");
        Ok(Response::new(response(&self.ctx, &node, signed.certificate.to_vec())))
    }
}

/// Issues a new certificate for an enrolled node. The key must match the key with which the node
/// joined.
pub(super) fn certificate(
    ctx: &SessionContext,
    node: NodeName,
    csr_der: &[u8],
) -> Result<JoinResponse, Status> {
    let signed = sign(ctx, csr_der, &node)?;
    let known = ctx.replicated.local_view().state.nodes.get(&node).map(|node| node.fingerprint);
    if known.as_ref() != Some(&signed.fingerprint) {
        return Err(Status::permission_denied(format!("node {node} joined with a different key")));
    }
    Ok(response(ctx, &node, signed.certificate.to_vec()))
}

fn sign(ctx: &SessionContext, csr_der: &[u8], node: &NodeName) -> Result<AgentCertificate, Status> {
    let authorities = ctx.group.authorities();
    let signed = authorities.newest().sign_agent(csr_der, node, SystemTime::now());
    signed.map_err(|e| {
        Status::invalid_argument(format!("the certificate signing request was rejected: {e}"))
    })
}

fn response(ctx: &SessionContext, node: &NodeName, certificate: Vec<u8>) -> JoinResponse {
    let authorities = ctx.group.authorities();
    JoinResponse {
        certificate_der: certificate.into(),
        ca_der: authorities.shown.certificate().to_vec().into(),
        authorities_der: authorities.certificates().iter().map(|one| one.to_vec().into()).collect(),
        node: node.to_string(),
        group: ctx.group.id.clone(),
        generation: ctx.group.generation,
        addresses: ctx.group.cluster_addresses(&ctx.replicated.local_view().state),
    }
}
