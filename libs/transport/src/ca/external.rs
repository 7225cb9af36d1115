//! Validates an operator's existing CA for use as the cluster's CA.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{Ca, CaError, since_epoch};
use crate::pem::{self, PemError};
use crate::{PinError, TlsIdentity, crypto_provider};

/// Minimum remaining validity of an external CA.
const REMAINING_VALIDITY_MIN: Duration = Duration::from_secs(90 * 86_400);
/// Hint for converting any OpenSSL private key to the supported format.
const CONVERT_HINT: &str = "convert it with `openssl pkcs8 -topk8 -nocrypt -in KEY -out NEW`";

/// The reason that an external CA cannot be used as the cluster's CA. Each message suggests a fix.
#[derive(Debug, thiserror::Error)]
pub enum ExternalCaError {
    #[error("cannot parse the certificates")]
    Certificates(#[source] PemError),
    #[error("cannot parse the private key, which must be PEM-encoded; {CONVERT_HINT}")]
    Key(#[source] PemError),
    #[error("the private key is not in PKCS #8 format, or is password-protected; {CONVERT_HINT}")]
    KeyForm,
    #[error(
        "unsupported private key type; use ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits"
    )]
    KeyKind,
    #[error(
        "the private key does not match any of the certificates; include the CA's own certificate"
    )]
    KeyMismatch,
    #[error(
        "`{subject}` is not a CA: {reason}; use a CA certificate, or have your CA issue an intermediate CA"
    )]
    NotACa { subject: String, reason: &'static str },
    #[error(
        "`{subject}` expires at {until}, but must be valid for at least 90 more days; renew it first"
    )]
    ExpiresSoon { subject: String, until: String },
    #[error("`{subject}` is not valid until {from}; check this host's clock")]
    NotYetValid { subject: String, from: String },
    #[error(
        "the chain lacks the certificate of `{issuer}`, the issuer of `{subject}`; provide the full chain, \
         or omit the other certificates"
    )]
    Chain { subject: String, issuer: String },
    #[error(
        "`{subject}` allows {allowed} intermediate CAs below it, but the chain has {depth}; use a CA that \
         it signed directly, or reissue it with a longer path length"
    )]
    PathLength { subject: String, allowed: u32, depth: u32 },
    #[error(
        "the subject `{subject}` has attributes that cannot be re-encoded, such as two of the same type; \
         issue an intermediate CA whose subject has only a common name"
    )]
    Name { subject: String },
    /// Server certificates signed by the CA would fail verification, usually because of its name
    /// constraints.
    #[error(
        "server certificates signed by `{subject}` would not be trusted; if it has name constraints, they \
         must permit `runyard`, its subdomains and the hosts"
    )]
    Untrusted {
        subject: String,
        #[source]
        source: Box<rustls::Error>,
    },
    #[error(transparent)]
    Ca(#[from] CaError),
}

impl Ca {
    /// Loads an external CA from PEM `certificates` and a PEM `key`. `certificates` may also
    /// contain the CA's issuers, which are then presented to clients.
    ///
    /// # Errors
    ///
    /// Fails if the CA is not usable for a cluster.
    pub fn from_external_pem(
        certificates: &str,
        key: &str,
        now: SystemTime,
    ) -> Result<Self, ExternalCaError> {
        let key = read_key(key)?;
        let mut remaining =
            pem::certificates(certificates).map_err(ExternalCaError::Certificates)?;

        let mut ca_index = None;
        for (index, certificate) in remaining.iter().enumerate() {
            if parse(certificate)?.public_key().subject_public_key.as_ref() == key.public_key_raw()
            {
                ca_index = Some(index);
                break;
            }
        }
        let ca_certificate = match ca_index {
            Some(index) => remaining.remove(index),
            None if remaining.is_empty() => {
                return Err(ExternalCaError::Certificates(PemError::Missing("CERTIFICATE")));
            }
            None => return Err(ExternalCaError::KeyMismatch),
        };

        let chain = order_chain(ca_certificate, remaining)?;
        for (depth, certificate) in (0..).zip(&chain) {
            check_ca_certificate(&parse(certificate)?, depth, now)?;
        }

        let mut issuers = chain.into_iter();
        let ca_certificate = issuers.next().ok_or(ExternalCaError::KeyMismatch)?;
        let name = subject(&ca_certificate);
        let mut ca = Self::assemble(ca_certificate, key).map_err(|error| match error {
            CaError::Unusable(_) => ExternalCaError::Name { subject: name },
            error => error.into(),
        })?;
        ca.parent_certificates = issuers.collect();

        ca.check_issuer_name()?;
        let no_hosts = &[];
        verify_server_trusted(&ca, &ca.issue_server(no_hosts, now)?, now).map_err(|source| {
            ExternalCaError::Untrusted {
                subject: subject(&ca.certificate),
                source: Box::new(source),
            }
        })?;
        Ok(ca)
    }

    /// Checks that the issuer name in issued certificates is byte for byte the CA's subject name.
    fn check_issuer_name(&self) -> Result<(), ExternalCaError> {
        let no_hosts = &[];
        let leaf = self.issue_server(no_hosts, SystemTime::now())?;
        let leaf = parse(&leaf.chain[0])?;
        let ca = parse(&self.certificate)?;
        if leaf.issuer().as_raw() == ca.subject().as_raw() {
            Ok(())
        } else {
            Err(ExternalCaError::Name { subject: ca.subject().to_string() })
        }
    }
}

/// Returns whether a certificate has name constraints.
pub(super) fn has_name_constraints(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|parsed| !matches!(parsed.name_constraints(), Ok(None)))
}

/// Checks that `server` is accepted both by clients that trust the CA and by clients that trust the
/// top of its chain.
pub(super) fn verify_server_trusted(
    ca: &Ca,
    server: &TlsIdentity,
    now: SystemTime,
) -> Result<(), rustls::Error> {
    verify_server_against_anchor(&ca.certificate, server, now)?;
    ca.parent_certificates
        .last()
        .map_or(Ok(()), |top| verify_server_against_anchor(top, server, now))
}

fn verify_server_against_anchor(
    anchor: &CertificateDer<'static>,
    server: &TlsIdentity,
    now: SystemTime,
) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(anchor.clone())?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;

    let name = ServerName::try_from(runyard_proto::USER_SERVER_NAME)
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let now = UnixTime::since_unix_epoch(since_epoch(now));
    let (leaf, intermediates) =
        server.chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    let no_ocsp_response = &[];
    verifier.verify_server_cert(leaf, intermediates, &name, no_ocsp_response, now).map(drop)
}

fn read_key(text: &str) -> Result<KeyPair, ExternalCaError> {
    let key = match pem::private_key(text) {
        Ok(PrivateKeyDer::Pkcs8(key)) => key,
        Ok(_) => return Err(ExternalCaError::KeyForm),
        Err(_) if text.contains("ENCRYPTED") => return Err(ExternalCaError::KeyForm),
        Err(error) => return Err(ExternalCaError::Key(error)),
    };
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(key.secret_pkcs8_der()))
        .map_err(|_| ExternalCaError::KeyKind)
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, ExternalCaError> {
    let parsed = X509Certificate::from_der(certificate).map(|(_, parsed)| parsed);
    parsed.map_err(|_| {
        let error = rustls::Error::InvalidCertificate(rustls::CertificateError::BadEncoding);
        CaError::Pin(PinError::Certificate(error)).into()
    })
}

pub(super) fn subject(certificate: &CertificateDer<'_>) -> String {
    parse(certificate).map(|parsed| parsed.subject().to_string()).unwrap_or_default()
}

/// Returns whether a certificate is self-issued.
pub(super) fn is_root(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|parsed| parsed.subject().as_raw() == parsed.issuer().as_raw())
}

/// Orders the chain: `ca_certificate`, its issuer, that certificate's issuer and so on. Fails
/// unless all of `remaining` are used.
fn order_chain(
    ca_certificate: CertificateDer<'static>,
    mut remaining: Vec<CertificateDer<'static>>,
) -> Result<Vec<CertificateDer<'static>>, ExternalCaError> {
    let mut chain = vec![ca_certificate];
    while !remaining.is_empty() {
        let last = parse(&chain[chain.len() - 1])?;
        let is_issuer = |candidate: &CertificateDer<'static>| {
            parse(candidate).is_ok_and(|candidate| {
                candidate.subject().as_raw() == last.issuer().as_raw()
                    && last.verify_signature(Some(candidate.public_key())).is_ok()
            })
        };
        let Some(index) = remaining.iter().position(is_issuer) else {
            return Err(ExternalCaError::Chain {
                subject: last.subject().to_string(),
                issuer: last.issuer().to_string(),
            });
        };

        let next = remaining.remove(index);
        chain.push(next);
    }
    Ok(chain)
}

/// Checks that `certificate` is a valid CA at `now` and allows `depth` intermediate CAs beneath it.
fn check_ca_certificate(
    certificate: &X509Certificate<'_>,
    depth: u32,
    now: SystemTime,
) -> Result<(), ExternalCaError> {
    let subject = certificate.subject().to_string();
    let constraints =
        certificate.basic_constraints().ok().flatten().map(|extension| extension.value);
    let Some(constraints) = constraints.filter(|extension| extension.ca) else {
        let reason = "its basic constraints do not include `CA:TRUE`";
        return Err(ExternalCaError::NotACa { subject, reason });
    };
    if let Ok(Some(usage)) = certificate.key_usage()
        && !usage.value.key_cert_sign()
    {
        let reason = "its key usage does not include `keyCertSign`";
        return Err(ExternalCaError::NotACa { subject, reason });
    }
    if let Some(allowed) = constraints.path_len_constraint.filter(|allowed| *allowed < depth) {
        return Err(ExternalCaError::PathLength { subject, allowed, depth });
    }

    let validity = certificate.validity();
    let unix_seconds =
        |time: SystemTime| i64::try_from(since_epoch(time).as_secs()).unwrap_or(i64::MAX);
    if validity.not_before.timestamp() > unix_seconds(now) {
        return Err(ExternalCaError::NotYetValid {
            subject,
            from: validity.not_before.to_string(),
        });
    }
    if validity.not_after.timestamp() < unix_seconds(now + REMAINING_VALIDITY_MIN) {
        return Err(ExternalCaError::ExpiresSoon {
            subject,
            until: validity.not_after.to_string(),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, GeneralSubtree, IsCa, Issuer, KeyUsagePurpose,
        NameConstraints,
    };

    use super::*;

    fn now() -> SystemTime {
        std::time::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    /// Returns the parameters of a typical external CA, modified by `change`.
    fn params(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
        let mut params =
            super::super::certificate_params(name, now(), Duration::from_secs(400 * 86_400));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        change(&mut params);
        params
    }

    /// Returns the PEM certificate and key of a self-signed CA.
    fn root(change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        let certificate = params("root", change).self_signed(&key).expect("signed");
        (certificate.pem(), key.serialize_pem())
    }

    #[track_caller]
    fn refused((certificates, key): (String, String)) -> String {
        Ca::from_external_pem(&certificates, &key, now()).expect_err("it will not do").to_string()
    }

    #[test]
    fn unsuitable_external_ca_is_rejected_with_reason() {
        let (certificate, key) = root(|_| {});
        let ca = Ca::from_external_pem(&certificate, &key, now()).expect("it will do");
        assert!(ca.parent_certificates.is_empty() && ca.permits_host("gpu.example", now()));
        let no_ca = refused(root(|params| params.is_ca = IsCa::ExplicitNoCa));
        assert!(no_ca.contains("CN=root") && no_ca.contains("CA:TRUE"), "{no_ca}");
        let no_signer =
            refused(root(|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature]));
        assert!(no_signer.contains("keyCertSign"), "{no_signer}");
        let soon = |params: &mut CertificateParams| {
            params.not_after = params.not_before + Duration::from_secs(80 * 86_400);
        };
        assert!(refused(root(soon)).contains("90 more days"));
        let other = KeyPair::generate().expect("a key").serialize_pem();
        assert!(
            refused((certificate.clone(), other))
                .contains("does not match any of the certificates")
        );
        let locked = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        assert!(refused((certificate.clone(), locked)).contains("openssl pkcs8"));
        assert!(refused((certificate, String::new())).contains("PEM"));
        assert!(refused((String::new(), key)).contains("cannot parse the certificates"));
    }

    #[test]
    fn ca_name_constraints_exclude_hosts_or_reject_the_ca() {
        let only = |names: &[&str]| {
            let permitted = names.iter().map(|name| GeneralSubtree::DnsName((*name).to_owned()));
            let permitted_subtrees = permitted.collect();
            move |params: &mut CertificateParams| {
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
            }
        };
        let all = refused(root(only(&["example.org"])));
        assert!(all.contains("name constraints") && all.contains("`runyard`"), "{all}");
        let (certificate, key) = root(only(&["example.org", "runyard"]));
        let ca = Ca::from_external_pem(&certificate, &key, now()).expect("it will do");
        let permits = |host| ca.permits_host(host, now());
        assert!(permits("gpu.example.org") && permits("10.0.0.7"));
        assert!(!permits("gpu.example.com") && !permits("localhost"));
    }

    #[test]
    fn external_ca_chain_is_ordered_and_validated() {
        let top_key = KeyPair::generate().expect("a key");
        let top = params("top", |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
        let top_pem = top.self_signed(&top_key).expect("signed").pem();
        let top = Issuer::from_params(&top, &top_key);
        let middle_key = KeyPair::generate().expect("a key");
        let middle = |length| {
            params("middle", |params| {
                params.is_ca = IsCa::Ca(BasicConstraints::Constrained(length))
            })
        };
        let own_key = KeyPair::generate().expect("a key");
        let chain = |length, parts: &[usize]| {
            let middle = middle(length);
            let middle_pem = middle.signed_by(&middle_key, &top).expect("signed").pem();
            let middle = Issuer::from_params(&middle, &middle_key);
            let own_pem = params("own", |_| {}).signed_by(&own_key, &middle).expect("signed").pem();
            let all = [own_pem, middle_pem, top_pem.clone()];
            parts.iter().map(|part| all[*part].as_str()).collect::<String>()
        };
        let key = own_key.serialize_pem();
        let given = |chain: &str| Ca::from_external_pem(chain, &key, now());
        let ca = given(&chain(1, &[1, 0])).expect("the topmost may be missing");
        assert_eq!(ca.parent_certificates.len(), 1);
        let again = Ca::from_pem(&ca.to_pem(), ca.key_der()).expect("as it was stored");
        assert_eq!((again.parent_certificates.len(), again.pin()), (1, ca.pin()));
        let short = given(&chain(0, &[0, 1])).expect_err("too short").to_string();
        assert!(short.contains("CN=middle") && short.contains("allows 0"), "{short}");
        // The root allows one intermediate CA, but there are two.
        let short = given(&chain(1, &[0, 1, 2])).expect_err("too short").to_string();
        assert!(short.contains("CN=top") && short.contains("the chain has 2"), "{short}");
        let gap = given(&chain(1, &[0, 2])).expect_err("one is missing").to_string();
        assert!(gap.contains("CN=middle") && gap.contains("CN=own"), "{gap}");
    }
}
