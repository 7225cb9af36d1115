//! Lists and renews the cluster's certificates, and rotates its CA.
//!
//! A coordinator serves clients at its `address` and other coordinators at its `peer_address`. A
//! CA's *pin* is the fingerprint of its key.
//!
//! A certificate's `until_ms` is its expiry, and `trouble` says why it could not be determined.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_cluster::certificates::{PeerCertificates, certificates};
use runyard_cluster::{admin, expiry};
use runyard_pki::authority::CaSet;
use runyard_proto::agent::{RenewNow, ToAgent, to_agent};
use runyard_proto::v1::{
    Certificate, ListCertificatesResponse, RotateAuthorityRequest, RotateAuthorityResponse,
    RotateCertificateRequest, RotateCertificateResponse,
};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::{Command, SetCaBundle, State, entity};
use runyard_support::{error_chain, format_rfc3339, wall_ms};
use runyard_transport::CertValidity;
use runyard_transport::ca::Ca;
use runyard_types::TimestampMs;
use tonic::{Request, Status};

use crate::api::nodes::{node_name, node_not_found_error, view};
use crate::context::ServerContext;

/// Timeout for all coordinators to present certificates from the new CA.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of lagging nodes or coordinators that an error message names.
const NAMED_MAX: usize = 5;

/// Lists the certificates of the CAs, the coordinators, the nodes and their gateways.
pub(crate) async fn list(ctx: &ServerContext) -> Result<ListCertificatesResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let authorities = authorities(ctx, &view.state)?;
    let mut items: Vec<Certificate> = authorities.trusted().map(ca_certificate).collect();

    for PeerCertificates { id, address, peer_address, certificates: presented } in
        certificates(&ctx.cluster_context()).await
    {
        let address_for =
            |kind: &str| if kind == "peer" { &peer_address } else { &address }.clone();
        match presented {
            Ok(presented) => {
                items.extend(presented.items.into_iter().map(|certificate| Certificate {
                    name: address_for(&certificate.kind),
                    peer: id.clone(),
                    ..certificate
                }))
            }
            Err(trouble) => items.push(Certificate {
                kind: "coordinator".to_owned(),
                name: address,
                peer: id,
                trouble,
                ..Certificate::default()
            }),
        }
    }

    let newest_pin = authorities.newest().pin().to_string();
    items.extend(view.state.nodes.values().map(|node| {
        // A node that trusts the newest CA got its certificate from that CA.
        let trusted_pins = ctx.soft_state.trusted_authorities(&node.name).unwrap_or_default();
        Certificate {
            kind: "node".to_owned(),
            name: node.name.to_string(),
            fingerprint: node.fingerprint.to_string(),
            until_ms: ctx.soft_state.certificate_until_ms(&node.name),
            authority: if trusted_pins.contains(&newest_pin) {
                newest_pin.clone()
            } else {
                String::new()
            },
            ..Certificate::default()
        }
    }));

    let gateways = expiry::gateway_certificates(&ctx.replicated, &ctx.soft_state).into_iter();
    items.extend(gateways.map(|(name, certificate)| Certificate {
        kind: "gateway".to_owned(),
        name,
        fingerprint: certificate.fingerprint,
        until_ms: certificate.until_ms,
        ..Certificate::default()
    }));

    Ok(ListCertificatesResponse { index: view.index, items })
}

fn authorities(ctx: &ServerContext, state: &State) -> Result<Arc<CaSet>, Status> {
    ctx.identity.ca_set_for_state(state).map_err(|error| Status::internal(error.to_string()))
}

fn ca_certificate(ca: &Ca) -> Certificate {
    Certificate {
        kind: "authority".to_owned(),
        name: ca.name(),
        fingerprint: ca.pin().to_string(),
        until_ms: CertValidity::from_certificate(ca.certificate())
            .map_or(0, |validity| validity.not_after_ms),
        ..Certificate::default()
    }
}

/// Begins a CA rotation by adding a second CA, or finishes it by removing the old CA. A repeated
/// request resumes where the previous one stopped.
pub(crate) async fn rotate(
    ctx: &ServerContext,
    principal: String,
    request: RotateAuthorityRequest,
) -> Result<RotateAuthorityResponse, Status> {
    let rotation = CaRotation { ctx, principal };
    if request.finish {
        rotation.finish(request.force).await?;
    } else {
        rotation.begin(&request).await?;
    }

    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let ca_set = authorities(ctx, &view.state)?;
    let fingerprint = ca_set.newest().pin().to_string();
    Ok(RotateAuthorityResponse { fingerprint, is_alone: ca_set.trusted().count() == 1 })
}

/// The steps of a CA rotation.
struct CaRotation<'a> {
    ctx: &'a ServerContext,
    principal: String,
}

impl CaRotation<'_> {
    /// Adds the new CA, after which both CAs are trusted.
    async fn begin(&self, request: &RotateAuthorityRequest) -> Result<(), Status> {
        let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let ca_set = authorities(self.ctx, &view.state)?;
        let supplied_ca = match request.certificates_pem.as_str() {
            "" => None,
            certificates => {
                let supplied_ca =
                    Ca::from_external_pem(certificates, &request.key_pem, SystemTime::now());
                Some(supplied_ca.map_err(|error| Status::invalid_argument(error_chain(&error)))?)
            }
        };

        if ca_set.previous.is_some() {
            return Err(Status::failed_precondition(
                "the previous CA is still trusted; run `runyard cert rotate --authority --finish` first",
            ));
        }
        if let Some(next) = &ca_set.next {
            if supplied_ca.is_none_or(|ca| ca.pin() == next.pin()) {
                return Ok(());
            }
            return Err(Status::failed_precondition(format!(
                "a rotation to {} is already in progress; run `runyard cert rotate --authority \
                 --finish` first",
                next.name()
            )));
        }

        let new_ca = match supplied_ca {
            Some(supplied_ca) => supplied_ca,
            None => self.create_ca()?,
        };
        let state = &view.state;
        let revision = next_revision(state);
        if new_ca.pin() != ca_set.current.pin() {
            let bundle = entity::CaBundle {
                revision,
                active: self.encrypt(state, &ca_set.current)?,
                next: Some(self.encrypt(state, &new_ca)?),
                previous: None,
            };
            return self.propose_bundle(state, bundle).await;
        }

        // The key is unchanged, so this only renews the CA's certificate, and existing trust
        // remains valid.
        if new_ca.name() != ca_set.current.name() {
            return Err(Status::invalid_argument(format!(
                "this certificate has the key of the cluster's CA but is named `{}` instead of `{}`, so it \
                 would not be trusted; use a different key or the same name",
                new_ca.name(),
                ca_set.current.name()
            )));
        }
        let presented_ca = self.encrypt(state, &new_ca)?;
        self.propose_bundle(
            state,
            entity::CaBundle { revision, active: presented_ca, next: None, previous: None },
        )
        .await
    }

    /// Switches the coordinators to certificates from the new CA, then stops trusting the old CA.
    async fn finish(&self, force: bool) -> Result<(), Status> {
        let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let ca_set = authorities(self.ctx, &view.state)?;
        if let Some(next) = &ca_set.next {
            let state = &view.state;
            self.check_new_ca_is_trusted(state, &next.pin().to_string(), force).await?;
            let bundle = entity::CaBundle {
                revision: next_revision(state),
                active: self.encrypt(state, next)?,
                next: None,
                previous: Some(self.encrypt(state, &ca_set.current)?),
            };
            self.propose_bundle(state, bundle).await?;
        } else if ca_set.previous.is_none() {
            return Ok(());
        }

        let state = self.ctx.replicated.local_view().state.clone();
        let ca_set = authorities(self.ctx, &state)?;
        self.wait_for_peers_to_present_ca(&ca_set.current.pin().to_string()).await?;
        let bundle = entity::CaBundle {
            revision: next_revision(&state),
            active: self.encrypt(&state, &ca_set.current)?,
            next: None,
            previous: None,
        };
        self.propose_bundle(&state, bundle).await
    }

    fn create_ca(&self) -> Result<Ca, Status> {
        let now = SystemTime::now();
        let since = format_rfc3339(TimestampMs(wall_ms()));
        let ca = Ca::create(&format!("{} since {since}", self.ctx.identity.cluster_id), now);
        ca.map_err(|error| Status::internal(error_chain(&error)))
    }

    fn encrypt(&self, state: &State, ca: &Ca) -> Result<entity::StoredCa, Status> {
        self.ctx.identity.encrypt_ca(state, ca)
    }

    /// Proposes a CA bundle that was encrypted with the key of `state`.
    async fn propose_bundle(
        &self,
        state: &State,
        authorities: entity::CaBundle,
    ) -> Result<(), Status> {
        let command = SetCaBundle {
            authorities,
            encryption_key_number: state.encryption_key_number(),
            principal: self.principal.clone(),
        };
        let idempotency_key = None;
        propose_idempotent(
            &self.ctx.replicated,
            idempotency_key,
            Command::SetAuthorities(Box::new(command)),
        )
        .await
        .map(drop)
    }

    /// Checks that all coordinators and, unless `force` is set, all nodes trust the new CA. The
    /// error names those that would stop trusting the cluster.
    async fn check_new_ca_is_trusted(
        &self,
        state: &State,
        new_pin: &str,
        force: bool,
    ) -> Result<(), Status> {
        let coordinators: Vec<String> = certificates(&self.ctx.cluster_context())
            .await
            .into_iter()
            .filter_map(|peer| match peer.certificates {
                Ok(presented) if presented.authorities.iter().any(|pin| pin == new_pin) => None,
                Ok(_) => Some(format!("{} (lagging)", peer.id)),
                Err(trouble) => Some(format!("{} ({trouble})", peer.id)),
            })
            .collect();
        if !coordinators.is_empty() {
            return Err(Status::failed_precondition(format!(
                "these coordinators trust only the previous CA: {}; start them, or remove them with \
                 `runyard cluster replace` or `remove`",
                abbreviated_list(&coordinators)
            )));
        }

        let lag_reason =
            |node: &entity::Node| match self.ctx.soft_state.trusted_authorities(&node.name) {
                None => Some("not connected"),
                Some(pins) if !pins.iter().any(|pin| pin == new_pin) => Some("renewal pending"),
                Some(_) => None,
            };
        let nodes = state.nodes.values();
        let nodes = nodes.filter_map(|node| Some(format!("{} ({})", node.name, lag_reason(node)?)));
        let nodes: Vec<String> = nodes.collect();
        if nodes.is_empty() || force {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "these nodes may trust only the previous CA: {}; wait for them (`runyard cert rotate NODE` \
             retries one), or skip them with --force, after which they must rejoin",
            abbreviated_list(&nodes)
        )))
    }

    async fn wait_for_peers_to_present_ca(&self, new_pin: &str) -> Result<(), Status> {
        let deadline = tokio::time::Instant::now() + ROLLOUT_TIMEOUT;
        loop {
            let presents_new_ca = |peer: &PeerCertificates| {
                peer.certificates.as_ref().is_ok_and(|presented| {
                    let mut items = presented.items.iter();
                    !presented.items.is_empty() && items.all(|item| item.authority == new_pin)
                })
            };
            let peers = certificates(&self.ctx.cluster_context()).await;
            let Some(peer) = peers.iter().find(|peer| !presents_new_ca(peer)) else {
                return Ok(());
            };

            if tokio::time::Instant::now() >= deadline {
                return Err(Status::failed_precondition(format!(
                    "coordinator {} does not present a certificate from the new CA yet, so the previous CA \
                     is still trusted; try again when `runyard cluster status` shows it as healthy",
                    peer.id
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the revision number for the next CA bundle.
fn next_revision(state: &State) -> u64 {
    state.authorities.as_ref().map_or(0, |bundle| bundle.revision) + 1
}

fn abbreviated_list(names: &[String]) -> String {
    let named = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Renews the certificate of a node, or those of a coordinator.
pub(crate) async fn renew(
    ctx: &ServerContext,
    request: Request<RotateCertificateRequest>,
) -> Result<RotateCertificateResponse, Status> {
    let RotateCertificateRequest { name, peer } = request.get_ref();
    if !peer.is_empty() {
        let until_ms = admin::renew_certificates(&ctx.cluster_context(), peer).await?;
        return Ok(RotateCertificateResponse { until_ms });
    }

    let name = node_name(name)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let node = view.state.nodes.get(&name).ok_or_else(|| node_not_found_error(&name))?;
    let until_ms = view::node(ctx, &view.state, node).certificate_until_ms;

    let message = ToAgent { message: Some(to_agent::Message::Renew(RenewNow {})) };
    let session = ctx.soft_state.wait_for_session(&name).await;
    let is_sent = session.is_some_and(|session| session.sender.try_send(Box::new(message)).is_ok());
    if !is_sent {
        return Err(Status::failed_precondition(format!(
            "node {name} is not connected or is too busy; its agent renews its certificate automatically \
             when due, even if it has expired"
        )));
    }
    Ok(RotateCertificateResponse { until_ms })
}
