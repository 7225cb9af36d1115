//! A running peer, as others hold it.

use std::{
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    thread::{self, JoinHandle},
    time::Duration,
};

use super::{
    apply_thread::{ApplyMessage, ApplyThread},
    combiner::WorkerPanicked,
    driver::{DriverHandle, DriverMessage, PendingRequests, RaftDriver},
    inbox::Inbox,
    log_thread::{LogThread, LogThreadMessage},
    pending::{
        ChangeCallback, InflightLimiter, PendingChange, PendingProposal, PendingRead,
        ProposeCallback, ReadCallback,
    },
    status::{RaftStatus, SharedStatus},
};
use crate::{
    applier::Applier,
    bootstrap::{self, LoadedPeer},
    config::{FatalHook, RaftConfig},
    core::{MembershipChange, RaftCore, RaftInput},
    disk::{DirLock, Disk},
    disk_admission,
    error::{FatalError, ProposeError, StartError},
    ids::PeerId,
    machine::StateMachine,
    snapshot::SnapshotMeta,
    snapshot_transfer::SnapshotFile,
};

/// A running peer. Dropping it is a [`shutdown`](Self::shutdown).
#[derive(Debug)]
pub struct RaftHandle<R: Send + 'static> {
    raft: DriverHandle<R>,
    log: Inbox<LogThreadMessage>,
    apply: Inbox<ApplyMessage<R>>,
    board: SharedStatus,
    inflight: Arc<InflightLimiter>,
    limits: (usize, usize),
    max_entry_bytes: usize,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Until it is stopped.
    work: Mutex<Option<PeerThreads>>,
}

#[derive(Debug)]
struct PeerThreads {
    /// Keeps raft's clock, and ends only between two steps.
    raft: Option<JoinHandle<()>>,
    /// Those that write to the directory.
    writers: Vec<JoinHandle<()>>,
    /// Each of these holds it as well, until it is gone.
    lock: Arc<dyn DirLock>,
}

impl PeerThreads {
    fn begin<S: StateMachine>(
        &mut self,
        end: &FatalCallback,
        (raft, driver): (DriverHandle<S::Reply>, RaftDriver<S::Reply>),
        log: LogThread<S::Reply>,
        apply: ApplyThread<S>,
    ) -> io::Result<()> {
        let serve =
            move || raft.serve(driver).map_err(|WorkerPanicked| panicked("a step of the core"));
        self.raft = Some(spawn("raft", end.clone(), serve)?);
        self.begin_writer("raft-log", end, move || log.run())?;
        self.begin_writer("raft-apply", end, move || apply.run())
    }

    fn begin_writer(
        &mut self,
        name: &'static str,
        end: &FatalCallback,
        body: impl FnOnce() -> Result<(), FatalError> + Send + 'static,
    ) -> io::Result<()> {
        let lock = self.lock.clone();
        let holding = move || {
            let _lock = lock;
            body()
        };
        self.writers.push(spawn(name, end.clone(), holding)?);
        Ok(())
    }
}

/// Starts the peer whose data is in the configured directory; `machine` is in its initial state.
///
/// When this returns, the newest snapshot is restored and the peer runs. The entries behind the
/// snapshot are applied at once; [`RaftHandle::wait_ready`] tells when.
///
/// # Errors
///
/// If the directory is empty, in use, somebody else's or damaged, or the disk refuses. Each error
/// names the file and the remedy. No damaged file is changed.
pub fn start<S: StateMachine>(
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    mut machine: S,
) -> Result<RaftHandle<S::Reply>, StartError> {
    let LoadedPeer { identity, log, boot, snapshot, notes, lock } =
        bootstrap::find(&config, &disk)?;
    let mut snapshot_index = 0;
    if let Some((mark, bytes)) = snapshot {
        snapshot_index = mark.index;
        machine.restore(&bytes).map_err(|source| StartError::Restore {
            file: config.dir.join(mark.file_name()),
            source,
        })?;
    }
    let commit = boot.commit;
    let applier = Applier::new(machine, &boot);
    let core = RaftCore::new(config.core(identity.incarnation), boot)?;
    let status = core.status();
    // Alone, all that is in the log is committed with the first entry of the new term.
    let ready_at = if core.needs_ticks() { commit } else { status.last_index };
    let board = SharedStatus::new(RaftStatus {
        identity,
        role: status.role,
        term: status.term,
        durable_term: status.durable_term,
        leader: status.leader,
        commit: status.commit,
        applied: status.applied,
        last_index: status.last_index,
        last_durable: status.last_durable,
        snapshot_index,
        disk: disk_admission::state(log.room(), 0, config.segment_bytes),
        members: status.members,
        ready: false,
        stopped: false,
        notes,
    });

    let (raft, log_inbox, apply_inbox) = (DriverHandle::new(), Inbox::new(), Inbox::new());
    let driver = RaftDriver {
        core,
        own: raft.clone(),
        log: log_inbox.clone(),
        apply: apply_inbox.clone(),
        board: board.clone(),
        config: config.clone(),
        disk: disk.clone(),
        room: log.room(),
        ready_at,
        state: PendingRequests::new(),
    };
    let on_write = config.on_write.clone();
    let log = LogThread::new(log, log_inbox.clone(), raft.clone(), on_write);
    let apply = ApplyThread {
        applier,
        inbox: apply_inbox.clone(),
        raft: raft.clone(),
        disk: disk.clone(),
        config: config.clone(),
        reads: BTreeMap::new(),
        ready_at,
        saving: None,
        save_again_at: None,
    };
    let handle = RaftHandle {
        raft: raft.clone(),
        log: log_inbox,
        apply: apply_inbox,
        board,
        inflight: Arc::default(),
        limits: (config.max_proposals, config.max_proposals_bytes),
        max_entry_bytes: config.max_entry_bytes,
        disk,
        dir: config.dir.clone(),
        work: Mutex::new(None),
    };
    let end = handle.end(&config.on_fatal);
    let mut work = PeerThreads { raft: None, writers: Vec::new(), lock: lock.into() };
    let spawned = work.begin(&end, (raft, driver), log, apply);
    // Those that did begin end with the handle.
    *handle.work.lock().unwrap_or_else(PoisonError::into_inner) = Some(work);
    spawned.map_err(|source| StartError::Io {
        what: "starting threads for",
        path: config.dir,
        source,
    })?;
    Ok(handle)
}

impl<R: Send + 'static> RaftHandle<R> {
    /// Puts `data` into the group's log. `done` gets the state machine's reply once the entry is
    /// durable, committed and applied, or why there is none. Never blocks, but may
    /// step the core: the caller holds no lock that anybody's answer, a hook or the transport needs.
    pub fn propose(&self, data: Vec<u8>, done: ProposeCallback<R>) {
        if data.is_empty() || data.len() > self.max_entry_bytes {
            let (bytes, limit) = (data.len(), self.max_entry_bytes);
            return done(Err(ProposeError::TooLarge { bytes, limit }));
        }
        match PendingProposal::admit(&self.inflight, data.len(), self.limits, done) {
            Ok(pending) => self.raft.bring([DriverMessage::Propose { data, pending }]),
            Err(done) => done(Err(ProposeError::Busy)),
        }
    }

    /// Calls `done` with the applied index once a read of the state machine sees every write that
    /// was acknowledged before this call.
    pub fn read_index(&self, done: ReadCallback) {
        // Those that come together share one question to the group.
        self.raft.leave(DriverMessage::Read { pending: PendingRead::new(done) });
    }

    /// Changes the group's members by one peer. `done` gets the members since, once the change is committed.
    /// Only the leader can, and one change at a time: [`ProposeError::Busy`] means that another one is under
    /// way or so new that some peers may not know of it.
    pub fn change_members(&self, change: MembershipChange, done: ChangeCallback) {
        self.raft.leave(DriverMessage::Change { change, pending: PendingChange::new(done) });
    }

    /// Lets another peer lead, if this one does and another can.
    pub fn hand_over(&self) {
        self.raft.leave(DriverMessage::Input(RaftInput::HandOver));
    }

    /// Lets that peer lead, if this one does and that one can: it votes, is heard, and catches up within a second.
    pub fn hand_over_to(&self, peer: PeerId) {
        self.raft.leave(DriverMessage::Input(RaftInput::HandOverTo(peer)));
    }

    /// Leaves leading to others, until it is told otherwise: this peer neither stands for election nor takes over. One
    /// that leads goes on until it [hands over](Self::hand_over).
    pub fn abstain(&self, abstains: bool) {
        self.raft.leave(DriverMessage::Input(RaftInput::Abstain(abstains)));
    }

    /// Whether two may vote while this peer leads, until it is told otherwise. Neither can be lost then; else a second one waits
    /// for a third, and of three of which one leaves only the leader votes.
    pub fn allow_two(&self, allows: bool) {
        self.raft.leave(DriverMessage::Input(RaftInput::AllowTwo(allows)));
    }

    /// Where what comes from other peers goes in.
    pub fn inlet(&self) -> RaftInputSender {
        let raft = self.raft.clone();
        RaftInputSender(Arc::new(move |input| match input {
            RaftInput::Message(_) => raft.bring([DriverMessage::Input(input)]),
            _ => raft.leave(DriverMessage::Input(input)),
        }))
    }

    /// The snapshot of this peer that another one was told of. Reads all of it, to verify it.
    ///
    /// # Errors
    ///
    /// If it is no longer here, or damaged: the other peer will be told of another one.
    pub fn snapshot_file(&self, mark: &SnapshotMeta) -> io::Result<SnapshotFile> {
        SnapshotFile::open(self.disk.as_ref(), &self.dir, mark).inspect_err(|error| {
            tracing::warn!(dir = %self.dir.display(), %error, "a snapshot cannot be handed on");
            self.raft.leave(DriverMessage::Input(RaftInput::SnapshotDamaged { index: mark.index }));
        })
    }

    /// Where this peer stands.
    pub fn status(&self) -> RaftStatus {
        self.board.get()
    }

    /// Where its log and snapshots are.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Waits until all that was in the log at the start is applied; `false` after the timeout or
    /// if the peer stopped.
    pub fn wait_ready(&self, timeout: Duration) -> bool {
        self.board.wait_ready(timeout)
    }

    /// Takes a snapshot soon, unless nothing happened since the last.
    pub fn snapshot_now(&self) {
        self.apply.push(ApplyMessage::SnapshotNow { anew: false });
    }

    /// Stops in order: what was handed to the log is written. Whoever still waits is answered
    /// `Stopped`. The directory is free when this returns, unless one of this peer's answers was the
    /// last to hold on to it: then, once that is done.
    pub fn shutdown(&self) {
        self.raft.close();
        self.log.close();
        self.apply.close();
        let mut work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(PeerThreads { raft, writers, lock }) = work.take() else { return };
        // An answer that was the last to hold on to this peer runs on one of them, or within a step.
        let (own, raft) = (thread::current().id(), raft.filter(|_| !self.raft.is_here()));
        for thread in raft.into_iter().chain(writers).filter(|thread| thread.thread().id() != own) {
            // A panic was reported by the thread's own end.
            let _ = thread.join();
        }
        self.board.update(|status| status.stopped = true);
        drop(lock);
    }

    /// What a thread does with its error: stop all of this peer, then call the hook, once.
    fn end(&self, hook: &FatalHook) -> FatalCallback {
        let (raft, log, apply) = (self.raft.clone(), self.log.clone(), self.apply.clone());
        let (board, hook) = (self.board.clone(), hook.clone());
        let first = Mutex::new(true);
        Arc::new(move |fatal: &FatalError| {
            let mut first = first.lock().unwrap_or_else(PoisonError::into_inner);
            if std::mem::take(&mut *first) {
                hook(fatal);
            }
            raft.close();
            log.close();
            apply.close();
            board.update(|status| status.stopped = true);
        })
    }
}

impl<R: Send + 'static> Drop for RaftHandle<R> {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// The way into a peer for whoever carries messages. It does not keep the peer running; once that has stopped,
/// what is put in is dropped.
#[derive(Clone)]
pub struct RaftInputSender(Arc<dyn Fn(RaftInput) + Send + Sync>);

impl fmt::Debug for RaftInputSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftInputSender").finish_non_exhaustive()
    }
}

impl RaftInputSender {
    /// Takes in another peer's message. Garbled ones are dropped. It may step the core: the caller holds no lock that anybody's
    /// answer, a hook or the transport needs.
    pub fn receive(&self, message: Vec<u8>) {
        (self.0)(RaftInput::Message(message));
    }

    /// The last message to this peer could not be delivered.
    pub fn unreachable(&self, peer: PeerId) {
        (self.0)(RaftInput::Unreachable(peer));
    }

    /// The process of this peer has ended: nobody listens any more where it did. If it led, it is not waited for.
    pub fn gone(&self, peer: PeerId) {
        (self.0)(RaftInput::Gone(peer));
    }

    /// Says what became of the snapshot that a message to this peer named; said again, it changes nothing.
    pub fn snapshot_sent(&self, to: PeerId, arrived: bool) {
        (self.0)(RaftInput::SnapshotSent { to, arrived });
    }
}

type FatalCallback = Arc<dyn Fn(&FatalError) + Send + Sync>;

fn panicked(what: &str) -> FatalError {
    FatalError::Broken(format!("{what} panicked; see the message above"))
}

fn spawn(
    name: &'static str,
    end: FatalCallback,
    body: impl FnOnce() -> Result<(), FatalError> + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.into()).spawn(move || {
        // A panic on one thread must not leave the others waiting for ever.
        let result = catch_unwind(AssertUnwindSafe(body))
            .unwrap_or_else(|_| Err(panicked(&format!("the thread {name}"))));
        if let Err(fatal) = result {
            end(&fatal);
        }
    })
}
