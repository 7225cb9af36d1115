//! Recognizes the requests of Runyard's own programs that are too old for this coordinator.

use runyard_state::entity::ReleaseVersion;
use runyard_support::VERSION;
use tonic::Status;

/// Returns the release that `user_agent` names, if it is not supported. Every release sends
/// `runyard/VERSION` first. A coordinator that forwards the request appends its own.
pub fn unsupported_release(user_agent: &[u8]) -> Option<ReleaseVersion> {
    let product = user_agent.strip_prefix(b"runyard/")?.split(|byte| *byte == b' ').next()?;
    let release = ReleaseVersion::parse(str::from_utf8(product).ok()?)?;
    (release < ReleaseVersion::OLDEST_SUPPORTED).then_some(release)
}

/// Refuses a CLI that is too old. Other clients state no release.
pub(crate) fn check_cli(user_agent: &[u8]) -> Result<(), Status> {
    let Some(release) = unsupported_release(user_agent) else { return Ok(()) };
    Err(Status::failed_precondition(format!(
        "this CLI is runyard {release}, and the cluster (runyard {VERSION}) needs {} or later; install \
         runyard {VERSION} on this machine",
        ReleaseVersion::OLDEST_SUPPORTED
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cli_before_the_oldest_supported_release_is_refused() {
        for old in ["runyard/0.1.0", "runyard/0.5.0 tonic/0.14.9 runyard/0.7.0 tonic/0.14.9"] {
            let refusal = check_cli(old.as_bytes()).expect_err(old);
            assert!(refusal.message().contains("needs 0.6.0 or later; install"), "{refusal}");
        }
        let oldest = ReleaseVersion::OLDEST_SUPPORTED.to_string();
        assert_eq!(oldest, runyard_support::OLDEST_SUPPORTED_VERSION, "the CLI has the same limit");
        let accepted = [
            "runyard/0.6.0 tonic/0.14.9",
            "runyard/0.10.0",
            "runyard/",
            "grpc-python/0.5.0 runyard/0.7.0",
            "mlflow-python-client/0.1.0",
            "Mozilla/5.0",
            "",
        ];
        for user_agent in accepted {
            check_cli(user_agent.as_bytes()).expect(user_agent);
        }
    }
}
