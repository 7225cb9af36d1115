//! Asks each coordinator which certificates it presents.

use std::error::Error as _;
use std::time::Duration;

use futures::future::join_all;
use runyard_proto::peer::{CertificatesRequest, ShownCertificates};
use runyard_state::entity::Peer;
use runyard_support::error_chain;
use tonic::{Code, Status};

use crate::context::ClusterContext;

/// Timeout for one coordinator's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A coordinator and its certificates, or the reason why they could not be fetched.
#[derive(Debug)]
pub struct PeerCertificates {
    pub id: String,
    /// The address for users and agents.
    pub address: String,
    pub peer_address: String,
    pub certificates: Result<ShownCertificates, String>,
}

/// Returns the certificates of all coordinators that have not been removed.
pub async fn certificates(ctx: &ClusterContext) -> Vec<PeerCertificates> {
    let view = ctx.replicated.local_view();
    let mut peers = view.state.peers.clone();
    if !peers.contains_key(&ctx.identity.peer_id) {
        // A coordinator that has always been standalone is not in the replicated state.
        let addresses = ctx.identity.addresses.clone();
        peers.insert_mut(ctx.identity.peer_id, Peer { addresses, ..Peer::default() });
    }

    let remaining = peers.iter().filter(|(_, peer)| !peer.removed);
    let requests = remaining.map(|(id, peer)| async move {
        PeerCertificates {
            id: format!("{id:016x}"),
            address: peer.addresses.first().cloned().unwrap_or_default(),
            peer_address: peer.address.clone(),
            certificates: fetch_certificates(ctx, *id)
                .await
                .map_err(|status| format!("it is not responding: {}", error_message(&status))),
        }
    });
    join_all(requests).await
}

/// Returns the error's message. For a broken connection it uses the source chain, because the
/// status itself has no details.
fn error_message(status: &Status) -> String {
    match status.source() {
        Some(cause) if status.code() == Code::Unknown => error_chain(cause),
        _ => status.message().to_owned(),
    }
}

async fn fetch_certificates(ctx: &ClusterContext, peer: u64) -> Result<ShownCertificates, Status> {
    let transport = match &ctx.peer_transport {
        Some(transport) if peer != ctx.identity.peer_id => transport,
        _ => return Ok(ctx.identity.certificates.presented()),
    };

    let mut client = transport.client(peer)?;
    let response =
        tokio::time::timeout(RESPONSE_TIMEOUT, client.certificates(CertificatesRequest {}));
    match response.await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded(format!("timed out after {RESPONSE_TIMEOUT:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn f21_transport_error_includes_peers_tls_certificate_alert() {
        let mut broken = Status::unknown("transport error");
        broken.set_source(Arc::new(io::Error::other("received fatal alert: CertificateExpired")));
        assert!(error_message(&broken).ends_with("CertificateExpired"), "{broken:?}");
        assert_eq!(error_message(&Status::unavailable("it is stopping")), "it is stopping");
    }
}
