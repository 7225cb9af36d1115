//! The status of the certificates that this coordinator issued to itself, and requests to renew them.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_proto::peer::ShownCertificates;
use runyard_proto::v1::Certificate;
use tokio::sync::watch;
use tokio::time::timeout;

/// Timeout for issuing new certificates, which takes only a few signatures.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of certificate that a coordinator presents to users and agents.
pub const USER_FACING_CERTIFICATE: &str = "users";
/// The kind of certificate that a coordinator presents to other coordinators.
pub const PEER_CERTIFICATE: &str = "peers";

/// The certificates that this coordinator has issued to itself.
#[derive(Debug, Default)]
pub struct LocalCertificates(watch::Sender<LocalCertificatesState>);

#[derive(Debug, Default)]
struct LocalCertificatesState {
    /// Number of renewal requests so far.
    requests: u64,
    statuses: BTreeMap<&'static str, CertificateStatus>,
}

/// The status of one certificate.
#[derive(Debug, Clone, Default)]
pub struct CertificateStatus {
    pub expires_ms: u64,
    /// Fingerprint of the certificate's key. The next two fields identify CAs in the same way.
    pub fingerprint: String,
    /// The issuing CA.
    pub issuer: String,
    /// The CAs that are trusted where this certificate is presented.
    pub trusted_ca_pins: Vec<String>,
    /// The error, if a due or requested renewal failed.
    pub renewal_error: Option<String>,
    /// Number of renewal requests that this status covers.
    pub handled_renewal_requests: u64,
}

impl LocalCertificates {
    /// Records the expiry and renewal outcome of the certificate of this kind.
    pub fn record_status(&self, kind: &'static str, status: CertificateStatus) {
        self.0.send_modify(|state| drop(state.statuses.insert(kind, status)));
    }

    /// Waits until there are more than `handled` renewal requests, and returns their number.
    ///
    /// # Cancel safety
    /// Cancel-safe: it only observes a watch channel.
    pub async fn wait_for_renewal_request(&self, handled: u64) -> u64 {
        let mut changes = self.0.subscribe();
        // This cannot fail, because `self` owns the sender.
        changes
            .wait_for(|state| state.requests > handled)
            .await
            .map_or(handled, |state| state.requests)
    }

    /// Requests renewal of all certificates and waits for it. Returns the earliest expiry time of
    /// the new ones.
    ///
    /// # Errors
    /// Returns the reason if a renewal failed or timed out.
    pub async fn renew(&self) -> Result<u64, String> {
        let mut changes = self.0.subscribe();
        self.0.send_modify(|state| state.requests += 1);
        let requests = self.0.borrow().requests;

        let is_handled = |state: &LocalCertificatesState| {
            state.statuses.values().all(|status| status.handled_renewal_requests >= requests)
        };
        let result = timeout(RENEWAL_TIMEOUT, changes.wait_for(is_handled)).await;
        let Ok(Ok(state)) = result else {
            return Err(format!("timed out after {RENEWAL_TIMEOUT:?}; try again"));
        };

        match state.statuses.values().find_map(|status| status.renewal_error.clone()) {
            Some(error) => Err(error),
            None => Ok(state
                .statuses
                .values()
                .map(|status| status.expires_ms)
                .min()
                .unwrap_or_default()),
        }
    }

    pub fn statuses(&self) -> BTreeMap<&'static str, CertificateStatus> {
        self.0.borrow().statuses.clone()
    }

    /// Returns the certificates that this coordinator presents, for a listing of all certificates.
    pub fn presented(&self) -> ShownCertificates {
        let statuses = self.statuses();
        let mut trusted_sets = statuses.values().map(|status| status.trusted_ca_pins.clone());
        let mut trusted_everywhere = trusted_sets.next().unwrap_or_default();
        for trusted in trusted_sets {
            trusted_everywhere.retain(|pin| trusted.contains(pin));
        }

        let to_message = |(kind, status): (&'static str, CertificateStatus)| Certificate {
            kind: if kind == PEER_CERTIFICATE { "peer" } else { "coordinator" }.into(),
            fingerprint: status.fingerprint,
            until_ms: status.expires_ms,
            authority: status.issuer,
            ..Certificate::default()
        };
        ShownCertificates {
            items: statuses.into_iter().map(to_message).collect(),
            authorities: trusted_everywhere,
        }
    }
}
