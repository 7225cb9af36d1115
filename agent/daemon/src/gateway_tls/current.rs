//! The certificate that the gateway presents, which is replaced while the gateway runs.

use std::sync::{Arc, PoisonError, RwLock};

use runyard_transport::CertValidity;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// The certificate for new connections. Handshakes fail while there is none.
#[derive(Debug, Default)]
pub(super) struct CurrentCertificate(RwLock<Option<Arc<CertifiedKey>>>);

impl CurrentCertificate {
    pub(super) fn get(&self) -> Option<Arc<CertifiedKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, new: CertifiedKey) {
        if self.get().is_none_or(|old| old.cert != new.cert) {
            *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(new));
            tracing::info!("gateway certificate loaded");
        }
    }

    pub(super) fn validity(&self) -> Option<CertValidity> {
        CertValidity::from_certificate(self.get()?.cert.first()?).ok()
    }
}

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.get()
    }
}
