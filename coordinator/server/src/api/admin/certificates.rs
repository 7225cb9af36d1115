//! Lists and renews the cluster's certificates, and rotates its CA.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_pki::authority::CaSet;
use runyard_proto::agent::{RenewNow, ToAgent, to_agent};
use runyard_proto::v1::{
    Certificate, ListCertificatesResponse, RotateAuthorityRequest, RotateAuthorityResponse,
    RotateCertificateRequest, RotateCertificateResponse,
};
use runyard_state::{Command, SetCaBundle, State, entity};
use runyard_support::{error_chain, instant, wall_ms};
use runyard_transport::CertValidity;
use runyard_transport::ca::Ca;
use runyard_types::TimestampMs;
use tonic::{Request, Status};

use crate::api::nodes::{node_name, node_not_found_error, view};
use crate::cluster::admin;
use crate::cluster::certificates::{PeerCertificates, certificates};
use crate::context::ServerContext;
use crate::grpc_status::status;
use crate::proposals::propose_idempotent;

/// Timeout for all coordinators to present certificates from the new CA.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of lagging nodes or coordinators that an error message names.
const NAMED_MAX: usize = 5;

/// Lists the certificates of the CAs, the coordinators and the nodes.
pub(crate) async fn list(ctx: &ServerContext) -> Result<ListCertificatesResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(status)?;
    let authorities = authorities(ctx, &view.state)?;
    let mut items: Vec<Certificate> = authorities.all().map(authority).collect();
    for PeerCertificates { id, address, peer_address, shown } in
        certificates(&ctx.cluster_context()).await
    {
        let name = |kind: &str| if kind == "peer" { &peer_address } else { &address }.clone();
        match shown {
            Ok(shown) => items.extend(shown.items.into_iter().map(|one| Certificate {
                name: name(&one.kind),
                peer: id.clone(),
                ..one
            })),
            Err(trouble) => {
                let (kind, name, peer) = ("coordinator".to_owned(), address, id);
                items.push(Certificate { kind, name, peer, trouble, ..Certificate::default() });
            }
        }
    }
    let newest = authorities.newest().pin().to_string();
    items.extend(view.state.nodes.values().map(|node| {
        // A node that trusts the newest CA got its certificate from that CA.
        let known = ctx.live.authorities(&node.name).unwrap_or_default();
        Certificate {
            kind: "node".to_owned(),
            name: node.name.to_string(),
            fingerprint: node.fingerprint.to_string(),
            until_ms: ctx.live.certificate_until_ms(&node.name),
            authority: if known.contains(&newest) { newest.clone() } else { String::new() },
            ..Certificate::default()
        }
    }));
    Ok(ListCertificatesResponse { index: view.index, items })
}

fn authorities(ctx: &ServerContext, state: &State) -> Result<Arc<CaSet>, Status> {
    ctx.group.ca_set_for_state(state).map_err(|error| Status::internal(error.to_string()))
}

fn authority(ca: &Ca) -> Certificate {
    Certificate {
        kind: "authority".to_owned(),
        name: ca.name(),
        fingerprint: ca.pin().to_string(),
        until_ms: CertValidity::of(ca.certificate()).map_or(0, |validity| validity.not_after_ms),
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
    match request.finish {
        true => rotation.finish(request.force).await?,
        false => rotation.begin(&request).await?,
    }
    let view = ctx.replicated.linearizable_view().await.map_err(status)?;
    let now = authorities(ctx, &view.state)?;
    let fingerprint = now.newest().pin().to_string();
    Ok(RotateAuthorityResponse { fingerprint, is_alone: now.all().count() == 1 })
}

/// The steps of a CA rotation.
struct CaRotation<'a> {
    ctx: &'a ServerContext,
    principal: String,
}

impl CaRotation<'_> {
    /// Adds the new CA, after which both CAs are trusted.
    async fn begin(&self, request: &RotateAuthorityRequest) -> Result<(), Status> {
        let view = self.ctx.replicated.linearizable_view().await.map_err(status)?;
        let now = authorities(self.ctx, &view.state)?;
        let given = match request.certificates_pem.as_str() {
            "" => None,
            certificates => {
                let given = Ca::given(certificates, &request.key_pem, SystemTime::now());
                Some(given.map_err(|error| Status::invalid_argument(error_chain(&error)))?)
            }
        };
        if now.last.is_some() {
            return Err(Status::failed_precondition(
                "the previous CA is still trusted; run `runyard cert rotate --authority --finish` first",
            ));
        }
        if let Some(next) = &now.next {
            return match given.is_none_or(|given| given.pin() == next.pin()) {
                true => Ok(()),
                false => Err(Status::failed_precondition(format!(
                    "a rotation to {} is already in progress; run `runyard cert rotate --authority \
                     --finish` first",
                    next.name()
                ))),
            };
        }
        let new = match given {
            Some(given) => given,
            None => self.create()?,
        };
        let (state, revision) = (&view.state, revision(&view.state));
        if new.pin() != now.shown.pin() {
            let (shown, next) = (self.seal(state, &now.shown)?, Some(self.seal(state, &new)?));
            let both = entity::CaBundle { revision, shown, next, last: None };
            return self.set(state, both).await;
        }
        // The key is unchanged, so this only renews the CA's certificate, and existing trust
        // remains valid.
        if new.name() != now.shown.name() {
            return Err(Status::invalid_argument(format!(
                "this certificate has the key of the cluster's CA but is named `{}` instead of `{}`, so it \
                 would not be trusted; use a different key or the same name",
                new.name(),
                now.shown.name()
            )));
        }
        let shown = self.seal(state, &new)?;
        self.set(state, entity::CaBundle { revision, shown, next: None, last: None }).await
    }

    /// Switches the coordinators to certificates from the new CA, then stops trusting the old CA.
    async fn finish(&self, force: bool) -> Result<(), Status> {
        let view = self.ctx.replicated.linearizable_view().await.map_err(status)?;
        let now = authorities(self.ctx, &view.state)?;
        if let Some(next) = &now.next {
            let state = &view.state;
            self.check_known(state, &next.pin().to_string(), force).await?;
            let (shown, last) = (self.seal(state, next)?, Some(self.seal(state, &now.shown)?));
            let revision = revision(state);
            self.set(state, entity::CaBundle { revision, shown, next: None, last }).await?;
        } else if now.last.is_none() {
            return Ok(());
        }
        let state = self.ctx.replicated.local_view().state.clone();
        let new = authorities(self.ctx, &state)?;
        self.wait_for_peers_to_present_ca(&new.shown.pin().to_string()).await?;
        let (revision, shown) = (revision(&state), self.seal(&state, &new.shown)?);
        self.set(&state, entity::CaBundle { revision, shown, next: None, last: None }).await
    }

    fn create(&self) -> Result<Ca, Status> {
        let now = SystemTime::now();
        let since = instant(TimestampMs(wall_ms()));
        let made = Ca::create(&format!("{} since {since}", self.ctx.group.id), now);
        made.map_err(|error| Status::internal(error_chain(&error)))
    }

    fn seal(&self, state: &State, ca: &Ca) -> Result<entity::StoredCa, Status> {
        self.ctx.group.seal(state, ca)
    }

    /// Proposes a CA bundle that was encrypted with the key of `state`.
    async fn set(&self, state: &State, authorities: entity::CaBundle) -> Result<(), Status> {
        let (key, principal) = (state.sealing_key(), self.principal.clone());
        let command = SetCaBundle { authorities, key, principal };
        propose_idempotent(&self.ctx.replicated, None, Command::SetAuthorities(Box::new(command)))
            .await
            .map(drop)
    }

    /// Checks that all coordinators and, unless `force` is set, all nodes trust the new CA. The
    /// error names those that would stop trusting the cluster.
    async fn check_known(&self, state: &State, new: &str, force: bool) -> Result<(), Status> {
        let coordinators: Vec<String> = certificates(&self.ctx.cluster_context())
            .await
            .into_iter()
            .filter_map(|one| match one.shown {
                Ok(shown) if shown.authorities.iter().any(|known| known == new) => None,
                Ok(_) => Some(format!("{} (lagging)", one.id)),
                Err(trouble) => Some(format!("{} ({trouble})", one.id)),
            })
            .collect();
        if !coordinators.is_empty() {
            return Err(Status::failed_precondition(format!(
                "these coordinators trust only the previous CA: {}; start them, or remove them with \
                 `runyard cluster replace` or `remove`",
                listed(&coordinators)
            )));
        }
        let behind = |node: &entity::Node| match self.ctx.live.authorities(&node.name) {
            None => Some("not connected"),
            Some(known) if known.is_empty() => Some("its agent is too old: upgrade it"),
            Some(known) if !known.iter().any(|known| known == new) => Some("renewal pending"),
            Some(_) => None,
        };
        let nodes = state.nodes.values();
        let nodes = nodes.filter_map(|node| Some(format!("{} ({})", node.name, behind(node)?)));
        let nodes: Vec<String> = nodes.collect();
        if nodes.is_empty() || force {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "these nodes may trust only the previous CA: {}; wait for them (`runyard cert rotate NODE` \
             retries one), or skip them with --force, after which they must rejoin",
            listed(&nodes)
        )))
    }

    async fn wait_for_peers_to_present_ca(&self, new: &str) -> Result<(), Status> {
        let give_up = tokio::time::Instant::now() + ROLLOUT_TIMEOUT;
        loop {
            let is_new = |one: &PeerCertificates| {
                one.shown.as_ref().is_ok_and(|shown| {
                    let mut items = shown.items.iter();
                    !shown.items.is_empty() && items.all(|item| item.authority == new)
                })
            };
            let all = certificates(&self.ctx.cluster_context()).await;
            let Some(one) = all.iter().find(|one| !is_new(one)) else { return Ok(()) };
            if tokio::time::Instant::now() >= give_up {
                return Err(Status::failed_precondition(format!(
                    "coordinator {} does not present a certificate from the new CA yet, so the previous CA \
                     is still trusted; try again when `runyard cluster status` shows it as healthy",
                    one.id
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the revision number for the next CA bundle.
fn revision(state: &State) -> u64 {
    state.authorities.as_ref().map_or(0, |known| known.revision) + 1
}

fn listed(names: &[String]) -> String {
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
    let view = ctx.replicated.linearizable_view().await.map_err(status)?;
    let node = view.state.nodes.get(&name).ok_or_else(|| node_not_found_error(&name))?;
    let until_ms = view::node(ctx, &view.state, node).certificate_until_ms;
    let message = ToAgent { message: Some(to_agent::Message::Renew(RenewNow {})) };
    let session = ctx.live.wait_for_session(&name).await;
    let is_told = session.is_some_and(|session| session.send.try_send(Box::new(message)).is_ok());
    if !is_told {
        return Err(Status::failed_precondition(format!(
            "node {name} is not connected or is too busy; its agent renews its certificate automatically \
             when due, even if it has expired"
        )));
    }
    Ok(RotateCertificateResponse { until_ms })
}
