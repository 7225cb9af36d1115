//! The validity period of a certificate.

use rustls::pki_types::CertificateDer;

use crate::CertRoleError;

/// A certificate's validity period, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertValidity {
    pub not_before_ms: u64,
    /// The last valid instant.
    pub not_after_ms: u64,
}

impl CertValidity {
    /// Reads the validity period of `certificate`.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, CertRoleError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|_| CertRoleError::Unreadable)?;
        let validity = parsed.validity();
        // Clamp dates before 1970 to 0, which is equally in the past.
        let to_ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000);
        Ok(Self {
            not_before_ms: to_ms(validity.not_before.timestamp()),
            not_after_ms: to_ms(validity.not_after.timestamp()),
        })
    }

    /// Returns the length of the period, in milliseconds.
    pub fn lifetime_ms(self) -> u64 {
        self.not_after_ms.saturating_sub(self.not_before_ms)
    }

    /// Returns when renewal is due: at two thirds of the lifetime.
    pub fn renew_at_ms(self) -> u64 {
        self.not_before_ms.saturating_add(self.lifetime_ms() / 3 * 2)
    }

    /// Returns whether the certificate has expired at `now_ms`.
    pub fn is_expired(self, now_ms: u64) -> bool {
        now_ms > self.not_after_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cert_validity_schedules_renewal_with_a_third_of_lifetime_left() {
        let life = CertValidity { not_before_ms: 1_000, not_after_ms: 10_000 };
        assert_eq!((life.lifetime_ms(), life.renew_at_ms()), (9_000, 7_000));
        assert!(!life.is_expired(10_000) && life.is_expired(10_001));
        let odd = CertValidity { not_before_ms: 5, not_after_ms: 1 };
        assert_eq!((odd.lifetime_ms(), odd.renew_at_ms()), (0, 5), "due at once, no underflow");
        assert!(CertValidity::from_certificate(&CertificateDer::from(vec![1, 2, 3])).is_err());
    }
}
