//! The WAL thread. It batches all pending writes into one record and one fsync (group commit).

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
    ReserveMade(io::Result<()>),
}

/// Interval between attempts to allocate a segment on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct LogThread<R: Send + 'static> {
    pub(super) log: WalWriter,
    pub(super) inbox: Inbox<LogThreadMessage>,
    pub(super) raft: DriverHandle<R>,
    pub(super) held: VecDeque<WalItem>,
    /// Number of the last write whose items are in `held`.
    pub(super) held_to: u64,
    pub(super) making_reserve: Option<HelperThread>,
    /// Whether the last attempt to allocate the reserve segment found the disk full.
    pub(super) refused: bool,
    pub(super) retry_at: Option<Instant>,
    pub(super) on_write: Option<WriteHook>,
}

impl<R: Send + 'static> LogThread<R> {
    pub(super) fn new(
        log: WalWriter,
        inbox: Inbox<LogThreadMessage>,
        raft: DriverHandle<R>,
        on_write: Option<WriteHook>,
    ) -> Self {
        let (held, held_to) = (VecDeque::new(), 0);
        Self {
            log,
            inbox,
            raft,
            held,
            held_to,
            making_reserve: None,
            refused: false,
            retry_at: None,
            on_write,
        }
    }

    /// Runs until the inbox is closed and everything that fits on disk is written.
    pub(super) fn run(mut self) -> Result<(), FatalError> {
        self.make_reserve();
        while let Some(work) = self.inbox.take(self.retry_at) {
            if self.retry_at.is_some_and(|at| Instant::now() >= at) {
                self.retry_at = None;
                self.make_reserve();
            }
            for item in work {
                match item {
                    LogThreadMessage::Write(write) => {
                        self.held_to = write.number;
                        self.held.extend(write.items);
                    }
                    LogThreadMessage::ReserveMade(made) => self.handle_reserve_allocation(made)?,
                }
            }
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), FatalError> {
        if !self.held.is_empty() {
            let named = self.held.iter().any(|item| matches!(item, WalItem::Snapshot(_)));
            let begun = Instant::now();
            match self.log.append(self.held.make_contiguous()) {
                Ok(()) => {
                    if let Some(hook) = &self.on_write {
                        hook(begun.elapsed());
                    }
                    self.held.clear();
                    let synced = DriverMessage::Input(RaftInput::Synced { write: self.held_to });
                    self.raft.bring([self.room(), synced]);
                }
                Err(AppendError::Fatal(fatal)) => return Err(fatal),
                Err(AppendError::NoRoom { written }) => {
                    self.held.drain(..written);
                    self.report_disk_space();
                }
            }
            if named {
                self.tidy()?;
            }
        }
        self.make_reserve();
        Ok(())
    }

    /// After a snapshot is recorded, deletes the segments and snapshot files that precede the
    /// previous snapshot.
    fn tidy(&mut self) -> Result<(), FatalError> {
        if self.log.cut()? {
            self.retry_at = None;
        }
        let snapshots = &self.log.head.snapshots;
        snapshot::prune(
            self.log.disk.as_ref(),
            &self.log.dir,
            snapshots,
            snapshot::PruneMode::Older,
        )
        .map_err(|e| FatalError::new("tidying", &self.log.dir, e))?;
        if let Some(newest) = snapshots.last() {
            self.raft.leave(DriverMessage::Named { index: newest.index });
        }
        Ok(())
    }

    /// Allocates the reserve segment on a helper thread, because zero-filling it is slow.
    fn make_reserve(&mut self) {
        if self.log.reserve || self.making_reserve.is_some() || self.retry_at.is_some() {
            return;
        }
        let (disk, dir) = (self.log.disk.clone(), self.log.dir.clone());
        let (bytes, inbox) = (self.log.segment_bytes, self.inbox.clone());
        let make = move || log::make_reserve(disk.as_ref(), &dir, bytes);
        let done = move |made: Result<io::Result<()>, HelperPanicked>| {
            let made = made.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
            inbox.push(LogThreadMessage::ReserveMade(made));
        };
        match HelperThread::spawn("log-reserve", make, done) {
            Ok(helper) => self.making_reserve = Some(helper),
            Err(error) => {
                tracing::warn!(%error, "failed to spawn thread to allocate the next WAL segment; will retry");
                self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
            }
        }
    }

    fn handle_reserve_allocation(&mut self, made: io::Result<()>) -> Result<(), FatalError> {
        self.making_reserve = None;
        match made {
            Ok(()) => (self.log.reserve, self.refused) = (true, false),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::error!(dir = %self.log.dir.display(), "failed to allocate the next WAL segment: disk is full");
                self.refused = true;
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
        self.raft.leave(self.room());
    }

    fn room(&self) -> DriverMessage<R> {
        let mut room = self.log.room();
        if room.reserve == ReserveState::Refused && !self.refused {
            room.reserve = ReserveState::Making;
        }
        // While pending items cannot be written, no new proposals may be admitted.
        let stuck = self.refused && !self.held.is_empty();
        DriverMessage::Room { room, stuck }
    }
}
