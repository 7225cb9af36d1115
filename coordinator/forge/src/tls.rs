//! Decides which servers' certificates are trusted.
//!
//! The trust store is `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's. As with git and curl,
//! a server may present a certificate that is itself in the store. WebPKI alone refuses the usual
//! self-signed one, because `openssl req -x509` marks it as a CA.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

/// Reads the trust store, and returns the settings of a client that uses it.
pub(crate) fn client_config() -> Result<ClientConfig, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let store = rustls_native_certs::load_native_certs();
    let verifier = TrustStoreVerifier::new(store.certs, &provider).ok_or_else(|| {
        let cause = store.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        format!("the coordinator's trust store has no certificate{cause}")
    })?;

    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}

/// Accepts a certificate that the store holds, or whose chain leads to one that it holds.
#[derive(Debug)]
struct TrustStoreVerifier {
    trusted: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl TrustStoreVerifier {
    /// Returns `None` if no certificate is usable.
    fn new(trusted: Vec<CertificateDer<'static>>, provider: &Arc<CryptoProvider>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        Some(Self { trusted, webpki: webpki.build().ok()? })
    }
}

impl ServerCertVerifier for TrustStoreVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trusted.iter().any(|trusted| trusted.as_ref() == end_entity.as_ref()) {
            check_dates_and_name(end_entity, server_name, now)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

/// Checks a certificate that is trusted as it is.
fn check_dates_and_name(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| CertificateError::BadEncoding)?;

    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now_s < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now_s > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }

    // By default, `openssl req` names the host only in the subject, where curl also accepts it.
    let has_only_subject = matches!(parsed.subject_alternative_name(), Ok(None));
    let common_name =
        parsed.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    let is_subject =
        common_name.is_some_and(|name| name.eq_ignore_ascii_case(&server_name.to_str()));
    if has_only_subject && is_subject {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// The parameters that `openssl req -x509 -subj /CN=forge.test` uses, valid during 2030.
    fn openssl_params(names: &[&str]) -> CertificateParams {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, "forge.test");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(2030, 1, 1);
        params.not_after = rcgen::date_time_ymd(2031, 1, 1);
        params
    }

    fn self_signed(names: &[&str]) -> CertificateDer<'static> {
        openssl_params(names).self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    /// Verifies `presented` in the middle of `year`.
    fn verify(
        trusted: &CertificateDer<'static>,
        presented: &CertificateDer<'_>,
        host: &str,
        year: i32,
    ) -> Result<(), rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = TrustStoreVerifier::new(vec![trusted.clone()], &provider).unwrap();
        let now_s = rcgen::date_time_ymd(year, 7, 1).unix_timestamp().unsigned_abs();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        verifier.verify_server_cert(presented, &[], &host.try_into().unwrap(), &[], now).map(drop)
    }

    #[test]
    fn self_signed_certificate_in_the_store_is_trusted_for_its_names_and_dates() {
        let certificate = self_signed(&["git.test", "127.0.0.1"]);
        let check = |host, year| verify(&certificate, &certificate, host, year);
        assert_eq!([check("git.test", 2030), check("127.0.0.1", 2030)], [Ok(()), Ok(())]);
        assert_eq!(check("git.test", 2029), Err(CertificateError::NotValidYet.into()));
        assert_eq!(check("git.test", 2031), Err(CertificateError::Expired.into()));
        assert!(check("other.test", 2030).is_err());
        assert!(
            check("forge.test", 2030).is_err(),
            "the subject does not count beside other names"
        );
    }

    #[test]
    fn subject_names_the_host_if_nothing_else_does() {
        let certificate = self_signed(&[]);
        verify(&certificate, &certificate, "Forge.test", 2030).unwrap();
        verify(&certificate, &certificate, "other.test", 2030).unwrap_err();
    }

    #[test]
    fn another_certificate_with_the_same_names_is_not_trusted() {
        let [trusted, other] = [(); 2].map(|()| self_signed(&["git.test"]));
        verify(&trusted, &other, "git.test", 2030).unwrap_err();
    }

    #[test]
    fn certificate_from_a_ca_in_the_store_is_trusted() {
        let (params, key) = (openssl_params(&[]), KeyPair::generate().unwrap());
        let ca = params.self_signed(&key).unwrap().into();
        let server = CertificateParams::new(["git.test".to_owned()]).unwrap();
        let server = server.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(params, key));
        let server = server.unwrap();
        verify(&ca, server.der(), "git.test", 2030).unwrap();
        verify(&ca, server.der(), "other.test", 2030).unwrap_err();
    }
}
