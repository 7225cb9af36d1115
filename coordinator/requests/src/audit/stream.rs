//! Streams the audit records of one directory to a gRPC client.

use std::collections::VecDeque;
use std::path::Path;

use runyard_proto::v1::{AuditEntry, AuditRequest};
use runyard_transport::task::blocking;
use tokio::sync::mpsc;
use tonic::Status;

use super::shared_copies::AuditLocation;
use super::{AuditQuery, AuditRecord};

/// Number of entries buffered for a slow reader.
pub const BUFFERED_ENTRIES_MAX: usize = 256;
/// Maximum `limit` when requesting the newest entries, which are all held in memory.
const NEWEST_MAX: u32 = 100_000;

pub type AuditEntryReceiver = mpsc::Receiver<Result<AuditEntry, Status>>;

/// Streams the matching audit records of coordinator `peer` from its own log in `dir`.
pub fn stream_dir(
    dir: &Path,
    peer: u64,
    request: &AuditRequest,
) -> Result<AuditEntryReceiver, Status> {
    stream_location(AuditLocation::Folder(dir.to_owned()), peer, request)
}

/// Streams the matching audit records of coordinator `peer` from its own log or a mirror.
pub fn stream_location(
    location: AuditLocation,
    peer: u64,
    request: &AuditRequest,
) -> Result<AuditEntryReceiver, Status> {
    let AuditRequest { since_ms, until_ms, user, address, call, subject, result, limit, .. } =
        request.clone();
    if limit > NEWEST_MAX {
        return Err(Status::invalid_argument(format!(
            "the limit must be at most {NEWEST_MAX}; omit it to get all entries"
        )));
    }

    let (sender, receiver) = mpsc::channel(BUFFERED_ENTRIES_MAX);
    let project = request.in_project.clone();
    let query = AuditQuery { since_ms, until_ms, user, address, call, project, subject, result };

    drop(blocking(move || {
        let send_record = |record| sender.blocking_send(Ok(to_entry(record, peer))).is_ok();
        let read_result = match limit as usize {
            0 => location.read(&query, send_record),
            limit => {
                let mut newest = VecDeque::with_capacity(limit.min(1_000));
                let read_result = location.read(&query, |record| {
                    if newest.len() == limit {
                        newest.pop_front();
                    }
                    newest.push_back(record);
                    !sender.is_closed()
                });
                let _ = newest.into_iter().all(send_record);
                read_result
            }
        };
        if let Err(error) = read_result {
            let status = Status::internal(format!("failed to read the audit log: {error}"));
            let _ = sender.blocking_send(Err(status));
        }
    }));
    Ok(receiver)
}

fn to_entry(record: AuditRecord, peer: u64) -> AuditEntry {
    let AuditRecord { at_ms, user, token, address, call, project, subject, .. } = record;
    let AuditRecord { result, message, request, times, .. } = record;
    let peer = format!("{peer:016x}");
    AuditEntry {
        at_ms,
        user,
        token,
        address,
        call,
        project,
        subject,
        result,
        message,
        request,
        // The number of repeated requests that the record stands for.
        times,
        peer,
        // Set only in the placeholder for a coordinator whose entries are unavailable.
        missing: false,
    }
}
