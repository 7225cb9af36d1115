//! Verifies that a server's certificate chain ends in the cluster's CA, given as a certificate or a
//! pin.
//!
//! Verification is part of the TLS handshake, so no token or request has been sent if it fails.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

use crate::{CaPin, CertRole, crypto_provider};

/// The CA that a client trusts for its cluster.
#[derive(Debug, Clone)]
pub enum TrustAnchor {
    /// A CA certificate.
    Ca(CertificateDer<'static>),
    /// Any of several CA certificates, as during CA rotation.
    AnyOf(Vec<CertificateDer<'static>>),
    /// The SHA-256 digest of the CA's public key. The server supplies the certificate.
    Pin(CaPin),
}

/// No CA in the server's chain matches the pin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the server belongs to a different cluster: its CA pin is {presented}, expected {expected}"
)]
pub(super) struct PinMismatch {
    pub(super) expected: CaPin,
    pub(super) presented: String,
}

#[derive(Debug)]
pub(super) struct ClusterCertVerifier {
    trust: RwLock<TrustAnchor>,
    /// Whether the server must present a peer certificate, as on the peer port.
    peers_only: bool,
}

impl ClusterCertVerifier {
    pub(super) fn new(trust: TrustAnchor, peers_only: bool) -> Self {
        Self { trust: RwLock::new(trust), peers_only }
    }

    /// Replaces the trust anchor for all future handshakes.
    pub(super) fn replace(&self, trust: TrustAnchor) {
        *self.trust.write().unwrap_or_else(PoisonError::into_inner) = trust;
    }

    pub(super) fn trusted_pins(&self) -> Vec<CaPin> {
        let pins = |authorities: &[CertificateDer<'_>]| {
            authorities
                .iter()
                .filter_map(|authority| CaPin::from_certificate(authority).ok())
                .collect()
        };
        match &*self.trust.read().unwrap_or_else(PoisonError::into_inner) {
            TrustAnchor::Ca(ca) => pins(std::slice::from_ref(ca)),
            TrustAnchor::AnyOf(authorities) => pins(authorities),
            TrustAnchor::Pin(pin) => vec![*pin],
        }
    }

    fn authorities(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Vec<CertificateDer<'static>>, Error> {
        match &*self.trust.read().unwrap_or_else(PoisonError::into_inner) {
            TrustAnchor::Ca(ca) => Ok(vec![ca.clone()]),
            TrustAnchor::AnyOf(authorities) => Ok(authorities.clone()),
            TrustAnchor::Pin(pin) => match pin.find(chain) {
                Some(ca) => Ok(vec![ca.clone().into_owned()]),
                None => {
                    Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(
                        PinMismatch { expected: *pin, presented: describe_presented_pin(chain) },
                    )))))
                }
            },
        }
    }
}

fn describe_presented_pin(chain: &[CertificateDer<'_>]) -> String {
    // The cluster's CA comes first, followed by its issuers, if any.
    match chain.first().map(CaPin::from_certificate) {
        Some(Ok(pin)) => pin.to_string(),
        Some(Err(_)) => "unreadable".into(),
        None => "missing".into(),
    }
}

impl ServerCertVerifier for ClusterCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut roots = RootCertStore::empty();
        for authority in self.authorities(intermediates)? {
            roots.add(authority)?;
        }
        let chain_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider())
                .build()
                .map_err(|error| Error::General(error.to_string()))?;

        let verified = chain_verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )?;
        if self.peers_only
            && !matches!(CertRole::from_certificate(end_entity), Ok(CertRole::Peer(_)))
        {
            return Err(Error::InvalidCertificate(CertificateError::InvalidPurpose));
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = crypto_provider().signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = crypto_provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
