//! The WAL thread. It batches all pending writes into one record and one fsync (group commit).
//!
//! It also keeps the *reserve* ready: a preallocated file that becomes the next segment.

use std::{
    collections::VecDeque,
    io,
    time::{Duration, Instant},
};

use super::{
    driver::{DriverHandle, DriverMessage},
    helper::{HelperPanicked, HelperThread},
    inbox::Inbox,
};
use crate::{
    config::WriteHook,
    core::{LogWrite, RaftInput},
    error::FatalError,
    log::{self, AppendError, ReserveState, WalItem, WalWriter},
    snapshot,
};

pub(super) enum LogThreadMessage {
    Write(LogWrite),
    ReserveAllocated(io::Result<()>),
}

/// Interval between attempts to allocate a segment on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct LogThread<R: Send + 'static> {
    pub(super) log: WalWriter,
    pub(super) inbox: Inbox<LogThreadMessage>,
    pub(super) driver: DriverHandle<R>,
    /// Items that are not written yet. They stay here while the WAL has no space.
    pub(super) held_items: VecDeque<WalItem>,
    /// Number of the last write whose items are in `held_items`.
    pub(super) last_held_write: u64,
    pub(super) reserve_thread: Option<HelperThread>,
    /// Whether the last attempt to allocate the reserve segment found the disk full.
    pub(super) is_disk_full: bool,
    pub(super) retry_at: Option<Instant>,
    pub(super) on_write: Option<WriteHook>,
}

impl<R: Send + 'static> LogThread<R> {
    pub(super) fn new(
        log: WalWriter,
        inbox: Inbox<LogThreadMessage>,
        driver: DriverHandle<R>,
        on_write: Option<WriteHook>,
    ) -> Self {
        Self {
            log,
            inbox,
            driver,
            held_items: VecDeque::new(),
            last_held_write: 0,
            reserve_thread: None,
            is_disk_full: false,
            retry_at: None,
            on_write,
        }
    }

    /// Runs until the inbox is closed and everything that fits on disk is written.
    pub(super) fn run(mut self) -> Result<(), FatalError> {
        self.start_reserve_allocation();
        while let Some(messages) = self.inbox.wait_and_take_all(self.retry_at) {
            if self.retry_at.is_some_and(|at| Instant::now() >= at) {
                self.retry_at = None;
                self.start_reserve_allocation();
            }

            for message in messages {
                match message {
                    LogThreadMessage::Write(write) => {
                        self.last_held_write = write.number;
                        self.held_items.extend(write.items);
                    }
                    LogThreadMessage::ReserveAllocated(result) => {
                        self.handle_reserve_allocation(result)?
                    }
                }
            }
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), FatalError> {
        if !self.held_items.is_empty() {
            let records_snapshot =
                self.held_items.iter().any(|item| matches!(item, WalItem::Snapshot(_)));
            let started_at = Instant::now();
            match self.log.append(self.held_items.make_contiguous()) {
                Ok(()) => {
                    if let Some(hook) = &self.on_write {
                        hook(started_at.elapsed());
                    }
                    self.held_items.clear();
                    let synced =
                        DriverMessage::Input(RaftInput::Synced { write: self.last_held_write });
                    self.driver.enqueue_and_run([self.capacity_message(), synced]);
                }
                Err(AppendError::Fatal(fatal)) => return Err(fatal),
                Err(AppendError::NoSpace { written }) => {
                    self.held_items.drain(..written);
                    self.report_disk_space();
                }
            }

            if records_snapshot {
                self.compact()?;
            }
        }

        self.start_reserve_allocation();
        Ok(())
    }

    /// After a snapshot is recorded, deletes the segments and snapshot files that precede the
    /// previous snapshot.
    fn compact(&mut self) -> Result<(), FatalError> {
        let freed_space = self.log.compact()?;
        if freed_space {
            self.retry_at = None;
        }

        let snapshots = &self.log.metadata.snapshots;
        snapshot::prune(
            self.log.disk.as_ref(),
            &self.log.dir,
            snapshots,
            snapshot::PruneMode::UnrecordedAndOlder,
        )
        .map_err(|e| FatalError::new("tidying", &self.log.dir, e))?;

        if let Some(newest) = snapshots.last() {
            self.driver.enqueue(DriverMessage::SnapshotRecorded { index: newest.index });
        }
        Ok(())
    }

    /// Allocates the reserve segment on a helper thread, because zero-filling it is slow.
    fn start_reserve_allocation(&mut self) {
        if self.log.has_reserve || self.reserve_thread.is_some() || self.retry_at.is_some() {
            return;
        }

        let disk = self.log.disk.clone();
        let dir = self.log.dir.clone();
        let bytes = self.log.segment_bytes;
        let inbox = self.inbox.clone();
        let allocate = move || log::create_reserve_segment(disk.as_ref(), &dir, bytes);
        let on_done = move |result: Result<io::Result<()>, HelperPanicked>| {
            let result = result.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
            inbox.push(LogThreadMessage::ReserveAllocated(result));
        };

        match HelperThread::spawn("log-reserve", allocate, on_done) {
            Ok(helper) => self.reserve_thread = Some(helper),
            Err(error) => {
                tracing::warn!(%error, "failed to spawn thread to allocate the next WAL segment; will retry");
                self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
            }
        }
    }

    fn handle_reserve_allocation(&mut self, result: io::Result<()>) -> Result<(), FatalError> {
        self.reserve_thread = None;
        match result {
            Ok(()) => {
                self.log.has_reserve = true;
                self.is_disk_full = false;
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::error!(dir = %self.log.dir.display(), "failed to allocate the next WAL segment: disk is full");
                self.is_disk_full = true;
                self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
            }
            Err(error) => {
                return Err(FatalError::new("creating a segment in", &self.log.dir, error));
            }
        }

        self.report_disk_space();
        Ok(())
    }

    fn report_disk_space(&self) {
        self.driver.enqueue(self.capacity_message());
    }

    fn capacity_message(&self) -> DriverMessage<R> {
        let mut capacity = self.log.capacity();
        // The writer reports any missing reserve segment as `DiskFull`.
        if capacity.reserve == ReserveState::DiskFull && !self.is_disk_full {
            capacity.reserve = ReserveState::Allocating;
        }

        // While pending items cannot be written, no new proposals may be admitted.
        let is_wal_blocked = self.is_disk_full && !self.held_items.is_empty();
        DriverMessage::Capacity { capacity, is_wal_blocked }
    }
}
