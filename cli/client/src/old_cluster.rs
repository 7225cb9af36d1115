//! Recognizes a cluster that is too old for this CLI. Its coordinators ignore the fields that they lack.

use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_proto::v1;
use runyard_support::{OLDEST_SUPPORTED_VERSION, VERSION, is_older};

use crate::rpc::{Client, retry};

impl Client {
    /// Fails if the cluster is too old. Call it before a request whose ignored fields would do harm.
    pub async fn require_supported_cluster(&self) -> Result<()> {
        let status = retry(|| async { self.fleet().status(v1::StatusRequest {}).await }).await?;
        let Some(message) = old_cluster_message(&status) else { return Ok(()) };
        Err(CliError::new(CliErrorKind::Conflict, message)
            .help("upgrade the coordinators, or use a CLI of their release"))
    }
}

pub(crate) fn old_cluster_message(status: &v1::StatusResponse) -> Option<String> {
    let version = &status.version;
    is_older(version, OLDEST_SUPPORTED_VERSION).then(|| {
        format!(
            "the cluster runs runyard {}, and this CLI ({VERSION}) needs {OLDEST_SUPPORTED_VERSION} or later",
            runyard_output::escape_controls(version)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_before_the_oldest_supported_release_is_named() {
        let message = |version: &str| {
            old_cluster_message(&v1::StatusResponse {
                version: version.into(),
                ..Default::default()
            })
        };
        assert!(message("0.5.0").is_some_and(|text| text.contains("runs runyard 0.5.0")));
        assert_eq!([message("0.6.0"), message("0.10.0"), message(VERSION)], [None, None, None]);
    }
}
