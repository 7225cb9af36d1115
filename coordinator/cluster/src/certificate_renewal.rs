//! Renews the server's own certificates. They are issued at every start, and again when a third of
//! their lifetime remains.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use runyard_pki::authority::CaSet;
use runyard_pki::identity::ClusterIdentity;
use runyard_pki::own_certificates::{CertificateStatus, PEER_CERTIFICATE, USER_FACING_CERTIFICATE};
use runyard_transport::ca::CaError;
use runyard_transport::server_tls::TlsConfigError;
use runyard_transport::{
    CaPin, CertRoleError, CertValidity, ListenerControl, PinError, TlsIdentity,
};
use tokio_util::sync::CancellationToken;

use crate::raft_transport::PeerTransport;

/// How often to check the wall clock, which may be stepped (often soon after boot) or jump when the
/// host is suspended.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Retry interval after a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// An error renewing the server's own certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertRenewalError {
    #[error("failed to create the server certificate")]
    Issue(#[from] CaError),
    #[error("failed to read the server certificate")]
    Read(#[from] CertRoleError),
    #[error("failed to read the server certificate")]
    Key(#[from] PinError),
    #[error("failed to install the new server certificate on the listener")]
    Install(#[from] TlsConfigError),
}

/// The purpose of a certificate.
#[derive(Debug)]
pub enum CertificateSubject {
    /// The listener for users and agents, with its host names.
    Server(Vec<String>),
    /// The peer listener. The coordinator also presents this certificate when it connects to peers.
    Peer(PeerTransport),
}

/// A listener's current certificate and the means to replace it.
#[derive(Debug)]
pub struct ListenerCertificate {
    subject: CertificateSubject,
    listener: ListenerControl,
    validity: CertValidity,
    /// The status reported for this certificate.
    status: CertificateStatus,
}

impl ListenerCertificate {
    /// Tracks the listener's current certificate, `identity`, which was issued for `subject`.
    pub fn new(
        subject: CertificateSubject,
        listener: ListenerControl,
        identity: &TlsIdentity,
    ) -> Result<Self, CertRenewalError> {
        Ok(Self {
            subject,
            listener,
            validity: validity(identity)?,
            status: certificate_status(identity)?,
        })
    }

    /// Renews the certificate if it is due at `now`. Returns whether it was renewed.
    pub(crate) fn renew_certificate_if_due(
        &mut self,
        authorities: &CaSet,
        now: SystemTime,
    ) -> Result<bool, CertRenewalError> {
        // Also renew a certificate that is not yet valid; it was issued while the clock was ahead.
        let valid_from = UNIX_EPOCH + Duration::from_millis(self.validity.not_before_ms);
        if (valid_from..self.renew_at()).contains(&now) {
            return Ok(false);
        }
        self.renew(authorities, now).map(|()| true)
    }

    /// Issues a new certificate for new connections. Open connections are kept, except that peer
    /// connections are closed when a CA is no longer trusted, because their certificates may come
    /// from that CA.
    pub fn renew(&mut self, authorities: &CaSet, now: SystemTime) -> Result<(), CertRenewalError> {
        let identity = match &self.subject {
            CertificateSubject::Server(hosts) => authorities.issue_server(hosts, now)?,
            CertificateSubject::Peer(transport) => {
                authorities.issue_peer(transport.local_peer().peer, now)?
            }
        };
        let validity = validity(&identity)?;
        let status = certificate_status(&identity)?;

        self.listener.replace_identity(&identity)?;
        if let CertificateSubject::Peer(transport) = &self.subject {
            transport.set_identity(identity);
            if self.status.trusted_ca_pins.iter().any(|pin| !status.trusted_ca_pins.contains(pin)) {
                // Roaming clients are those that can use another coordinator, which includes all peers.
                self.listener.close_roaming_connections();
            }
        }

        self.validity = validity;
        self.status = status;
        Ok(())
    }

    /// Publishes the certificate's expiry, any renewal error, and the number of renewal requests
    /// handled.
    fn publish_status(
        &self,
        cluster: &ClusterIdentity,
        failure: Option<String>,
        handled_requests: u64,
    ) {
        let kind = match &self.subject {
            CertificateSubject::Server(_) => USER_FACING_CERTIFICATE,
            CertificateSubject::Peer(_) => PEER_CERTIFICATE,
        };
        cluster.certificates.record_status(
            kind,
            CertificateStatus {
                renewal_error: failure,
                handled_renewal_requests: handled_requests,
                ..self.status.clone()
            },
        );
    }

    fn renew_at(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.validity.renew_at_ms())
    }
}

fn validity(identity: &TlsIdentity) -> Result<CertValidity, CertRoleError> {
    CertValidity::from_certificate(identity.chain.first().ok_or(CertRoleError::Unreadable)?)
}

fn certificate_status(identity: &TlsIdentity) -> Result<CertificateStatus, CertRenewalError> {
    let pin = |certificate| CaPin::from_certificate(certificate).map(|pin| pin.to_string());
    // The issuing CA is second in the chain.
    let [leaf, authority, ..] = identity.chain.as_slice() else {
        return Err(CertRoleError::Unreadable.into());
    };
    Ok(CertificateStatus {
        expires_ms: CertValidity::from_certificate(leaf)?.not_after_ms,
        fingerprint: pin(leaf)?,
        issuer: pin(authority)?,
        trusted_ca_pins: identity.client_roots.iter().map(pin).collect::<Result<_, _>>()?,
        ..CertificateStatus::default()
    })
}

/// Renews the certificate when it is due or on request, until the server stops.
pub async fn run(
    mut certificate: ListenerCertificate,
    cluster: Arc<ClusterIdentity>,
    stop: CancellationToken,
) {
    let mut handled_requests = 0;
    let mut pause = POLL_INTERVAL;
    certificate.publish_status(&cluster, None, handled_requests);
    loop {
        let total_requests = tokio::select! {
            // All branches are cancel-safe.
            () = tokio::time::sleep(pause) => handled_requests,
            total_requests = cluster.certificates.wait_for_renewal_request(handled_requests) => total_requests,
            () = stop.cancelled() => return,
        };

        let now = SystemTime::now();
        let is_requested = total_requests > handled_requests;
        handled_requests = total_requests;
        let result = if is_requested {
            certificate.renew(&cluster.authorities(), now).map(|()| true)
        } else {
            certificate.renew_certificate_if_due(&cluster.authorities(), now)
        };

        let failure = match result {
            Ok(true) => {
                tracing::info!("server certificate renewed");
                None
            }
            Ok(false) => None,
            Err(error) => {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                tracing::error!(%error, cause, "failed to renew server certificate");
                Some(
                    [Some(error.to_string()), cause]
                        .into_iter()
                        .flatten()
                        .collect::<Vec<_>>()
                        .join(": "),
                )
            }
        };

        pause = if failure.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL };
        certificate.publish_status(&cluster, failure, handled_requests);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use runyard_transport::ca::{Ca, SERVER_LIFETIME};
    use runyard_transport::{Audience, ClusterTarget, TrustAnchor, listen, task};
    use rustls::pki_types::CertificateDer;
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::handshake::LocalPeer;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns the certificate that the server presents to a new client.
    async fn shown(target: &ClusterTarget) -> Vec<u8> {
        let stream = target.dial().await.expect("connected");
        let chain = stream.get_ref().1.peer_certificates().expect("a chain");
        chain[0].to_vec()
    }

    #[tokio::test]
    async fn f42_the_servers_certificate_is_renewed_while_it_runs() {
        let now = SystemTime::now();
        let ca = Ca::create("test", now - SERVER_LIFETIME).expect("a CA");
        let hosts = vec!["localhost".to_owned()];
        // The certificate is still valid, with less than a third of its lifetime left.
        let begun = now - SERVER_LIFETIME / 3 * 2 - DAY;
        let old = ca.issue_server(&hosts, begun).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let mut listener = listen(any, Audience::UsersAndAgents, &old).await.expect("a port");
        let address = [listener.local_addr().to_string()];
        let reloader = listener.control();
        drop(task::spawn("test-accept", async move {
            let mut open = Vec::new();
            while let Some(conn) = listener.accept().await {
                open.push(conn);
            }
        }));
        let target =
            ClusterTarget::for_user(&address, TrustAnchor::Pin(ca.pin())).expect("a target");
        let mut certificate =
            ListenerCertificate::new(CertificateSubject::Server(hosts), reloader, &old)
                .expect("readable");
        let ca = CaSet::single(ca);
        assert!(
            !certificate.renew_certificate_if_due(&ca, now - DAY * 2).expect("tended"),
            "too early"
        );
        assert_eq!(shown(&target).await, old.chain[0].to_vec());
        assert!(
            certificate.renew_certificate_if_due(&ca, now).expect("tended"),
            "less than a third is left"
        );
        let new = CertificateDer::from(shown(&target).await);
        let (was, is) =
            (validity(&old).expect("dates"), CertValidity::from_certificate(&new).expect("dates"));
        assert!(is.not_after_ms >= was.not_after_ms + 2 * 130 * 86_400_000, "{was:?} {is:?}");
        assert!(
            !certificate.renew_certificate_if_due(&ca, now + DAY).expect("tended"),
            "it is new"
        );
        assert!(
            certificate.renew_certificate_if_due(&ca, now + 4_000 * DAY).expect("tended"),
            "a clock that jumped"
        );
        assert!(certificate.renew_certificate_if_due(&ca, now).expect("tended"), "it is put right");
        assert!(
            !certificate.renew_certificate_if_due(&ca, now + DAY).expect("tended"),
            "and all is as before"
        );
    }

    #[tokio::test]
    async fn f42_peer_certificate_is_renewed_for_inbound_and_outbound_connections() {
        let now = SystemTime::now();
        let ca = Ca::create("test", now - SERVER_LIFETIME).expect("a CA");
        let begun = now - SERVER_LIFETIME / 3 * 2 - DAY;
        let old = ca.issue_peer(3, begun).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let mut listener = listen(any, Audience::Peers, &old).await.expect("a port");
        let address = [listener.local_addr().to_string()];
        let reloader = listener.control();
        drop(task::spawn("test-accept", async move {
            let mut open = Vec::new();
            while let Some(conn) = listener.accept().await {
                open.push(conn);
            }
        }));
        let dir = tempfile::tempdir().expect("a folder");
        let local_peer =
            LocalPeer { cluster_id: 7, generation: 1, peer: 3, address: address[0].clone() };
        let links = PeerTransport::new(local_peer, old.clone(), dir.path());
        let subject = CertificateSubject::Peer(links.clone());
        let mut certificate = ListenerCertificate::new(subject, reloader, &old).expect("readable");
        let ca = CaSet::single(ca);
        assert!(
            certificate.renew_certificate_if_due(&ca, now).expect("tended"),
            "less than a third is left"
        );
        let shows = links.identity().chain[0].to_vec();
        assert_ne!(shows, old.chain[0].to_vec());
        let other = ca.issue_peer(4, now).expect("issued");
        let target = ClusterTarget::for_peer(&address, &other).expect("a target");
        assert_eq!(shown(&target).await, shows, "a peer is believed by it, at both ends");
    }

    #[tokio::test]
    async fn f42_removing_a_ca_closes_peer_connections_that_used_it() {
        let now = SystemTime::now();
        let new_ca = || Ca::create("test", now).expect("a CA");
        let (ca, next) = (new_ca(), new_ca());
        let old = ca.issue_peer(3, now).expect("issued");
        let stolen = ca.issue_peer(4, now).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let mut listener = listen(any, Audience::Peers, &old).await.expect("a port");
        let address = listener.local_addr().to_string();
        let (reloader, dir) = (listener.control(), tempfile::tempdir().expect("a folder"));
        let local_peer =
            LocalPeer { cluster_id: 7, generation: 1, peer: 3, address: address.clone() };
        let links = PeerTransport::new(local_peer, old.clone(), dir.path());
        let mut certificate =
            ListenerCertificate::new(CertificateSubject::Peer(links), reloader, &old)
                .expect("readable");
        let thief = ClusterTarget::for_peer(&[address], &stolen).expect("a target");
        let _open = thief.dial().await.expect("connected");
        let mut served = listener.accept().await.expect("a connection");

        let mut both = CaSet::single(next);
        both.previous = Some(ca);
        certificate.renew(&both, now).expect("renewed");
        let mut byte = [0];
        assert!(served.read(&mut byte).now_or_never().is_none(), "it is open, and says nothing");
        both.previous = None;
        certificate.renew(&both, now).expect("renewed");
        let cut = served.read(&mut byte).await.expect_err("it is cut");
        assert_eq!(cut.kind(), std::io::ErrorKind::ConnectionAborted);
    }
}
