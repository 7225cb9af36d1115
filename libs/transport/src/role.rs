//! The role of a cluster certificate, agent or peer, encoded as a URI in its subject alternative
//! name (SAN).

use std::fmt;

use runyard_types::NodeName;
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// The agent or coordinator that a client certificate identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertRole {
    /// The agent of a node: `runyard://agent/NODE`.
    Agent(NodeName),
    /// A coordinator of the cluster: `runyard://peer/ID`.
    Peer(u64),
}

/// The reason that a certificate has no valid role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertRoleError {
    /// The certificate cannot be parsed.
    #[error("cannot parse the certificate")]
    Unreadable,
    /// The certificate does not have exactly one URI name.
    #[error("the certificate has {0} roles, expected exactly one")]
    Count(usize),
    /// The URI is not a Runyard role.
    #[error("the certificate is for `{0}`, which is neither an agent nor a peer")]
    Unknown(String),
}

impl fmt::Display for CertRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(node) => write!(f, "runyard://agent/{node}"),
            Self::Peer(id) => write!(f, "runyard://peer/{id}"),
        }
    }
}

impl CertRole {
    /// Returns the role named in `certificate`. Does not verify the certificate.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, CertRoleError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|_| CertRoleError::Unreadable)?;
        let names = parsed.subject_alternative_name().map_err(|_| CertRoleError::Unreadable)?;
        let uris: Vec<&str> = names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(|name| match name {
                GeneralName::URI(uri) => Some(*uri),
                _ => None,
            })
            .collect();

        match uris.as_slice() {
            [uri] => Self::parse(uri),
            _ => Err(CertRoleError::Count(uris.len())),
        }
    }

    fn parse(uri: &str) -> Result<Self, CertRoleError> {
        let unknown = || {
            CertRoleError::Unknown(uri.chars().take(120).flat_map(char::escape_default).collect())
        };
        match uri.strip_prefix("runyard://").and_then(|rest| rest.split_once('/')) {
            Some(("agent", node)) => NodeName::new(node).map(Self::Agent).map_err(|_| unknown()),
            Some(("peer", id)) => id.parse().map(Self::Peer).map_err(|_| unknown()),
            _ => Err(unknown()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_role_round_trips_through_uri() {
        for role in
            [CertRole::Agent(NodeName::new("gpu-7").expect("a name")), CertRole::Peer(u64::MAX)]
        {
            assert_eq!(CertRole::parse(&role.to_string()), Ok(role));
        }
    }

    #[test]
    fn a20_unknown_role_uris_are_rejected() {
        for bad in [
            "runyard://agent/",
            "runyard://agent/../peer/1",
            "runyard://agent/a/b",
            "runyard://user/ann",
            "runyard://peer/-1",
            "RUNYARD://agent/gpu",
            "https://agent/gpu",
            "runyard:agent/gpu",
        ] {
            assert!(matches!(CertRole::parse(bad), Err(CertRoleError::Unknown(_))), "{bad}");
        }
    }
}
