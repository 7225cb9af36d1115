//! The group's certificate authorities, as this coordinator goes by them: one, or two while one follows the other.
//!
//! The first lies beside the log. All that came after it are in the state, sealed, so that each coordinator has them whenever
//! it comes as far; see `docs/decisions/0099-an-authority-follows-another-while-both-are-trusted.md`.

use std::path::Path;
use std::time::SystemTime;

use runyard_datadir::directory;
use runyard_encryption::EncryptionKey;
use runyard_state::{State, entity};
use runyard_transport::TlsIdentity;
use runyard_transport::ca::{Ca, CaError};
use rustls::pki_types::CertificateDer;

use crate::error::CaSetError;

/// Whose certificates are good.
#[derive(Debug)]
pub struct CaSet {
    /// The state's; 0 for the one that lies beside the log.
    pub revision: u64,
    /// What coordinators show is from this one.
    pub shown: Ca,
    /// The one that is to follow it.
    pub next: Option<Ca>,
    /// The one before it.
    pub last: Option<Ca>,
}

impl CaSet {
    pub fn alone(shown: Ca) -> Self {
        Self { revision: 0, shown, next: None, last: None }
    }

    /// Those that were kept in `dir` last; `first` where there were no others.
    pub fn kept(
        dir: &Path,
        first: Ca,
        group: &str,
        key: &EncryptionKey,
    ) -> Result<Self, CaSetError> {
        match directory::load_authorities(dir)? {
            Some(known) => Self::open(&known, group, key),
            None => Ok(Self::alone(first)),
        }
    }

    /// Those of a state, if they are newer. They are kept in `dir` first: whoever hears that this coordinator shows another
    /// certificate may trust the one before no more, and it must not come back with that.
    pub fn newer(
        &self,
        state: &State,
        dir: &Path,
        group: &str,
        key: &EncryptionKey,
    ) -> Result<Option<Self>, CaSetError> {
        let Some(known) = self.newer_of(state) else { return Ok(None) };
        let newer = Self::open(known, group, key)?;
        directory::save_authorities(dir, known)?;
        Ok(Some(newer))
    }

    /// Whoever comes back, or has just entered, may be ahead of the state that it has.
    pub fn newer_of<'a>(&self, state: &'a State) -> Option<&'a entity::CaBundle> {
        state.authorities.as_deref().filter(|known| known.revision > self.revision)
    }

    pub(crate) fn open(
        known: &entity::CaBundle,
        group: &str,
        key: &EncryptionKey,
    ) -> Result<Self, CaSetError> {
        let open = |one: &entity::StoredCa| {
            let opened = key.open(group, &one.key.0).ok_or(CaSetError::Sealed)?;
            Ca::from_pem(&one.certificates, &opened).map_err(|_| CaSetError::Sealed)
        };
        Ok(Self {
            revision: known.revision,
            shown: open(&known.shown)?,
            next: known.next.as_ref().map(open).transpose()?,
            last: known.last.as_ref().map(open).transpose()?,
        })
    }

    /// The one that signs for agents.
    pub fn newest(&self) -> &Ca {
        self.next.as_ref().unwrap_or(&self.shown)
    }

    /// All that are trusted.
    pub fn all(&self) -> impl Iterator<Item = &Ca> {
        std::iter::once(&self.shown).chain(&self.next).chain(&self.last)
    }

    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.all().map(|ca| ca.certificate().clone()).collect()
    }

    /// The fingerprints of all, sorted.
    pub fn pins(&self) -> Vec<String> {
        let mut pins: Vec<String> = self.all().map(|ca| ca.pin().to_string()).collect();
        pins.sort();
        pins
    }

    /// What this coordinator shows to users and agents. Hosts that name constraints forbid are left out.
    pub fn issue_server(&self, hosts: &[String], now: SystemTime) -> Result<TlsIdentity, CaError> {
        let (permitted, forbidden): (Vec<_>, Vec<_>) =
            hosts.iter().cloned().partition(|host| self.shown.permits(host, now));
        for host in forbidden {
            tracing::warn!(
                host,
                "left out of the server's certificate: the name constraints of the group's authority forbid it"
            );
        }
        let identity = self.shown.issue_server(&permitted, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }

    /// What it shows to other coordinators.
    pub fn issue_peer(&self, id: u64, now: SystemTime) -> Result<TlsIdentity, CaError> {
        let identity = self.shown.issue_peer(id, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }
}
