//! The status with which the cluster tells an agent that its node is not a member.
//!
//! The node's gateway then fails its health check. Other denials must not have that effect, such as
//! that of a coordinator which forwards the request.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const HEADER: &str = "runyard-not-a-member";

/// Returns the denial for `node`. `reason` continues a sentence that starts with the node.
pub fn denial(node: &str, reason: &str) -> Status {
    let mut status = Status::permission_denied(format!("node {node} {reason}"));
    status.metadata_mut().insert(HEADER, MetadataValue::from_static("1"));
    status
}

/// Returns whether `status` is a [`denial`].
pub fn is_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.metadata().contains_key(HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denial_of_membership_counts_whatever_its_reason() {
        assert!(is_denial(&denial("a", "has left")));
        for status in [
            Status::permission_denied("node a has no work in project p"),
            Status::permission_denied("peers must contact the leader directly"),
            Status::failed_precondition("node a has already acted on generation 2"),
            Status::unavailable("connection refused"),
        ] {
            assert!(!is_denial(&status), "{status}");
        }
    }
}
