//! CA pins. A pin is the SHA-256 digest of a CA's public key, and identifies the cluster in a join
//! token.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use sha2::{Digest as _, Sha256};

/// The SHA-256 digest of a certificate's `SubjectPublicKeyInfo`, as in RFC 7469.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CaPin([u8; 32]);

/// An error from parsing or computing a pin.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum PinError {
    /// The text is not a valid pin.
    #[error("a CA pin must be 64 hexadecimal digits (a SHA-256 digest), got {length} characters")]
    Malformed { length: usize },
    /// The certificate cannot be parsed.
    #[error("cannot parse the certificate")]
    Certificate(#[source] rustls::Error),
}

impl CaPin {
    /// Computes the pin of `certificate`'s public key.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, PinError> {
        let parsed = ParsedCertificate::try_from(certificate).map_err(PinError::Certificate)?;
        Ok(Self(Sha256::digest(parsed.subject_public_key_info()).into()))
    }

    /// Returns the first certificate in `chain` that matches this pin.
    pub(crate) fn find<'a, 'b>(
        self,
        chain: &'a [CertificateDer<'b>],
    ) -> Option<&'a CertificateDer<'b>> {
        chain
            .iter()
            .find(|certificate| Self::from_certificate(certificate).is_ok_and(|pin| pin == self))
    }
}

impl FromStr for CaPin {
    type Err = PinError;
    fn from_str(text: &str) -> Result<Self, PinError> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes)
            .map_err(|_| PinError::Malformed { length: text.chars().count() })?;
        Ok(Self(bytes))
    }
}

impl fmt::Display for CaPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for CaPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pin({})", hex::encode(&self.0[..6]))
    }
}
