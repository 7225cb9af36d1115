//! The values that tie a provider's answer to the browser that asked for it.

use std::fmt;

use openidconnect::{Nonce, PkceCodeVerifier};

/// A random text that only one browser holds. A login's state, nonce and PKCE verifier are derived
/// from it, so the server stores nothing between the two halves of a login.
#[derive(Clone, Copy)]
pub struct LoginSecret<'a>(pub &'a str);

impl fmt::Debug for LoginSecret<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginSecret(..)")
    }
}

impl LoginSecret<'_> {
    /// Returns the `state` parameter, which the provider must send back.
    pub fn state(self) -> String {
        self.derive("runyard v1 oidc state")
    }

    pub(crate) fn nonce(self) -> Nonce {
        Nonce::new(self.derive("runyard v1 oidc nonce"))
    }

    pub(crate) fn pkce_verifier(self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derive("runyard v1 oidc pkce verifier"))
    }

    /// Returns 64 hexadecimal digits, which is within the 43 to 128 characters that PKCE requires.
    fn derive(self, purpose: &str) -> String {
        blake3::Hash::from(blake3::derive_key(purpose, self.0.as_bytes())).to_hex().to_string()
    }
}
