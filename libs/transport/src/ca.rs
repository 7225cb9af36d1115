//! The cluster's certificate authority (CA), which issues server, peer and agent certificates.

mod external;
mod gateway;

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
    SubjectPublicKeyInfo, date_time_ymd,
};
use runyard_proto::{AGENT_SERVER_NAME, ROAMING_SERVER_NAME, USER_SERVER_NAME};
use runyard_types::{Digest, NodeName};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::client::PEER_SERVER_NAME;
use crate::{CaPin, CertRole, CertValidity, PemError, PinError, TlsIdentity, pem};

pub use external::ExternalCaError;

/// Lifetime of an agent certificate. It is renewed after two thirds of this time.
pub const AGENT_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// Lifetime of a server or peer certificate. It is reissued at every process start, and while
/// running once a third of the lifetime remains.
pub const SERVER_LIFETIME: Duration = Duration::from_secs(397 * 86_400);
/// Lifetime of the CA certificate.
pub const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Certificates are backdated by this much to tolerate clock skew: a verifier that is behind, or an
/// issuer that was ahead. A hardware clock set to local time is up to 14 hours off until NTP
/// corrects it.
pub(crate) const BACKDATE: Duration = Duration::from_secs(86_400);
/// Maximum size of a certificate signing request (CSR). One with a P-256 key is about 250 bytes.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// An error from loading the CA or issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The stored CA cannot be used.
    #[error("the CA certificate or key is unusable")]
    Unusable(#[source] rcgen::Error),
    /// The stored key does not match the stored certificate.
    #[error("the CA key does not match the CA certificate")]
    KeyMismatch,
    /// The public key in the CA certificate cannot be read.
    #[error("cannot parse the CA certificate")]
    Pin(#[from] PinError),
    /// The stored certificates are not valid PEM.
    #[error("cannot parse the CA certificate")]
    Pem(#[from] PemError),
    /// A name is not valid in a certificate.
    #[error("`{0}` is neither a host name nor an IP address")]
    Name(String),
    /// A gateway asked for a name by which Runyard's clients recognize a coordinator.
    #[error("`{0}` is reserved for coordinators")]
    Reserved(String),
    /// The signing request is not valid PKCS #10, or is too large.
    #[error("the certificate signing request is invalid or too large ({bytes} bytes)")]
    Request { bytes: usize },
    /// The signing request does not prove possession of its key.
    #[error("the certificate signing request is not signed by its own key")]
    InvalidRequestSignature,
    /// The signing request's key is not ECDSA P-256.
    #[error("the certificate signing request must use an ECDSA P-256 key")]
    KeyKind,
    /// Signing failed.
    #[error("failed to sign the certificate for `{subject}`")]
    Sign {
        subject: String,
        #[source]
        source: rcgen::Error,
    },
}

/// A certificate issued to an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentCertificate {
    pub certificate: CertificateDer<'static>,
    /// BLAKE3 digest of the key's `SubjectPublicKeyInfo`, which identifies the agent's key in the
    /// replicated state.
    pub fingerprint: Digest,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

/// A cluster's certificate authority.
pub struct Ca {
    certificate: CertificateDer<'static>,
    /// The certificates of the issuers above this CA, nearest first.
    parent_certificates: Vec<CertificateDer<'static>>,
    pin: CaPin,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ca").field("pin", &self.pin).finish_non_exhaustive()
    }
}

impl Ca {
    /// Creates a self-signed CA for the cluster named `cluster_name`, valid from `now`.
    pub fn create(cluster_name: &str, now: SystemTime) -> Result<Self, CaError> {
        let subject = format!("Runyard CA {cluster_name}");
        let sign_error = |source| CaError::Sign { subject: subject.clone(), source };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(sign_error)?;
        let mut params = certificate_params(&subject, now, CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let certificate = CertificateDer::from(params.self_signed(&key).map_err(sign_error)?);
        Self::assemble(certificate, key)
    }

    /// Loads a CA from its DER certificate and PKCS #8 DER key.
    pub fn from_der(certificate: &[u8], key: &[u8]) -> Result<Self, CaError> {
        let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(key)).map_err(CaError::Unusable)?;
        Self::assemble(CertificateDer::from(certificate.to_vec()), key)
    }

    /// Loads a CA from a certificate chain as written by [`to_pem`](Self::to_pem) and a PKCS #8 DER
    /// key.
    pub fn from_pem(certificates: &str, key: &[u8]) -> Result<Self, CaError> {
        let mut certificates = pem::certificates(certificates)?.into_iter();
        let ca_certificate = certificates.next().ok_or(PemError::Missing("CERTIFICATE"))?;
        Ok(Self {
            parent_certificates: certificates.collect(),
            ..Self::from_der(&ca_certificate, key)?
        })
    }

    /// Returns the CA certificate followed by those of its issuers, as PEM.
    pub fn to_pem(&self) -> String {
        self.chain().map(pem::certificate_to_pem).collect()
    }

    fn assemble(certificate: CertificateDer<'static>, key: KeyPair) -> Result<Self, CaError> {
        let pin = CaPin::from_certificate(&certificate)?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|_| CaError::Unusable(rcgen::Error::CouldNotParseCertificate))?;
        if parsed.public_key().subject_public_key.as_ref() != key.public_key_raw() {
            return Err(CaError::KeyMismatch);
        }

        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(CaError::Unusable)?;
        Ok(Self { certificate, parent_certificates: Vec::new(), pin, issuer })
    }

    /// Returns the CA certificate.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the subject name of the CA certificate.
    pub fn name(&self) -> String {
        external::subject(&self.certificate)
    }

    /// Returns the subject and expiry time of the certificate in the CA's chain that expires first.
    /// The time is in milliseconds since the Unix epoch.
    pub fn earliest_chain_expiry(&self) -> Option<(String, u64)> {
        let expiries = self.chain().filter_map(|certificate| {
            let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
            Some((
                parsed.subject().to_string(),
                CertValidity::from_certificate(certificate).ok()?.not_after_ms,
            ))
        });
        expiries.min_by_key(|(_, expires_ms)| *expires_ms)
    }

    /// Returns the CA's private key as PKCS #8 DER. It is secret: encrypt it before storing it.
    pub fn key_der(&self) -> &[u8] {
        self.issuer.key().serialized_der()
    }

    /// Returns the SHA-256 digest of the CA's public key, which join tokens carry.
    pub fn pin(&self) -> CaPin {
        self.pin
    }

    /// Issues a server identity for port 7443. It is valid for `hosts` (DNS names or IP addresses,
    /// for browsers) and for the fixed names that Runyard clients request regardless of the address
    /// they dial.
    pub fn issue_server(&self, hosts: &[String], now: SystemTime) -> Result<TlsIdentity, CaError> {
        let mut params = certificate_params("Runyard server", now, SERVER_LIFETIME);
        // A roaming client knows several coordinators, and fails over between them.
        let names = [USER_SERVER_NAME, ROAMING_SERVER_NAME, AGENT_SERVER_NAME];
        params.subject_alt_names = names.map(dns_san).into_iter().collect::<Result<_, _>>()?;
        for host in hosts {
            params.subject_alt_names.push(host_san(host)?);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.issue("Runyard server", params)
    }

    /// Returns whether clients would accept a server certificate that includes `host`. If name
    /// constraints forbid one name, the whole certificate is rejected.
    pub fn permits_host(&self, host: &str, now: SystemTime) -> bool {
        if !self.chain().any(external::has_name_constraints) {
            return true;
        }
        let identity = self.issue_server(&[host.to_owned()], now);
        identity.is_ok_and(|identity| external::verify_server_trusted(self, &identity, now).is_ok())
    }

    /// Returns the CA certificate followed by those of its issuers.
    fn chain(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        std::iter::once(&self.certificate).chain(&self.parent_certificates)
    }

    /// Issues a coordinator's identity for the peer port 7444, which uses mutual TLS.
    pub fn issue_peer(&self, id: u64, now: SystemTime) -> Result<TlsIdentity, CaError> {
        let subject = format!("Runyard peer {id}");
        let mut params = certificate_params(&subject, now, SERVER_LIFETIME);
        params.subject_alt_names = vec![dns_san(PEER_SERVER_NAME)?, role_san(&CertRole::Peer(id))?];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(&subject, params)
    }

    /// Signs an agent certificate for `node`. Only the key and the proof of possession are taken
    /// from `request` (PKCS #10, DER). Its names and extensions are ignored.
    pub fn sign_agent(
        &self,
        request: &[u8],
        node: &NodeName,
        now: SystemTime,
    ) -> Result<AgentCertificate, CaError> {
        self.sign_agent_with_lifetime(request, node, now, AGENT_LIFETIME)
    }

    /// Signs an agent certificate like `sign_agent`, but with `lifetime` instead of
    /// [`AGENT_LIFETIME`].
    pub fn sign_agent_with_lifetime(
        &self,
        request: &[u8],
        node: &NodeName,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<AgentCertificate, CaError> {
        let key = requested_key(request)?;
        let subject = format!("Runyard agent {node}");
        let mut params = certificate_params(&subject, now, lifetime);
        params.subject_alt_names = vec![role_san(&CertRole::Agent(node.clone()))?];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

        let signed = params
            .signed_by(&key, &self.issuer)
            .map_err(|source| CaError::Sign { subject, source })?;

        let expires_ms = since_epoch(now + lifetime).as_secs().saturating_mul(1_000);
        let fingerprint = Digest::of(&key.subject_public_key_info());
        Ok(AgentCertificate { certificate: signed.into(), fingerprint, expires_ms })
    }

    /// Returns the chain that a server presents. It includes the CA certificate for clients that
    /// know only its pin, and omits a root above it, which clients that trust it already have.
    fn presented_chain(&self, leaf: CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
        [leaf, self.certificate.clone()]
            .into_iter()
            .chain(
                self.parent_certificates
                    .iter()
                    .filter(|issuer| !external::is_root(issuer))
                    .cloned(),
            )
            .collect()
    }

    fn issue(&self, subject: &str, params: CertificateParams) -> Result<TlsIdentity, CaError> {
        let sign_error = |source| CaError::Sign { subject: subject.into(), source };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(sign_error)?;
        let leaf = params.signed_by(&key, &self.issuer).map_err(sign_error)?;
        Ok(TlsIdentity {
            chain: self.presented_chain(leaf.into()),
            key: PrivatePkcs8KeyDer::from(key).into(),
            client_roots: vec![self.certificate.clone()],
        })
    }
}

fn requested_key(request: &[u8]) -> Result<SubjectPublicKeyInfo, CaError> {
    let unreadable = || CaError::Request { bytes: request.len() };
    if request.len() > REQUEST_BYTES_MAX {
        return Err(unreadable());
    }

    let (rest, parsed) = X509CertificationRequest::from_der(request).map_err(|_| unreadable())?;
    if !rest.is_empty() {
        return Err(unreadable());
    }

    // Check the key type first, to avoid wasting time on verifying a huge RSA key's signature.
    let key = SubjectPublicKeyInfo::from_der(parsed.certification_request_info.subject_pki.raw)
        .map_err(|_| CaError::KeyKind)?;
    if key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
        return Err(CaError::KeyKind);
    }

    parsed.verify_signature().map_err(|_| CaError::InvalidRequestSignature)?;
    Ok(key)
}

fn certificate_params(subject: &str, now: SystemTime, lifetime: Duration) -> CertificateParams {
    let epoch = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + since_epoch(now).saturating_sub(BACKDATE);
    params.not_after = epoch + since_epoch(now + lifetime);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    params
}

/// Returns the time since the Unix epoch in whole seconds, the resolution of certificate times.
fn since_epoch(time: SystemTime) -> Duration {
    Duration::from_secs(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

fn host_san(host: &str) -> Result<SanType, CaError> {
    match host.parse::<IpAddr>() {
        Ok(ip) => Ok(SanType::IpAddress(ip)),
        Err(_) => {
            rustls::pki_types::DnsName::try_from(host).map_err(|_| CaError::Name(host.into()))?;
            dns_san(host)
        }
    }
}

fn dns_san(name: &str) -> Result<SanType, CaError> {
    Ia5String::try_from(name).map(SanType::DnsName).map_err(|_| CaError::Name(name.into()))
}

fn role_san(role: &CertRole) -> Result<SanType, CaError> {
    let text = role.to_string();
    Ia5String::try_from(text.as_str()).map(SanType::URI).map_err(|_| CaError::Name(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AgentKey;

    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn node() -> NodeName {
        NodeName::new("gpu-7").expect("a name")
    }

    #[test]
    fn ca_round_trips_through_der_and_keeps_its_pin() {
        let ca = Ca::create("test", now()).expect("made");
        let back = Ca::from_der(ca.certificate(), ca.key_der()).expect("read back");
        assert_eq!(back.pin(), ca.pin());
        let other = Ca::create("test", now()).expect("made");
        assert_ne!(other.pin(), ca.pin());
        assert!(matches!(
            Ca::from_der(ca.certificate(), other.key_der()),
            Err(CaError::KeyMismatch)
        ));
        assert!(matches!(Ca::from_der(ca.certificate(), b"junk"), Err(CaError::Unusable(_))));
        assert!(matches!(Ca::from_der(b"junk", ca.key_der()), Err(CaError::Pin(_))));
    }

    #[test]
    fn a20_ca_takes_only_the_public_key_from_a_csr() {
        let ca = Ca::create("test", now()).expect("made");
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        // A request that asks for too much: CA status, a peer's URI, the server's name and server
        // authentication.
        let mut greedy = CertificateParams::default();
        greedy.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        greedy.distinguished_name.push(DnType::CommonName, "root");
        greedy.subject_alt_names = vec![
            role_san(&CertRole::Peer(1)).expect("a URI"),
            dns_san(USER_SERVER_NAME).expect("a name"),
        ];
        greedy.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let request = greedy.serialize_request(&key).expect("a request");
        let issued = ca.sign_agent(request.der(), &node(), now()).expect("signed");

        assert_eq!(CertRole::from_certificate(&issued.certificate), Ok(CertRole::Agent(node())));
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&issued.certificate).expect("a certificate");
        assert!(!parsed.is_ca());
        assert_eq!(parsed.subject().to_string(), "CN=Runyard agent gpu-7");
        assert_eq!(parsed.public_key().subject_public_key.as_ref(), key.public_key_raw());
        let names = parsed.subject_alternative_name().expect("readable").expect("present");
        assert_eq!(names.value.general_names.len(), 1, "no DNS name slipped in");
        let uses = parsed.extended_key_usage().expect("readable").expect("present");
        assert!(uses.value.client_auth && !uses.value.server_auth && !uses.value.any);
        let validity = parsed.validity();
        let days = (validity.not_after.timestamp() - 1_800_000_000) / 86_400;
        assert_eq!(days, 30);
        assert_eq!(issued.expires_ms, 1_000 * validity.not_after.timestamp() as u64);
    }

    #[test]
    fn forged_or_malformed_csrs_are_rejected() {
        let ca = Ca::create("test", now()).expect("made");
        let sign = |request: &[u8]| ca.sign_agent(request, &node(), now());
        let good = AgentKey::generate().expect("a key").signing_request().expect("a request");
        assert!(sign(&good).is_ok());

        let mut forged = good.clone();
        let last = forged.len() - 1;
        forged[last] ^= 1;
        assert!(matches!(
            sign(&forged),
            Err(CaError::InvalidRequestSignature | CaError::Request { .. })
        ));
        let long = [good.as_slice(), b"x"].concat();
        assert!(matches!(sign(&long), Err(CaError::Request { .. })));
        assert!(matches!(sign(&vec![0; 1 << 20]), Err(CaError::Request { .. })));
        for cut in 0..good.len() {
            assert!(sign(&good[..cut]).is_err(), "cut at {cut}");
        }
        let ed = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
        let request = CertificateParams::default().serialize_request(&ed).expect("a request");
        assert!(matches!(sign(request.der()), Err(CaError::KeyKind)));
    }

    #[test]
    fn server_certificate_covers_its_hosts() {
        let ca = Ca::create("test", now()).expect("made");
        let hosts = ["ci.example.org".to_string(), "10.0.0.7".into(), "fd00::7".into()];
        let identity = ca.issue_server(&hosts, now()).expect("issued");
        assert_eq!(identity.chain.last(), Some(ca.certificate()), "the CA is sent along");
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&identity.chain[0]).expect("a certificate");
        let names = parsed.subject_alternative_name().expect("readable").expect("present");
        assert_eq!(names.value.general_names.len(), 6);
        for bad in ["", "two words", "a/b", "-x"] {
            assert!(
                matches!(ca.issue_server(&[bad.into()], now()), Err(CaError::Name(_))),
                "{bad}"
            );
        }
    }
}
