//! The certificate that the gateway presents, which is replaced while the gateway runs.

use std::sync::{Arc, PoisonError, RwLock};

use runyard_proto::agent::GatewayCertificate;
use runyard_transport::{CaPin, CertValidity};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

/// The certificate for new connections. Handshakes fail while there is none.
#[derive(Debug)]
pub(super) struct CurrentCertificate {
    key: RwLock<Option<Arc<CertifiedKey>>>,
    /// The operator's file, or empty for a certificate from the cluster.
    file: String,
    /// The summary that the session sends to the leader, which warns before the certificate expires.
    pub(super) report: watch::Sender<Option<GatewayCertificate>>,
}

impl CurrentCertificate {
    pub(super) fn new(file: String) -> Self {
        Self { key: RwLock::default(), file, report: watch::Sender::default() }
    }

    pub(super) fn get(&self) -> Option<Arc<CertifiedKey>> {
        self.key.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, new: CertifiedKey) {
        if self.get().is_none_or(|old| old.cert != new.cert) {
            *self.key.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(new));
            tracing::info!("gateway certificate loaded");
        }
        self.update_report(String::new());
    }

    /// Describes the certificate in [`Self::report`], with the reason why it was not replaced.
    pub(super) fn update_report(&self, reload_error: String) {
        let describe = || {
            Some(GatewayCertificate {
                until_ms: self.validity()?.not_after_ms,
                from_ms: self.validity()?.not_before_ms,
                fingerprint: CaPin::from_certificate(self.get()?.cert.first()?).ok()?.to_string(),
                file: self.file.clone(),
                reload_error,
            })
        };
        let report = describe();
        if *self.report.borrow() != report {
            self.report.send_replace(report);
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
