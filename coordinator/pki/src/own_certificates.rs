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
pub const USERS: &str = "users";
/// The kind of certificate that a coordinator presents to other coordinators.
pub const PEERS: &str = "peers";

/// The certificates that this coordinator has issued to itself.
#[derive(Debug, Default)]
pub struct LocalCertificates(watch::Sender<LocalCertificatesState>);

#[derive(Debug, Default)]
struct LocalCertificatesState {
    /// Number of renewal requests so far.
    asked: u64,
    held: BTreeMap<&'static str, CertificateStatus>,
}

/// The status of one certificate.
#[derive(Debug, Clone, Default)]
pub struct CertificateStatus {
    pub until_ms: u64,
    /// Fingerprint of the certificate's key. The next two fields identify CAs in the same way.
    pub fingerprint: String,
    /// The issuing CA.
    pub authority: String,
    /// The CAs that are trusted where this certificate is presented.
    pub trusted: Vec<String>,
    /// The error, if a due or requested renewal failed.
    pub trouble: Option<String>,
    /// Number of renewal requests that this status covers.
    pub answers: u64,
}

impl LocalCertificates {
    /// Records the expiry and renewal outcome of the certificate of this kind.
    pub fn note(&self, kind: &'static str, held: CertificateStatus) {
        self.0.send_modify(|known| drop(known.held.insert(kind, held)));
    }

    /// Waits until there are more than `answered` renewal requests, and returns their number.
    ///
    /// # Cancel safety
    /// Cancel-safe: it only observes a watch channel.
    pub async fn asked(&self, answered: u64) -> u64 {
        let mut known = self.0.subscribe();
        // This cannot fail, because `self` owns the sender.
        known.wait_for(|known| known.asked > answered).await.map_or(answered, |known| known.asked)
    }

    /// Requests renewal of all certificates and waits for it. Returns the earliest expiry time of
    /// the new ones.
    ///
    /// # Errors
    /// Returns the reason if a renewal failed or timed out.
    pub async fn renew(&self) -> Result<u64, String> {
        let mut known = self.0.subscribe();
        self.0.send_modify(|known| known.asked += 1);
        let asked = self.0.borrow().asked;
        let is_made =
            |known: &LocalCertificatesState| known.held.values().all(|held| held.answers >= asked);
        let made = timeout(RENEWAL_TIMEOUT, known.wait_for(is_made)).await;
        let Ok(Ok(known)) = made else {
            return Err(format!("timed out after {RENEWAL_TIMEOUT:?}; try again"));
        };
        match known.held.values().find_map(|held| held.trouble.clone()) {
            Some(trouble) => Err(trouble),
            None => Ok(known.held.values().map(|held| held.until_ms).min().unwrap_or_default()),
        }
    }

    pub fn all(&self) -> BTreeMap<&'static str, CertificateStatus> {
        self.0.borrow().held.clone()
    }

    /// Returns the certificates that this coordinator presents, for a listing of all certificates.
    pub fn shown(&self) -> ShownCertificates {
        let held = self.all();
        let mut authorities = held.values().map(|held| held.trusted.clone());
        let mut everywhere = authorities.next().unwrap_or_default();
        for others in authorities {
            everywhere.retain(|pin| others.contains(pin));
        }
        let shown = |(kind, held): (&'static str, CertificateStatus)| Certificate {
            kind: if kind == PEERS { "peer" } else { "coordinator" }.into(),
            fingerprint: held.fingerprint,
            until_ms: held.until_ms,
            authority: held.authority,
            ..Certificate::default()
        };
        ShownCertificates { items: held.into_iter().map(shown).collect(), authorities: everywhere }
    }
}
