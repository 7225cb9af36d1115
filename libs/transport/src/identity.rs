//! TLS identities (a key with its certificates). Servers and peers keep theirs in memory, and
//! agents in a file.

use std::fmt;
use std::path::Path;

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use runyard_types::NodeName;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::pem::{self, PemError};
use crate::{
    CaPin, CertRole, CertRoleError, CertValidity, PinError, SecretFileError, read_secret,
    write_secret,
};

/// An error from creating, loading or renewing an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file could not be read or written, or its permissions are too open.
    #[error(transparent)]
    File(#[from] SecretFileError),
    /// The identity file is corrupt.
    #[error("the identity in `{path}` is corrupt; remove it and join again with a new token")]
    Damaged {
        path: String,
        #[source]
        source: PemError,
    },
    /// The certificate has no valid role.
    #[error("the certificate is not an agent certificate")]
    Role(#[from] CertRoleError),
    /// The certificate belongs to a peer, not an agent.
    #[error("the certificate is for `{0}`, not for an agent")]
    NotAnAgent(CertRole),
    /// The certificate was issued for a different key.
    #[error("the certificate does not match the key in the signing request")]
    KeyMismatch,
    /// A CA certificate cannot be parsed.
    #[error("cannot parse the cluster's CA certificate")]
    Authority(#[from] PinError),
    /// The renewed certificate is for a different node.
    #[error("the renewed certificate is for node {found}, not for {expected}")]
    NodeMismatch { found: NodeName, expected: NodeName },
    /// A key could not be generated or used.
    #[error("failed to generate a key or certificate signing request")]
    Key(#[source] rcgen::Error),
}

/// A server's TLS identity: its certificate chain (the leaf, then the cluster's CA), its key, and
/// the CAs that it trusts for client certificates.
pub struct TlsIdentity {
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// CAs trusted for client certificates. There are several during CA rotation.
    pub client_roots: Vec<CertificateDer<'static>>,
}

impl Clone for TlsIdentity {
    fn clone(&self) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            client_roots: self.client_roots.clone(),
        }
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsIdentity")
            .field("certificates", &self.chain.len())
            .finish_non_exhaustive()
    }
}

/// An agent's private key, before it has a certificate. It never leaves its node.
pub struct AgentKey(KeyPair);

impl fmt::Debug for AgentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AgentKey(..)")
    }
}

impl AgentKey {
    /// Generates an ECDSA P-256 key.
    pub fn generate() -> Result<Self, IdentityError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(IdentityError::Key)
    }

    /// Loads the key at `path`, or generates one and saves it there. An agent that retries its
    /// certificate request after a lost response is recognized by this key.
    pub fn load_or_generate(path: &Path) -> Result<Self, IdentityError> {
        if !path.try_exists().map_err(SecretFileError::Io)? {
            let key = Self::generate()?;
            write_secret(path, &pem::encode("PRIVATE KEY", key.0.serialized_der()))?;
            return Ok(key);
        }

        let damaged = |source| IdentityError::Damaged { path: path.display().to_string(), source };
        let key = pem::private_key(&read_secret(path)?).map_err(damaged)?;
        key_pair(&key).map(Self)
    }

    /// Returns a signing request (PKCS #10, DER) that only proves possession of the key. The
    /// coordinator chooses the name in the certificate.
    pub fn signing_request(&self) -> Result<Vec<u8>, IdentityError> {
        build_signing_request(&self.0)
    }

    /// Combines the key with the certificate issued for it.
    pub fn with_certificate(
        self,
        certificate: CertificateDer<'static>,
        ca: CertificateDer<'static>,
    ) -> Result<AgentIdentity, IdentityError> {
        check_key(&certificate, &self.0)?;
        AgentIdentity::new(PrivatePkcs8KeyDer::from(self.0).into(), certificate, vec![ca])
    }
}

fn key_pair(key: &PrivateKeyDer<'_>) -> Result<KeyPair, IdentityError> {
    let der = PrivatePkcs8KeyDer::from(key.secret_der());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256).map_err(IdentityError::Key)
}

fn build_signing_request(key: &KeyPair) -> Result<Vec<u8>, IdentityError> {
    CertificateParams::default()
        .serialize_request(key)
        .map(|request| request.der().to_vec())
        .map_err(IdentityError::Key)
}

fn check_key(certificate: &CertificateDer<'_>, key: &KeyPair) -> Result<(), IdentityError> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertRoleError::Unreadable)?;
    if parsed.public_key().subject_public_key.as_ref() == key.public_key_raw() {
        Ok(())
    } else {
        Err(IdentityError::KeyMismatch)
    }
}

/// An agent's key and certificate, and its cluster's CA certificates.
pub struct AgentIdentity {
    node: NodeName,
    key: PrivateKeyDer<'static>,
    certificate: CertificateDer<'static>,
    /// Never empty.
    authorities: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for AgentIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgentIdentity").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Clone for AgentIdentity {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            key: self.key.clone_key(),
            certificate: self.certificate.clone(),
            authorities: self.authorities.clone(),
        }
    }
}

impl AgentIdentity {
    fn new(
        key: PrivateKeyDer<'static>,
        certificate: CertificateDer<'static>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        match CertRole::from_certificate(&certificate)? {
            CertRole::Agent(node) => Ok(Self { node, key, certificate, authorities }),
            role @ CertRole::Peer(_) => Err(IdentityError::NotAnAgent(role)),
        }
    }

    /// Returns the node named in the certificate.
    pub fn node(&self) -> &NodeName {
        &self.node
    }

    /// Returns the CAs trusted for coordinator certificates. There are two during CA rotation.
    pub fn trusted_cas(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    /// Returns the pins of the trusted CAs.
    pub fn pins(&self) -> Vec<CaPin> {
        self.authorities
            .iter()
            .filter_map(|authority| CaPin::from_certificate(authority).ok())
            .collect()
    }

    /// Returns the agent's certificate.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![self.certificate.clone()]
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }

    /// Returns the certificate's validity period.
    pub fn validity(&self) -> Result<CertValidity, IdentityError> {
        Ok(CertValidity::from_certificate(&self.certificate)?)
    }

    /// Returns when the certificate is due for renewal, at two thirds of its lifetime, in
    /// milliseconds since the Unix epoch.
    pub fn renew_at_ms(&self) -> Result<u64, IdentityError> {
        Ok(self.validity()?.renew_at_ms())
    }

    /// Returns a signing request for renewing the certificate. The key stays the same, because the
    /// cluster identifies the node by it.
    pub fn signing_request(&self) -> Result<Vec<u8>, IdentityError> {
        build_signing_request(&key_pair(&self.key)?)
    }

    /// Returns this identity with a renewed certificate for the same key and node.
    ///
    /// # Errors
    /// Fails if the certificate is for a different key or node, or is not an agent certificate.
    pub fn with_certificate(
        &self,
        certificate: CertificateDer<'static>,
    ) -> Result<Self, IdentityError> {
        check_key(&certificate, &key_pair(&self.key)?)?;
        let renewed = Self::new(self.key.clone_key(), certificate, self.authorities.clone())?;
        if renewed.node == self.node {
            Ok(renewed)
        } else {
            Err(IdentityError::NodeMismatch { found: renewed.node, expected: self.node.clone() })
        }
    }

    /// Returns this identity with `authorities` as its trusted CAs. An empty list leaves them
    /// unchanged.
    ///
    /// # Errors
    /// Fails if one of them is not a valid certificate.
    pub fn with_trusted_cas(
        self,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        authorities
            .iter()
            .try_for_each(|authority| CaPin::from_certificate(authority).map(drop))?;
        if authorities.is_empty() { Ok(self) } else { Ok(Self { authorities, ..self }) }
    }

    /// Reads the identity that [`save`](Self::save) wrote.
    pub fn load(path: &Path) -> Result<Self, IdentityError> {
        let text = read_secret(path)?;
        let damaged = |source| IdentityError::Damaged { path: path.display().to_string(), source };
        let key = pem::private_key(&text).map_err(damaged)?;

        let mut certificates = pem::certificates(&text).map_err(damaged)?.into_iter();
        let leaf = certificates.next();
        match (leaf, certificates.collect::<Vec<_>>()) {
            (Some(leaf), authorities) if !authorities.is_empty() => {
                Self::new(key, leaf, authorities)
            }
            _ => Err(damaged(PemError::Missing("CERTIFICATE"))),
        }
    }

    /// Writes the key, the certificate and the CA certificates to one PEM file with mode 0600, so
    /// that a renewal replaces them atomically.
    pub fn save(&self, path: &Path) -> Result<(), IdentityError> {
        let certificates = std::iter::once(&self.certificate).chain(&self.authorities);
        let certificates: String = certificates.map(pem::certificate_to_pem).collect();
        let text = pem::encode("PRIVATE KEY", self.key.secret_der()) + &certificates;
        Ok(write_secret(path, &text)?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use super::*;
    use crate::ca::{AGENT_LIFETIME, BACKDATE, Ca};

    fn joined(now: SystemTime) -> AgentIdentity {
        let ca = Ca::create("test", now).expect("a CA");
        let key = AgentKey::generate().expect("a key");
        let request = key.signing_request().expect("a request");
        let node = NodeName::new("gpu-7").expect("a name");
        let issued = ca.sign_agent(&request, &node, now).expect("signed");
        key.with_certificate(issued.certificate, ca.certificate().clone()).expect("it fits")
    }

    #[test]
    fn a41_identity_file_round_trips_and_is_rejected_with_loose_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("identity.pem");
        let identity = joined(SystemTime::now());
        identity.save(&path).expect("saved");
        let back = AgentIdentity::load(&path).expect("loaded");
        assert_eq!(back.node().as_str(), "gpu-7");
        assert_eq!(back.certificate(), identity.certificate());
        assert_eq!(back.trusted_cas(), identity.trusted_cas());
        assert_eq!(back.key(), identity.key());
        let next = Ca::create("next", SystemTime::now()).expect("a CA").certificate().clone();
        let both = vec![identity.trusted_cas()[0].clone(), next];
        let identity = identity.with_trusted_cas(both.clone()).expect("certificates");
        identity.save(&path).expect("saved");
        assert_eq!(AgentIdentity::load(&path).expect("loaded").trusted_cas(), both);
        let identity = identity.with_trusted_cas(Vec::new()).expect("nothing new");
        assert_eq!(identity.trusted_cas(), both);
        identity.with_trusted_cas(vec![vec![1, 2, 3].into()]).expect_err("no certificate");
        fs_err::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("changed");
        assert!(matches!(
            AgentIdentity::load(&path),
            Err(IdentityError::File(SecretFileError::TooOpen { .. }))
        ));
    }

    #[test]
    fn pending_agent_key_is_persisted_and_reused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("joining.pem");
        let public = |key: AgentKey| key.0.public_key_raw().to_vec();
        let first = public(AgentKey::load_or_generate(&path).expect("made"));
        assert_eq!(first, public(AgentKey::load_or_generate(&path).expect("read")));
        write_secret(&path, "nonsense").expect("written");
        let error = AgentKey::load_or_generate(&path).expect_err("damaged").to_string();
        assert!(error.contains("joining.pem") && error.contains("remove it"), "{error}");
    }

    #[test]
    fn truncated_identity_file_error_names_file_and_remedy() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("identity.pem");
        joined(SystemTime::now()).save(&path).expect("saved");
        let intact_text = read_secret(&path).expect("read");
        for cut in [0, 40, intact_text.len() / 2, intact_text.len() - 40] {
            write_secret(&path, &intact_text[..cut]).expect("written");
            let text = AgentIdentity::load(&path).expect_err("torn").to_string();
            assert!(text.contains("identity.pem") && text.contains("join again"), "{text}");
        }
    }

    #[test]
    fn a_certificate_for_another_key_is_refused() {
        let now = SystemTime::now();
        let ca = Ca::create("test", now).expect("a CA");
        let (mine, other) = (AgentKey::generate(), AgentKey::generate());
        let request = other.expect("a key").signing_request().expect("a request");
        let node = NodeName::new("gpu-7").expect("a name");
        let issued = ca.sign_agent(&request, &node, now).expect("signed");
        let fitted =
            mine.expect("a key").with_certificate(issued.certificate, ca.certificate().clone());
        assert!(matches!(fitted, Err(IdentityError::KeyMismatch)));
    }

    #[test]
    fn f42_a_renewed_certificate_keeps_key_node_and_ca() {
        let now = SystemTime::now();
        let ca = Ca::create("test", now).expect("a CA");
        let key = AgentKey::generate().expect("a key");
        let (node, other) = ("gpu-7", "gpu-8");
        let name = |text: &str| NodeName::new(text).expect("a name");
        let first = ca.sign_agent(&key.signing_request().expect("a request"), &name(node), now);
        let first = first.expect("signed");
        let old = key
            .with_certificate(first.certificate.clone(), ca.certificate().clone())
            .expect("it fits");
        let request = old.signing_request().expect("a request");
        let later = now + AGENT_LIFETIME;
        let issued = ca.sign_agent(&request, &name(node), later).expect("signed");
        assert_eq!(issued.fingerprint, first.fingerprint, "the group knows the node by its key");
        let new = old.with_certificate(issued.certificate).expect("it fits");
        let stable_fields = |agent_identity: &AgentIdentity| {
            (agent_identity.key(), agent_identity.pins(), agent_identity.node().clone())
        };
        assert_eq!(stable_fields(&new), stable_fields(&old));
        let (was, is) = (old.validity().expect("dates"), new.validity().expect("dates"));
        assert!(is.not_after_ms > was.not_after_ms, "{was:?} {is:?}");

        let elsewhere = ca.sign_agent(&request, &name(other), now).expect("signed");
        let refused = old.with_certificate(elsewhere.certificate).expect_err("another node");
        assert!(refused.to_string().contains("gpu-8"), "{refused}");
        let strange = AgentKey::generate().expect("a key").signing_request().expect("a request");
        let strange = ca.sign_agent(&strange, &name(node), now).expect("signed");
        assert!(matches!(
            old.with_certificate(strange.certificate),
            Err(IdentityError::KeyMismatch)
        ));
    }

    #[test]
    fn certificate_renewal_is_due_at_two_thirds_of_lifetime() {
        let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let due = UNIX_EPOCH + Duration::from_millis(joined(now).renew_at_ms().expect("a date"));
        let wait = due.duration_since(now).expect("later than now");
        let expected = AGENT_LIFETIME / 3 * 2;
        assert!(wait <= expected && wait + BACKDATE > expected, "{wait:?}");
    }
}
