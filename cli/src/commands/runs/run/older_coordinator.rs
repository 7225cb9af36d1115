//! Explains why an older coordinator refuses a pipeline file that this CLI has accepted.
//!
//! Released coordinators send their diagnostics only as rendered text. This reads only the parts
//! that no release changes: a diagnostic's code, and the mark of its hint.

use runyard_client::Client;
use runyard_errors::{CliError, CliErrorKind};
use runyard_pipeline::Code;
use runyard_proto::v1;
use runyard_support::VERSION;
use runyard_types::states::PeerRole;

use crate::commands::build_info::is_older;

/// Names the version difference if that is why a submission or a plan failed with `error`.
pub(crate) async fn explain_refusal(client: &Client, error: CliError) -> CliError {
    if !is_refused_file(&error) {
        return error;
    }
    match client.fleet().status(v1::StatusRequest {}).await {
        Ok(status) => with_version_difference(error, status.get_ref()),
        Err(_) => error,
    }
}

fn is_refused_file(error: &CliError) -> bool {
    // Only the coordinator can know that a secret is missing.
    let mut codes = Code::ALL.iter().filter(|code| **code != Code::UnknownSecret);
    error.kind == CliErrorKind::Usage
        && codes.any(|code| error.message().contains(&format!("error[{code}]")))
}

fn with_version_difference(error: CliError, status: &v1::StatusResponse) -> CliError {
    // The leader reads the file, and is upgraded last. Another coordinator may have sent the status.
    let peers = status.peers.iter().filter(|peer| peer.role != PeerRole::Removed);
    let mut versions = peers.map(|peer| &peer.version).chain([&status.version]);
    let Some(old) = versions.find(|version| !version.is_empty() && is_older(version, VERSION))
    else {
        return error;
    };

    // The hints would replace what the coordinator does not know with something else.
    let lines = error.message().lines().filter(|line| !line.trim_start().starts_with("= help:"));
    let message = format!(
        "the coordinator runs runyard {old}, which cannot read this file; it is valid for this CLI's \
         {VERSION}\n{}",
        lines.collect::<Vec<_>>().join("\n")
    );
    error.with_message(message).help(format!(
        "ask an admin to upgrade the coordinators to {VERSION} and run `runyard cluster finalize`, or \
         remove the marked part"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What release 0.4.0 answers.
    const UNKNOWN_KEY: &str = "error[RY0105]: unknown key `code-exclude` in a stage
  --> runyard.yaml:6:5
6 |     code-exclude: [notes]
  |     ^^^^^^^^^^^^
  = help: did you mean `code`?
";

    fn explained(version: &str, leader_version: &str) -> String {
        let peers = vec![v1::PeerView { version: leader_version.into(), ..Default::default() }];
        let status = v1::StatusResponse { version: version.into(), peers, ..Default::default() };
        with_version_difference(CliError::usage(UNKNOWN_KEY), &status).render()
    }

    #[test]
    fn hint_of_an_older_coordinator_is_replaced_by_the_versions() {
        assert!(is_refused_file(&CliError::usage(UNKNOWN_KEY)));
        for text in [explained("0.4.0", ""), explained(VERSION, "0.4.0")] {
            assert!(text.contains("runs runyard 0.4.0") && text.contains(VERSION), "{text}");
            assert!(text.contains("runyard.yaml:6:5") && !text.contains("did you mean"), "{text}");
        }
    }

    #[test]
    fn other_refusals_are_left_alone() {
        assert!(explained("99.0.0", VERSION).contains("did you mean"));
        for message in ["error[RY0210]: secret `HF` does not exist", "unknown parameter `lr`"] {
            assert!(!is_refused_file(&CliError::usage(message)));
        }
    }
}
