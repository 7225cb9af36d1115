//! PEM encoding (RFC 7468) of certificates and keys.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// An error from parsing PEM text.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// A section is malformed.
    #[error("the PEM data is malformed")]
    Damaged(#[source] rustls::pki_types::pem::Error),
    /// A required section is missing.
    #[error("the PEM data has no `{0}` section")]
    Missing(&'static str),
}

/// Reads the first certificate of a PEM text.
pub fn certificate_from_pem(text: &str) -> Result<CertificateDer<'static>, PemError> {
    certificates(text)?.into_iter().next().ok_or(PemError::Missing("CERTIFICATE"))
}

/// Reads the CA certificates to trust from PEM text: one, or two during CA rotation. Their issuers
/// are omitted, because other certificates that those sign must not be trusted here.
pub fn trusted_cas_from_pem(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let chain = certificates(text)?;
    let first = chain.first().ok_or(PemError::Missing("CERTIFICATE"))?;
    let non_issuers = chain
        .iter()
        .zip(&chain[1..])
        .filter(|(previous, certificate)| !has_signed(certificate, previous));
    Ok(std::iter::once(first)
        .chain(non_issuers.map(|(_, certificate)| certificate))
        .cloned()
        .collect())
}

fn has_signed(issuer: &CertificateDer<'_>, subject: &CertificateDer<'_>) -> bool {
    match (X509Certificate::from_der(issuer), X509Certificate::from_der(subject)) {
        (Ok((_, issuer)), Ok((_, subject))) => {
            subject.verify_signature(Some(issuer.public_key())).is_ok()
        }
        _ => false,
    }
}

/// Encodes a certificate as PEM.
pub fn certificate_to_pem(certificate: &CertificateDer<'_>) -> String {
    encode("CERTIFICATE", certificate)
}

pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(PemError::Damaged)
}

pub(crate) fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(key) => Ok(key),
        Err(rustls::pki_types::pem::Error::NoItemsFound) => Err(PemError::Missing("PRIVATE KEY")),
        Err(error) => Err(PemError::Damaged(error)),
    }
}

/// Encodes `der` as a PEM section with 64-character lines.
pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    let body = BASE64_STANDARD.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    let mut rest = body.as_str();
    while !rest.is_empty() {
        let (line, tail) = rest.split_at(rest.len().min(64));
        text.push_str(line);
        text.push('\n');
        rest = tail;
    }
    text.push_str(&format!("-----END {label}-----\n"));
    text
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::ca::Ca;

    #[test]
    fn pem_bundle_yields_all_cas_except_issuers_of_others() {
        let new_ca_certificate =
            || Ca::create("test", SystemTime::now()).expect("a CA").certificate().clone();
        let (one, next) = (new_ca_certificate(), new_ca_certificate());
        let text = certificate_to_pem(&one) + &certificate_to_pem(&next);
        assert_eq!(trusted_cas_from_pem(&text).expect("read"), [one.clone(), next]);
        // A self-signed certificate counts as the issuer of its own copy.
        let above = certificate_to_pem(&one).repeat(2);
        assert_eq!(trusted_cas_from_pem(&above).expect("read"), [one]);
        assert!(matches!(trusted_cas_from_pem("none"), Err(PemError::Missing("CERTIFICATE"))));
    }

    #[test]
    fn base64_matches_rfc_4648_vectors() {
        for (plain, coded) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            let text = encode("TEST", plain.as_bytes());
            let body: String = text.lines().filter(|line| !line.starts_with("-----")).collect();
            assert_eq!(body, coded);
        }
    }

    #[test]
    fn pem_certificate_round_trips_at_every_length() {
        for length in 1..200_u8 {
            let der: Vec<u8> = (0..length).map(|i| i.wrapping_mul(83)).collect();
            let certificate = CertificateDer::from(der);
            let text = certificate_to_pem(&certificate);
            assert_eq!(certificate_from_pem(&text).expect("well-formed"), certificate);
        }
    }

    #[test]
    fn pem_without_required_section_error_names_the_section() {
        let error = certificate_from_pem("hello").expect_err("no section");
        assert_eq!(error.to_string(), "the PEM data has no `CERTIFICATE` section");
        assert!(private_key("").expect_err("no section").to_string().contains("PRIVATE KEY"));
    }
}
