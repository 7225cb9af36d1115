//! Enrols agents: exchanges a join token and a certificate signing request for an agent
//! certificate.

use std::sync::Arc;
use std::time::SystemTime;

use runyard_proto::agent::enrol_server::Enrol;
use runyard_proto::agent::{JoinRequest, JoinResponse};
use runyard_requests::admission;
use runyard_requests::auth::join_token::{JoinRequester, JoinTokenVerifier, PresentedToken};
use runyard_requests::grpc_status::proposal_status;
use runyard_state::entity::{JoinedMember, Token, TokenKind};
use runyard_state::{Command, JoinNode};
use runyard_transport::ca::AgentCertificate;
use runyard_types::NodeName;
use tonic::{Request, Response, Status};

use crate::context::SessionContext;

/// Serves `Enrol.Join`, the only agent RPC that needs no client certificate.
#[derive(Debug, Clone)]
pub struct EnrolService {
    ctx: SessionContext,
    verifier: JoinTokenVerifier,
}

impl EnrolService {
    pub fn new(ctx: SessionContext) -> Self {
        Self {
            verifier: JoinTokenVerifier::new(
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
    fn join_with_spent_token(
        &self,
        token: &Token,
        requester: JoinRequester,
        node: NodeName,
        csr_der: &[u8],
    ) -> Result<Response<JoinResponse>, Status> {
        if !token.revoked
            && token.used_by == Some(JoinedMember::Node(node.clone()))
            && let Ok(response) = reissue_certificate(&self.ctx, node, csr_der)
        {
            return Ok(Response::new(response));
        }
        Err(self.verifier.reject_with_alarm(token, requester))
    }
}

#[tonic::async_trait]
impl Enrol for EnrolService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let node = NodeName::new(&request.get_ref().node)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let requester = JoinRequester::from_request(&request, Some(node.clone()));
        let client_ip = admission::client_ip(request.extensions());
        let request = request.into_inner();
        let presented = PresentedToken::parse(&request.token_id, &request.token_secret, client_ip)?;

        // This RPC is open to anyone, so check the token before signing or proposing anything.
        if let Some(token) = self.verifier.find_spent(&presented)? {
            return self.join_with_spent_token(&token, requester, node, &request.csr_der);
        }

        // Sign before consuming the token, so that a bad request does not use it up.
        let signed = sign(&self.ctx, &request.csr_der, &node)?;
        let command = JoinNode {
            name: node.clone(),
            fingerprint: signed.fingerprint,
            token: presented.id.as_str().to_owned(),
            secret_hash: presented.hash,
        };
        if let Err(error) = self.ctx.replicated.propose(Command::JoinNode(command)).await {
            // Two requests may race with the same token.
            return match self.verifier.find_spent(&presented)? {
                Some(token) => {
                    self.join_with_spent_token(&token, requester, node, &request.csr_der)
                }
                None => Err(proposal_status(error)),
            };
        }

        tracing::info!(%node, version = request.version, "node joined");
        Ok(Response::new(join_response(&self.ctx, &node, signed.certificate.to_vec())))
    }
}

/// Issues a new certificate for an enrolled node. The key must match the key with which the node
/// joined.
pub(crate) fn reissue_certificate(
    ctx: &SessionContext,
    node: NodeName,
    csr_der: &[u8],
) -> Result<JoinResponse, Status> {
    let signed = sign(ctx, csr_der, &node)?;
    let enrolled_fingerprint =
        ctx.replicated.local_view().state.nodes.get(&node).map(|node| node.fingerprint);
    if enrolled_fingerprint.as_ref() != Some(&signed.fingerprint) {
        return Err(Status::permission_denied(format!("node {node} joined with a different key")));
    }
    Ok(join_response(ctx, &node, signed.certificate.to_vec()))
}

fn sign(ctx: &SessionContext, csr_der: &[u8], node: &NodeName) -> Result<AgentCertificate, Status> {
    let authorities = ctx.identity.authorities();
    let signed = authorities.newest().sign_agent(csr_der, node, SystemTime::now());
    signed.map_err(|error| {
        Status::invalid_argument(format!("the certificate signing request was rejected: {error}"))
    })
}

fn join_response(ctx: &SessionContext, node: &NodeName, certificate: Vec<u8>) -> JoinResponse {
    let authorities = ctx.identity.authorities();
    JoinResponse {
        certificate_der: certificate.into(),
        ca_der: authorities.current.certificate().to_vec().into(),
        authorities_der: authorities.certificates().iter().map(|ca| ca.to_vec().into()).collect(),
        node: node.to_string(),
        group: ctx.identity.cluster_id.clone(),
        generation: ctx.identity.generation,
        addresses: ctx.identity.cluster_addresses(&ctx.replicated.local_view().state),
    }
}
