//! The cluster's CAs as this coordinator uses them: one, or two during a CA rotation.
//!
//! The initial CA is stored in the data directory. Later ones are stored encrypted in the
//! replicated state, so every coordinator gets them as it catches up. See
//! docs/design/security.md#ca-rotation.

use std::path::Path;
use std::time::SystemTime;

use runyard_datadir::directory;
use runyard_encryption::EncryptionKey;
use runyard_state::{State, entity};
use runyard_transport::TlsIdentity;
use runyard_transport::ca::{Ca, CaError};
use rustls::pki_types::CertificateDer;

use crate::error::CaSetError;

/// The set of trusted CAs.
#[derive(Debug)]
pub struct CaSet {
    /// The revision of the state's CA bundle, or 0 for the initial CA in the data directory.
    pub revision: u64,
    /// The CA that issues the coordinators' certificates.
    pub current: Ca,
    /// The CA that is to replace the current one.
    pub next: Option<Ca>,
    /// The CA that the current one replaced.
    pub previous: Option<Ca>,
}

impl CaSet {
    pub fn single(ca: Ca) -> Self {
        Self { revision: 0, current: ca, next: None, previous: None }
    }

    /// Loads the CAs that were last persisted in `dir`, or returns `initial` alone if there are none.
    pub fn load(
        dir: &Path,
        initial: Ca,
        cluster_id: &str,
        key: &EncryptionKey,
    ) -> Result<Self, CaSetError> {
        match directory::load_ca_bundle(dir)? {
            Some(bundle) => Self::decrypt(&bundle, cluster_id, key),
            None => Ok(Self::single(initial)),
        }
    }

    /// Returns the state's CAs if they are newer than these.
    ///
    /// They are persisted in `dir` first. A client that sees this coordinator's new certificate may
    /// stop trusting the old CA, so the coordinator must not revert to the old one after a restart.
    pub fn adopt_newer(
        &self,
        state: &State,
        dir: &Path,
        cluster_id: &str,
        key: &EncryptionKey,
    ) -> Result<Option<Self>, CaSetError> {
        let Some(bundle) = self.newer_ca_bundle(state) else { return Ok(None) };
        let newer = Self::decrypt(bundle, cluster_id, key)?;
        directory::save_ca_bundle(dir, bundle)?;
        Ok(Some(newer))
    }

    /// Returns the state's CA bundle if it is newer than this set. A coordinator that has just
    /// restarted or joined may be ahead of its own state.
    pub fn newer_ca_bundle<'a>(&self, state: &'a State) -> Option<&'a entity::CaBundle> {
        state.authorities.as_deref().filter(|bundle| bundle.revision > self.revision)
    }

    pub(crate) fn decrypt(
        bundle: &entity::CaBundle,
        cluster_id: &str,
        key: &EncryptionKey,
    ) -> Result<Self, CaSetError> {
        let decrypt = |stored: &entity::StoredCa| {
            let key_der =
                key.decrypt(cluster_id, &stored.key.0).ok_or(CaSetError::CannotDecrypt)?;
            Ca::from_pem(&stored.certificates, &key_der).map_err(|_| CaSetError::CannotDecrypt)
        };

        Ok(Self {
            revision: bundle.revision,
            current: decrypt(&bundle.active)?,
            next: bundle.next.as_ref().map(decrypt).transpose()?,
            previous: bundle.previous.as_ref().map(decrypt).transpose()?,
        })
    }

    /// Returns the newest CA, which issues agent certificates.
    pub fn newest(&self) -> &Ca {
        self.next.as_ref().unwrap_or(&self.current)
    }

    /// Returns all trusted CAs.
    pub fn trusted(&self) -> impl Iterator<Item = &Ca> {
        std::iter::once(&self.current).chain(&self.next).chain(&self.previous)
    }

    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.trusted().map(|ca| ca.certificate().clone()).collect()
    }

    /// Returns the sorted fingerprints of all trusted CAs.
    pub fn pins(&self) -> Vec<String> {
        let mut pins: Vec<String> = self.trusted().map(|ca| ca.pin().to_string()).collect();
        pins.sort();
        pins
    }

    /// Issues the certificate that this coordinator presents to users and agents. Hosts that the
    /// CA's name constraints forbid are omitted.
    pub fn issue_server(&self, hosts: &[String], now: SystemTime) -> Result<TlsIdentity, CaError> {
        let (permitted, forbidden): (Vec<_>, Vec<_>) =
            hosts.iter().cloned().partition(|host| self.current.permits_host(host, now));
        for host in forbidden {
            tracing::warn!(
                host,
                "host omitted from the server certificate: forbidden by the name constraints of the \
                 cluster's CA"
            );
        }

        let identity = self.current.issue_server(&permitted, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }

    /// Issues the certificate that this coordinator presents to other coordinators.
    pub fn issue_peer(&self, id: u64, now: SystemTime) -> Result<TlsIdentity, CaError> {
        let identity = self.current.issue_peer(id, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }
}
