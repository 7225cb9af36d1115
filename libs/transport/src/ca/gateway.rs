//! Issues the server certificates of gateways.

use std::time::SystemTime;

use rcgen::ExtendedKeyUsagePurpose;
use runyard_proto::USER_SERVER_NAME;

use super::{AGENT_LIFETIME, Ca, CaError, certificate_params, host_san, requested_key};
use crate::pem;

impl Ca {
    /// Signs a server certificate for `host` and the key in `request` (PKCS #10, DER), and returns
    /// its chain as PEM. The certificate has no role, so it authenticates no client.
    ///
    /// # Errors
    /// Fails for wildcards, and for `runyard` and the names below it, by which agents, peers and the
    /// CLI recognize a coordinator. The caller must check that the gateway owns any other host.
    pub fn sign_gateway(
        &self,
        request: &[u8],
        host: &str,
        now: SystemTime,
    ) -> Result<String, CaError> {
        let last_label = host.rsplit('.').next().unwrap_or_default();
        // A final dot would give each name a second spelling.
        if last_label.is_empty() {
            return Err(CaError::Name(host.into()));
        }
        if last_label.eq_ignore_ascii_case(USER_SERVER_NAME) {
            return Err(CaError::Reserved(host.into()));
        }

        let mut params = certificate_params("Runyard gateway", now, AGENT_LIFETIME);
        params.subject_alt_names = vec![host_san(host)?];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let leaf = params
            .signed_by(&requested_key(request)?, &self.issuer)
            .map_err(|source| CaError::Sign { subject: host.into(), source })?;
        Ok(self.presented_chain(leaf.into()).iter().map(pem::certificate_to_pem).collect())
    }
}
