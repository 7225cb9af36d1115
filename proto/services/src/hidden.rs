//! `Debug` implementations that redact secrets, so that these messages can be logged.

use std::fmt;

use crate::{agent, v1};

impl fmt::Debug for v1::SetSecretRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { project, name, value } = self;
        write!(f, "SetSecretRequest({project}, {name}, {} bytes)", value.len())
    }
}

impl fmt::Debug for v1::SetSsoRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SetSsoRequest({:?}, {:?}, ..)", self.issuer, self.client_id)
    }
}

impl fmt::Debug for v1::RotateAuthorityRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { finish, force, certificates_pem, key_pem } = self;
        let pem_bytes = certificates_pem.len() + key_pem.len();
        write!(f, "RotateAuthorityRequest({finish}, {force}, {pem_bytes} bytes)")
    }
}

impl fmt::Debug for agent::Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({}, {} bytes)", self.name, self.value.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a27_debug_output_of_messages_redacts_secrets() {
        let secret = agent::Secret { name: "KEY".into(), value: "hunter22".into() };
        let answer = agent::SecretsResponse { secrets: vec![secret] };
        assert_eq!(format!("{answer:?}"), "SecretsResponse { secrets: [Secret(KEY, 8 bytes)] }");
        let request = v1::SetSecretRequest {
            project: "vision".into(),
            name: "KEY".into(),
            value: "hunter22".into(),
        };
        assert_eq!(format!("{request:?}"), "SetSecretRequest(vision, KEY, 8 bytes)");
        let key_pem = "hunter22".into();
        let request = v1::RotateAuthorityRequest { key_pem, ..Default::default() };
        assert_eq!(format!("{request:?}"), "RotateAuthorityRequest(false, false, 8 bytes)");
    }
}
