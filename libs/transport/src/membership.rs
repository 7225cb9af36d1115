//! The status with which the cluster tells an agent that its node is not a member.
//!
//! The node's gateway then fails its health check. Other denials must not have that effect, such as
//! that of a coordinator which forwards the request.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const HEADER: &str = "runyard-not-a-member";
/// The reasons that a coordinator before 0.5.0 gives, without the header.
const OLD_REASONS: [&str; 2] =
    ["joined with a different key", "is not a member of this cluster; join it first"];

/// Returns the denial for `node`. `reason` continues a sentence that starts with the node.
pub fn denial(node: &str, reason: &str) -> Status {
    // An agent of release 0.4.0 looks for `node NAME ` instead of the header.
    let mut status = Status::permission_denied(format!("node {node} {reason}"));
    status.metadata_mut().insert(HEADER, MetadataValue::from_static("1"));
    status
}

/// Returns whether `status`, the response to a request of `node`, is a [`denial`].
pub fn is_denial(status: &Status, node: &str) -> bool {
    let has_reason = |reason: &str| status.message() == format!("node {node} {reason}");
    status.code() == Code::PermissionDenied
        && (status.metadata().contains_key(HEADER) || OLD_REASONS.into_iter().any(has_reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denial_of_membership_counts_whatever_its_reason() {
        assert!(is_denial(&denial("a", "has left"), "a"));
        for status in [
            Status::permission_denied("node a has no work in project p"),
            Status::permission_denied("peers must contact the leader directly"),
            Status::failed_precondition("node a has already acted on generation 2"),
            Status::unavailable("connection refused"),
        ] {
            assert!(!is_denial(&status, "a"), "{status}");
        }
    }

    #[test]
    fn denials_work_to_and_from_release_0_4() {
        let old = "node a is not a member of this cluster; join it first";
        assert!(is_denial(&Status::permission_denied(old), "a"));
        assert!(denial("a", "has left").message().contains("node a "));
    }
}
