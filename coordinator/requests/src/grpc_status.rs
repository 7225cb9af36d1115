//! The single place that maps the server's errors to gRPC statuses.

use runyard_blobs::StoreError;
use runyard_blobs::manifest_chain::ManifestChainError;
use runyard_consensus::{ProposeError, ReadError};
use runyard_replication::ProposalError;
use runyard_state::{CommandError, CommandReply};
use runyard_support::error_chain;
use runyard_tracking::TrackingError;
use runyard_transport::refusal::RefusalKind;
use runyard_transport::retry::busy_status;
use runyard_transport::task::BlockingError;
use tonic::Status;

const BUSY: &str = "the coordinator's Raft log is overloaded; try again in a moment";

/// Maps a failed proposal or read to a status.
pub fn proposal_status(failure: ProposalError) -> Status {
    match failure {
        ProposalError::Refused(refusal) => refusal_status(&refusal),
        ProposalError::TooLarge { .. } => Status::invalid_argument(failure.to_string()),
        ProposalError::DiskFull { .. } => Status::resource_exhausted(failure.to_string()),
        ProposalError::Propose(ProposeError::Busy) => busy_status(BUSY),
        ProposalError::Read(ReadError::Busy) => busy_status(BUSY),
        ProposalError::Propose(error) => {
            let text = format!("cannot propose a change now: {error}");
            if matches!(error, ProposeError::TooLarge { .. }) {
                Status::invalid_argument(text)
            } else {
                Status::unavailable(text)
            }
        }
        ProposalError::Read(error) => {
            Status::unavailable(format!("cannot read the latest state now: {error}"))
        }
        ProposalError::WrongClock { .. } => Status::unavailable(failure.to_string()),
        ProposalError::Stopping => Status::unavailable("the coordinator is stopping; try again"),
    }
}

/// Describes a blocking task that panicked or was cancelled, including the panic message.
/// `operation` completes the phrase "failed to".
pub fn describe_task_failure(operation: &str, error: &BlockingError) -> String {
    format!("failed to {operation}: {error}")
}

/// Returns a function that maps the failure of a blocking task to an `Internal` status.
pub fn task_failed(operation: &'static str) -> impl FnOnce(BlockingError) -> Status {
    move |error| Status::internal(describe_task_failure(operation, &error))
}

/// Maps a reply of the wrong kind to an `Internal` status. The reply is safe to show: replies hold
/// names, numbers and errors, never tokens or the values of secrets.
pub fn unexpected_reply(operation: &str, reply: &CommandReply) -> Status {
    Status::internal(format!(
        "failed to {operation}: unexpected reply from the state machine: {reply:?}"
    ))
}

/// Maps a command that the state machine rejected to a status.
pub fn refusal_status(refusal: &CommandError) -> Status {
    let text = refusal.to_string();
    let kind = RefusalKind::of_frozen_message(&text);
    let status = match refusal {
        CommandError::NotFound { .. } => Status::not_found(text),
        CommandError::Conflict { .. } => Status::already_exists(text),
        CommandError::Precondition { .. } | CommandError::Stale { .. } => {
            Status::failed_precondition(text)
        }
        CommandError::Exhausted { .. } => Status::resource_exhausted(text),
        CommandError::Invalid { .. } => Status::invalid_argument(text),
        CommandError::Denied { .. } => Status::permission_denied(text),
    };
    match kind {
        Some(kind) => kind.mark(status),
        None => status,
    }
}

/// Asks the client to upload `tree` again.
pub fn incomplete_upload(tree: &str) -> Status {
    let text = format!("{tree} is incomplete in the store; upload it again");
    RefusalKind::IncompleteUpload.mark(Status::failed_precondition(text))
}

/// Maps a blob store error to a status.
pub fn store_status(error: StoreError) -> Status {
    map_store_error(&error)
}

/// Runs `respond`, but fails if it read the store during an outage, and so may be wrong or incomplete.
pub fn with_available_store<T>(respond: impl FnOnce() -> T) -> Result<T, Status> {
    runyard_blobs::store::unless_unavailable(respond).ok_or_else(store_unavailable)
}

pub fn store_unavailable() -> Status {
    Status::unavailable("the blob store is unavailable; try again, or see the coordinator's log")
}

fn map_store_error(error: &StoreError) -> Status {
    match error {
        // A retry does not help with a failing or full disk.
        StoreError::Io { .. } => Status::internal(error_chain(error)),
        _ if error.is_full() => Status::resource_exhausted(error_chain(error)),
        _ if error.is_transient() => Status::unavailable(error_chain(error)),
        _ => Status::internal(error_chain(error)),
    }
}

/// Maps an error reading a log's segment lists to a status.
pub fn manifest_chain_status(error: ManifestChainError) -> Status {
    match error {
        ManifestChainError::Store(error) => store_status(error),
        ManifestChainError::Decode(error) => Status::data_loss(error.to_string()),
    }
}

/// Maps a blob store error that is shared by all requests in one fsync batch.
pub fn shared_store_status(error: std::sync::Arc<StoreError>) -> Status {
    map_store_error(&error)
}

pub fn internal(error: &dyn std::error::Error) -> Status {
    Status::internal(error_chain(error))
}

/// Maps an error of the tracking store to a status.
pub fn tracking_status(error: TrackingError) -> Status {
    match error {
        TrackingError::NotFound(text) => Status::not_found(text),
        TrackingError::AlreadyExists(text) => Status::already_exists(text),
        TrackingError::Invalid(text) => Status::invalid_argument(text),
        TrackingError::Refused(text) => Status::failed_precondition(text),
        TrackingError::Busy(text) | TrackingError::Unavailable(text) => Status::unavailable(text),
        TrackingError::Internal(text) => Status::internal(text),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;
    use std::time::Duration;

    use runyard_consensus::sim::SimDisk;
    use runyard_consensus::{BootstrapConfig, ClusterId, DiskState, PeerId, RaftConfig};
    use runyard_replication::{PublishedState, RaftStateMachine, ReplicatedState};
    use runyard_state::entity::TokenKind;
    use runyard_state::{Command, CreateToken, RevokeToken};
    use runyard_testkit::{scaled_timeout, wait_for_async};
    use runyard_types::Digest;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn create(number: u32) -> Command {
        Command::CreateToken(CreateToken {
            id: format!("token-{number}"),
            kind: TokenKind::User,
            name: "ada".into(),
            hash: Digest::of(&number.to_be_bytes()),
            ttl: None,
            principal: "test".into(),
        })
    }

    fn revoke(number: u32) -> Command {
        let (id, principal) = (format!("token-{number}"), "test".into());
        Command::RevokeToken(RevokeToken { id, principal })
    }

    async fn until(replicated: &ReplicatedState, disk: DiskState) {
        wait_for_async(&format!("{disk:?}"), TIMEOUT, async || {
            let status = replicated.raft_status();
            (status.disk == disk).then_some(()).ok_or_else(|| format!("{status:?}"))
        })
        .await;
    }

    #[tokio::test]
    async fn f8_full_disk_reserve_admits_only_finishing_commands_until_space_returns() {
        let (dir, disk) = (PathBuf::from("/data/raft"), SimDisk::new());
        let (group, peer) = (ClusterId(7), PeerId(1));
        let segment_bytes = 64 << 10;
        let founding = BootstrapConfig {
            cluster_id: group,
            peer,
            generation: 1,
            voters: vec![peer],
            segment_bytes,
        };
        runyard_consensus::init(&dir, &disk, &founding).expect("founded");
        let published = PublishedState::new();
        let config = RaftConfig {
            segment_bytes,
            max_entry_bytes: 16 << 10,
            ..RaftConfig::new(dir, group, peer)
        };
        let machine = RaftStateMachine::new(Arc::clone(&published));
        let handle = runyard_consensus::start(config, Arc::new(disk.clone()), machine);
        let handle = handle.expect("started");
        assert!(handle.wait_ready(scaled_timeout(TIMEOUT)));
        let replicated = ReplicatedState::new(handle, published);
        wait_for_async("the next segment", TIMEOUT, async || {
            disk.bytes("/data/raft/reserve.log".as_ref()).map_err(|error| error.to_string())
        })
        .await;

        // Fill the disk, so that the last segment can be started but the one after it cannot be
        // allocated.
        disk.set_capacity(Some(disk.used_bytes()));
        let mut created_count = 0;
        let denied = loop {
            match replicated.propose(create(created_count)).await {
                Ok(_) => created_count += 1,
                Err(denied) => break denied,
            }
            if disk.bytes("/data/raft/0000000000000002.log".as_ref()).is_ok() {
                until(&replicated, DiskState::Reserve).await;
            }
        };
        assert!(matches!(denied, ProposalError::DiskFull { reserve: true, .. }), "{denied:?}");
        let status = super::proposal_status(denied);
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        for part in ["/data/raft", "only changes that end work", "free some disk space"] {
            assert!(status.message().contains(part), "`{part}` is missing in {}", status.message());
        }
        // Commands that end or remove something are accepted until the reserve is used up.
        assert_eq!(replicated.raft_status().disk, DiskState::Reserve);
        let mut ended = 0;
        let denied = loop {
            match replicated.propose(revoke(ended)).await {
                Ok(_) => ended += 1,
                Err(ProposalError::Refused(_)) if ended < 10_000 => ended += 1,
                Err(denied) => break denied,
            }
        };
        assert!(ended > 10, "{ended} ends went into the reserve");
        assert!(matches!(denied, ProposalError::DiskFull { reserve: false, .. }), "{denied:?}");
        let status = super::proposal_status(denied);
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(status.message().contains("the state is read-only"), "{}", status.message());
        // Reads still work, and writes resume once there is space.
        replicated.linearizable_view().await.expect("a read");
        disk.set_capacity(None);
        until(&replicated, DiskState::Ready).await;
        replicated.propose(create(created_count)).await.expect("there is room again");
    }

    #[tokio::test]
    async fn panic_in_blocking_task_keeps_its_message() {
        let joined = runyard_transport::task::blocking::<()>(|| panic!("index out of range")).await;
        let status = joined.map_err(task_failed("plan the run")).expect_err("the task panicked");
        assert_eq!(status.code(), tonic::Code::Internal);
        assert!(status.message().starts_with("failed to plan the run: "), "{status}");
        assert!(status.message().contains("index out of range"), "{status}");
    }

    #[test]
    fn unexpected_reply_is_named_in_the_status() {
        let status = unexpected_reply("submit the run", &CommandReply::Version(7));
        assert_eq!(status.code(), tonic::Code::Internal);
        assert!(status.message().starts_with("failed to submit the run: "), "{status}");
        assert!(status.message().ends_with("Version(7)"), "{status}");
    }
}
