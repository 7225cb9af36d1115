//! The status of the certificates that this coordinator issued to itself, and requests to renew them.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_proto::peer::ShownCertificates;
use runyard_proto::v1::Certificate;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long it may take to make new ones: a few signatures.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// What a coordinator shows to users and agents.
pub const USERS: &str = "users";
/// What it shows to other coordinators.
pub const PEERS: &str = "peers";

/// The certificates that this coordinator has made for itself.
#[derive(Debug, Default)]
pub struct LocalCertificates(watch::Sender<LocalCertificatesState>);

#[derive(Debug, Default)]
struct LocalCertificatesState {
    /// How often somebody has asked for new ones.
    asked: u64,
    held: BTreeMap<&'static str, CertificateStatus>,
}

/// What is known of a certificate.
#[derive(Debug, Clone, Default)]
pub struct CertificateStatus {
    pub until_ms: u64,
    /// Of its key, as those of the authorities that follow.
    pub fingerprint: String,
    /// The one that it is from.
    pub authority: String,
    /// Those whose certificates are taken where it is shown.
    pub trusted: Vec<String>,
    /// Why it was not renewed when it was due, or asked for.
    pub trouble: Option<String>,
    /// It is the answer to so many who have asked.
    pub answers: u64,
}

impl LocalCertificates {
    /// Notes until when the certificate of this kind holds, and what its renewal came to.
    pub fn note(&self, kind: &'static str, held: CertificateStatus) {
        self.0.send_modify(|known| drop(known.held.insert(kind, held)));
    }

    /// Waits until somebody asks who is not among the first `answered`. How many those are by then.
    ///
    /// # Cancel safety
    /// It observes a value.
    pub async fn asked(&self, answered: u64) -> u64 {
        let mut known = self.0.subscribe();
        // The sender lives as long as this.
        known.wait_for(|known| known.asked > answered).await.map_or(answered, |known| known.asked)
    }

    /// Has all of them made anew. Until when the first of the new ones holds.
    ///
    /// # Errors
    /// Why one was not made.
    pub async fn renew(&self) -> Result<u64, String> {
        let mut known = self.0.subscribe();
        self.0.send_modify(|known| known.asked += 1);
        let asked = self.0.borrow().asked;
        let is_made =
            |known: &LocalCertificatesState| known.held.values().all(|held| held.answers >= asked);
        let made = timeout(RENEWAL_TIMEOUT, known.wait_for(is_made)).await;
        let Ok(Ok(known)) = made else {
            return Err(format!("it was not done within {RENEWAL_TIMEOUT:?}; try again"));
        };
        match known.held.values().find_map(|held| held.trouble.clone()) {
            Some(trouble) => Err(trouble),
            None => Ok(known.held.values().map(|held| held.until_ms).min().unwrap_or_default()),
        }
    }

    pub fn all(&self) -> BTreeMap<&'static str, CertificateStatus> {
        self.0.borrow().held.clone()
    }

    /// What this coordinator shows, for whoever asks for all certificates.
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
