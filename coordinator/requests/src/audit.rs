//! The audit log: who sent which request, from where, and with what result, as JSON lines in this coordinator's directory.
//!
//! It records changes, reads of secret data, and refusals. Changes are also durable as events in the replicated state;
//! a power cut may lose the last lines here.

mod bucket_copies;
mod deduplicator;
mod files;
pub mod pending_record;
mod redact;
pub mod shared_copies;
pub mod stream;
pub mod surviving;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use runyard_support::wall_ms;
use runyard_types::states::AuditResult;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::deduplicator::AuditDeduplicator;
use self::files::AuditFileWriter;

/// Capacity of the write queue. Records that overflow it are dropped, and their number is recorded.
const QUEUE_CAPACITY: usize = 4_096;
/// Records that arrive within this time are written as one batch. They may be lost if the
/// coordinator is killed.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// One line of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditRecord {
    pub at_ms: u64,
    /// Empty if the caller is unknown.
    pub user: String,
    /// The token's ID.
    pub token: String,
    pub address: String,
    /// The name of the RPC or HTTP route.
    pub call: String,
    pub project: String,
    /// The object of the request, as the caller named it.
    pub subject: String,
    /// `ok`, `refused`, `failed`, or `left` if the caller did not wait for the response.
    pub result: String,
    /// The error, if any, and request details other than the subject.
    pub message: String,
    /// A unique ID for this record.
    pub request: String,
    /// Number of requests that this record stands for; more than 1 after deduplication.
    pub times: u32,
}

/// A filter on audit records. Empty fields match everything.
#[derive(Debug, Clone, Default)]
pub struct AuditQuery {
    pub since_ms: u64,
    pub until_ms: u64,
    pub user: String,
    pub address: String,
    /// Case-insensitive substring of the RPC name.
    pub call: String,
    pub project: String,
    /// Case-insensitive substring of the subject.
    pub subject: String,
    pub result: String,
}

impl AuditQuery {
    fn matches(&self, record: &AuditRecord) -> bool {
        let equals = |filter: &str, value: &str| filter.is_empty() || filter == value;
        let contains = |filter: &str, value: &str| {
            value.to_ascii_lowercase().contains(&filter.to_ascii_lowercase())
        };
        (self.since_ms..=self.last_ms()).contains(&record.at_ms)
            && equals(&self.user, &record.user)
            && equals(&self.address, &record.address)
            && equals(&self.project, &record.project)
            && equals(&self.result, &record.result)
            && contains(&self.call, &record.call)
            && contains(&self.subject, &record.subject)
    }

    fn last_ms(&self) -> u64 {
        if self.until_ms == 0 { u64::MAX } else { self.until_ms }
    }
}

/// This coordinator's audit log, written by a background thread.
#[derive(Debug)]
pub struct AuditLog {
    dir: PathBuf,
    /// The write queue; `None` after shutdown.
    sender: Mutex<Option<SyncSender<AuditRecord>>>,
    /// Number of records dropped because the queue was full.
    dropped_count: std::sync::Arc<AtomicU32>,
    /// Signalled after each write.
    written: watch::Receiver<()>,
    writer: Option<JoinHandle<()>>,
}

impl AuditLog {
    /// Starts the writer thread. `dir` is created when the first record is written.
    pub fn open(dir: PathBuf) -> std::io::Result<Self> {
        let (sender, receiver) = sync_channel(QUEUE_CAPACITY);
        let dropped_count = std::sync::Arc::<AtomicU32>::default();
        let files = AuditFileWriter::new(dir.clone());
        let writer_dropped_count = std::sync::Arc::clone(&dropped_count);
        let (written_sender, written) = watch::channel(());

        let writer = std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || run_writer(files, &receiver, &writer_dropped_count, &written_sender))?;
        Ok(Self {
            dir,
            sender: Mutex::new(Some(sender)),
            dropped_count,
            written,
            writer: Some(writer),
        })
    }

    /// Queues a record for writing. Never blocks on the disk.
    pub fn record(&self, record: AuditRecord) {
        let sender = self.sender.lock().unwrap_or_else(PoisonError::into_inner);
        if sender.as_ref().is_none_or(|sender| sender.try_send(record).is_err()) {
            self.dropped_count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the directory of the audit files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Passes each record in `dir` that matches `query` to `visit`, oldest first, until it returns
/// `false`.
pub fn read(
    dir: &Path,
    query: &AuditQuery,
    mut visit: impl FnMut(AuditRecord) -> bool,
) -> std::io::Result<()> {
    let visit_matching = |record| !query.matches(&record) || visit(record);
    files::read(dir, query.since_ms..=query.last_ms(), visit_matching)
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Flush queued records before the process exits.
        if let Some(Err(_)) = self.writer.take().map(JoinHandle::join) {
            tracing::error!("audit log writer panicked");
        }
    }
}

fn run_writer(
    mut files: AuditFileWriter,
    receiver: &Receiver<AuditRecord>,
    dropped_count: &AtomicU32,
    written_sender: &watch::Sender<()>,
) {
    let mut deduplicator = AuditDeduplicator::default();
    loop {
        let first_record = match deduplicator.next_expiry() {
            None => receiver.recv().map_err(RecvTimeoutError::from),
            Some(expiry) => receiver.recv_timeout(expiry.saturating_duration_since(Instant::now())),
        };
        let is_closed = matches!(first_record, Err(RecvTimeoutError::Disconnected));
        if first_record.is_ok() {
            // Collect a batch. Senders need not wake this thread in the meantime.
            std::thread::sleep(BATCH_INTERVAL);
        }

        let now = Instant::now();
        let batch = first_record.into_iter().chain(receiver.try_iter().take(QUEUE_CAPACITY));
        let mut records: Vec<AuditRecord> =
            batch.filter_map(|record| deduplicator.filter_duplicate(record, now)).collect();
        records.extend(if is_closed {
            deduplicator.drain_all()
        } else {
            deduplicator.drain_expired(now)
        });

        let dropped = dropped_count.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            records.push(AuditRecord {
                at_ms: wall_ms(),
                result: AuditResult::Failed.into(),
                message: runyard_types::FrozenText::AuditRecordsDropped.to_string(),
                times: dropped,
                ..AuditRecord::default()
            });
        }

        files.write(&records);
        written_sender.send_replace(());
        if is_closed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(user: &str, call: &str, result: &str) -> AuditRecord {
        AuditRecord {
            at_ms: wall_ms(),
            user: user.into(),
            call: call.into(),
            result: result.into(),
            times: 1,
            ..AuditRecord::default()
        }
    }

    #[test]
    fn audit_records_survive_reopen_and_are_searchable() {
        let dir = tempfile::tempdir().expect("a folder");
        let open = || AuditLog::open(dir.path().join("audit")).expect("a thread");
        let audit = open();
        let all = [
            AuditRecord { subject: "Eve".into(), ..record("ada", "Fleet/SetUser", "ok") },
            AuditRecord { project: "vision".into(), ..record("bob", "Runs/Submit", "ok") },
            AuditRecord { address: "10.0.0.7".into(), ..record("bob", "Fleet/SetUser", "refused") },
        ];
        all.iter().for_each(|record| audit.record(record.clone()));
        drop(audit);
        let audit = open();
        audit.record(record("ada", "Fleet/Backup", "ok"));
        drop(audit);
        let found = |query: AuditQuery| {
            let mut found = Vec::new();
            read(&dir.path().join("audit"), &query, |record| {
                found.push(format!("{} {}", record.user, record.call));
                true
            })
            .expect("it is read");
            found
        };
        assert_eq!(found(AuditQuery::default()).len(), 4);
        let by = |user: &str, call: &str, result: &str| {
            let (user, call, result) = (user.into(), call.into(), result.into());
            found(AuditQuery { user, call, result, ..AuditQuery::default() })
        };
        assert_eq!(by("bob", "", ""), ["bob Runs/Submit", "bob Fleet/SetUser"]);
        assert_eq!(by("", "setuser", "refused"), ["bob Fleet/SetUser"]);
        assert_eq!(by("eve", "", ""), [""; 0]);
        assert_eq!(found(AuditQuery { since_ms: u64::MAX, ..AuditQuery::default() }), [""; 0]);
        assert_eq!(found(AuditQuery { until_ms: 1, ..AuditQuery::default() }), [""; 0]);
        let now = AuditQuery { until_ms: wall_ms(), ..AuditQuery::default() };
        assert_eq!(found(now).len(), 4);
        assert_eq!(
            found(AuditQuery { subject: "eve".into(), ..AuditQuery::default() }),
            ["ada Fleet/SetUser"]
        );
        let from = |ip: &str| found(AuditQuery { address: ip.into(), ..AuditQuery::default() });
        assert_eq!((from("10.0.0.7"), from("10.0.0").len()), (vec!["bob Fleet/SetUser".into()], 0));
        let project =
            |name: &str| found(AuditQuery { project: name.into(), ..AuditQuery::default() });
        assert_eq!((project("vision"), project("vis").len()), (vec!["bob Runs/Submit".into()], 0));
    }
}
