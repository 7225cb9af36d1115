//! Verifies client certificates: the issuing CA, the role required by the port, and the validity
//! period.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::config::{Audience, TlsConfigError};
use crate::{CertRole, CertValidity, crypto_provider};

/// Accepts certificates from the cluster's CAs that have the role required by the port.
///
/// An agent certificate is also accepted if it has expired, or is not yet valid because the
/// issuer's clock was ahead, so that the agent can renew it. The connection's identity is then
/// `ClientIdentity::ExpiredAgent`.
#[derive(Debug)]
pub(super) struct RoleVerifier {
    audience: Audience,
    chain_verifier: Arc<dyn ClientCertVerifier>,
}

impl RoleVerifier {
    pub(super) fn new(
        audience: Audience,
        roots: &[CertificateDer<'static>],
    ) -> Result<Self, TlsConfigError> {
        let mut store = RootCertStore::empty();
        for root in roots {
            store.add(root.clone()).map_err(TlsConfigError::Identity)?;
        }

        let chain_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(store), crypto_provider())
                .build()
                .map_err(TlsConfigError::Roots)?;
        Ok(Self { audience, chain_verifier })
    }

    fn accepts_role(&self, role: &CertRole) -> bool {
        match role {
            CertRole::Agent(_) => self.audience == Audience::UsersAndAgents,
            CertRole::Peer(_) => self.audience == Audience::Peers,
        }
    }
}

impl ClientCertVerifier for RoleVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.chain_verifier.verify_client_cert(end_entity, intermediates, now)
        {
            Err(Error::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. },
            )) if self.audience == Audience::UsersAndAgents => {
                // Everything but the validity period must still hold, so verify again as of the
                // certificate's last valid second.
                let (_, end) = certificate_validity_period(end_entity)
                    .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))?;
                self.chain_verifier.verify_client_cert(end_entity, intermediates, end)?
            }
            result => result?,
        };

        let role = CertRole::from_certificate(end_entity).map_err(|error| {
            Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
        })?;
        if self.accepts_role(&role) {
            Ok(verified)
        } else {
            Err(Error::InvalidCertificate(CertificateError::InvalidPurpose))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain_verifier.supported_verify_schemes()
    }
}

/// Returns the start and end of the certificate's validity period.
pub(super) fn certificate_validity_period(
    certificate: &CertificateDer<'_>,
) -> Option<(UnixTime, UnixTime)> {
    let validity = CertValidity::from_certificate(certificate).ok()?;
    let unix_time = |ms| UnixTime::since_unix_epoch(Duration::from_millis(ms));
    Some((unix_time(validity.not_before_ms), unix_time(validity.not_after_ms)))
}
