//! The client's TLS certificate, which can be replaced while channels are open.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, SignatureScheme};

use crate::crypto_provider;

#[derive(Debug)]
pub(super) struct ClientCertResolver {
    key: RwLock<Arc<CertifiedKey>>,
}

impl ClientCertResolver {
    pub(super) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, Error> {
        Ok(Self { key: RwLock::new(certified_key(chain, key)?) })
    }

    /// Replaces the certificate for all future handshakes.
    pub(super) fn replace(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<(), Error> {
        let replacement = certified_key(chain, key)?;
        *self.key.write().unwrap_or_else(PoisonError::into_inner) = replacement;
        Ok(())
    }
}

/// Pairs a certificate chain with its key. Fails if the key does not match the first certificate.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, Error> {
    CertifiedKey::from_der(chain, key, &crypto_provider()).map(Arc::new)
}

impl ResolvesClientCert for ClientCertResolver {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let key = self.key.read().unwrap_or_else(PoisonError::into_inner).clone();
        key.key.choose_scheme(schemes)?;
        Some(key)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
