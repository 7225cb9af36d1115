//! Starts a peer's threads and provides the public handle to the running peer.
//!
//! The *core* is the Raft logic, without I/O. The *driver* steps it with queued messages, one
//! *round* at a time, on the Raft thread or on a caller's.

use std::{
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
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
    disk_admission::{self, DiskState},
    error::{FatalError, ProposeError, StartError},
    ids::PeerId,
    machine::StateMachine,
    snapshot::SnapshotMeta,
    snapshot_transfer::SnapshotFile,
};

/// A handle to a running peer. Dropping it calls [`shutdown`](Self::shutdown).
#[derive(Debug)]
pub struct RaftHandle<R: Send + 'static> {
    driver: DriverHandle<R>,
    log_inbox: Inbox<LogThreadMessage>,
    apply_inbox: Inbox<ApplyMessage<R>>,
    shared_status: SharedStatus,
    inflight: Arc<InflightLimiter>,
    max_proposals: usize,
    max_proposals_bytes: usize,
    max_entry_bytes: usize,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The peer's threads. `None` after shutdown.
    threads: Mutex<Option<PeerThreads>>,
}

#[derive(Debug)]
struct PeerThreads {
    /// The thread that runs the Raft clock. It exits only between two steps.
    raft: Option<JoinHandle<()>>,
    /// The threads that write to the data directory.
    writers: Vec<JoinHandle<()>>,
    /// The directory lock. Each writer thread also holds it until it exits.
    lock: Arc<dyn DirLock>,
}

impl PeerThreads {
    fn spawn_all<S: StateMachine>(
        &mut self,
        on_fatal: &FatalCallback,
        raft: DriverHandle<S::Reply>,
        driver: RaftDriver<S::Reply>,
        log: LogThread<S::Reply>,
        apply: ApplyThread<S>,
    ) -> io::Result<()> {
        let serve =
            move || raft.serve(driver).map_err(|WorkerPanicked| panic_error("the Raft core"));
        self.raft = Some(spawn("raft", on_fatal.clone(), serve)?);
        self.spawn_writer_thread("raft-log", on_fatal, move || log.run())?;
        self.spawn_writer_thread("raft-apply", on_fatal, move || apply.run())
    }

    fn spawn_writer_thread(
        &mut self,
        name: &'static str,
        on_fatal: &FatalCallback,
        body: impl FnOnce() -> Result<(), FatalError> + Send + 'static,
    ) -> io::Result<()> {
        let lock = self.lock.clone();
        let run_with_lock = move || {
            let _lock = lock;
            body()
        };
        self.writers.push(spawn(name, on_fatal.clone(), run_with_lock)?);
        Ok(())
    }
}

/// Starts the peer whose data is in the configured directory. `machine` must be in its initial
/// state.
///
/// On return, the newest snapshot is restored and the peer is running. The entries after the
/// snapshot are replayed in the background. Use [`RaftHandle::wait_ready`] to wait for that.
///
/// # Errors
///
/// Fails if the directory is empty, locked, corrupt or owned by another peer, or on an I/O error.
/// Each error names the file and the remedy. Corrupt files are never modified.
pub fn start<S: StateMachine>(
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    mut machine: S,
) -> Result<RaftHandle<S::Reply>, StartError> {
    let LoadedPeer { identity, log, initial_state, snapshot, repair_notes, lock } =
        bootstrap::load_peer(&config, &disk)?;
    let mut snapshot_index = 0;
    if let Some((meta, bytes)) = snapshot {
        snapshot_index = meta.index;
        machine.restore(&bytes).map_err(|source| StartError::Restore {
            file: config.dir.join(meta.file_name()),
            source,
        })?;
        // If the snapshot covers the whole log, the peer is ready before it applies anything.
        machine.publish(meta.index);
    }

    let commit = initial_state.commit;
    let applier = Applier::new(machine, &initial_state);
    let core = RaftCore::new(config.core_config(identity.incarnation), initial_state)?;

    let status = core.status();
    // In a single-node cluster, the first entry of the new term commits the whole log.
    let ready_index = if core.needs_ticks() { commit } else { status.last_index };
    let queued_bytes = 0;
    let shared_status = SharedStatus::new(RaftStatus {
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
        disk: disk_admission::state(log.capacity(), queued_bytes, config.segment_bytes),
        members: status.members,
        ready: false,
        stopped: false,
        repair_notes,
    });

    let raft = DriverHandle::new();
    let log_inbox = Inbox::new();
    let apply_inbox = Inbox::new();
    let driver = RaftDriver {
        core,
        handle: raft.clone(),
        log_inbox: log_inbox.clone(),
        apply_inbox: apply_inbox.clone(),
        shared_status: shared_status.clone(),
        config: config.clone(),
        disk: disk.clone(),
        capacity: log.capacity(),
        ready_index,
        state: PendingRequests::new(),
    };
    let on_write = config.on_write.clone();
    let log = LogThread::new(log, log_inbox.clone(), raft.clone(), on_write);
    let apply = ApplyThread {
        applier,
        inbox: apply_inbox.clone(),
        driver: raft.clone(),
        disk: disk.clone(),
        config: config.clone(),
        reads: BTreeMap::new(),
        ready_index,
        snapshot_thread: None,
        snapshot_retry_at: None,
        final_snapshot: None,
    };

    let handle = RaftHandle {
        driver: raft.clone(),
        log_inbox,
        apply_inbox,
        shared_status,
        inflight: Arc::default(),
        max_proposals: config.max_proposals,
        max_proposals_bytes: config.max_proposals_bytes,
        max_entry_bytes: config.max_entry_bytes,
        disk,
        dir: config.dir.clone(),
        threads: Mutex::new(None),
    };

    let on_fatal = handle.fatal_callback(&config.on_fatal);
    let mut threads = PeerThreads { raft: None, writers: Vec::new(), lock: lock.into() };
    let spawned = threads.spawn_all(&on_fatal, raft, driver, log, apply);
    // Store the threads even if a spawn failed, so that dropping the handle stops those that
    // started.
    *handle.threads.lock().unwrap_or_else(PoisonError::into_inner) = Some(threads);
    spawned.map_err(|source| StartError::Io {
        operation: "starting threads for",
        path: config.dir,
        source,
    })?;
    Ok(handle)
}

impl<R: Send + 'static> RaftHandle<R> {
    /// Proposes appending `data` to the replicated log. `callback` receives the state machine's
    /// reply once the entry is durable, committed and applied, or else an error.
    ///
    /// Never blocks, but may step the core on the calling thread. The caller must not hold any lock
    /// needed by a completion callback, a hook or the transport.
    pub fn propose(&self, data: Vec<u8>, callback: ProposeCallback<R>) {
        self.propose_in_term(None, data, callback);
    }

    /// Proposes like [`Self::propose`], but fails with `NotLeader` if `term` is set and not
    /// current.
    pub fn propose_in_term(&self, term: Option<u64>, data: Vec<u8>, callback: ProposeCallback<R>) {
        if data.is_empty() || data.len() > self.max_entry_bytes {
            return callback(Err(ProposeError::TooLarge {
                bytes: data.len(),
                limit: self.max_entry_bytes,
            }));
        }

        let admission = PendingProposal::admit(
            &self.inflight,
            data.len(),
            self.max_proposals,
            self.max_proposals_bytes,
            callback,
        );
        match admission {
            Ok(pending) => {
                self.driver.enqueue_and_run([DriverMessage::Propose { data, term, pending }])
            }
            Err(callback) => callback(Err(ProposeError::Busy)),
        }
    }

    /// Starts a linearizable read. Calls `callback` with the applied index once the state machine
    /// reflects every write acknowledged before this call.
    pub fn read_index(&self, callback: ReadCallback) {
        // Queue the read, so that concurrent reads share one ReadIndex request.
        self.driver.enqueue(DriverMessage::Read { pending: PendingRead::new(callback) });
    }

    /// Adds or removes one peer. `callback` receives the new membership once the change is
    /// committed.
    ///
    /// Only the leader can change the membership, one change at a time. [`ProposeError::Busy`]
    /// means that another change is in progress, or so recent that some peers may not know of it.
    pub fn change_members(&self, change: MembershipChange, callback: ChangeCallback) {
        self.driver.enqueue(DriverMessage::ChangeMembership {
            change,
            pending: PendingChange::new(callback),
        });
    }

    /// Transfers leadership, if this peer is the leader and another can take over.
    pub fn transfer_leadership(&self) {
        self.driver.enqueue(DriverMessage::Input(RaftInput::TransferLeadership));
    }

    /// Transfers leadership to `peer`, if this peer is the leader. `peer` must be an active voter
    /// and catch up within a second.
    pub fn transfer_leadership_to(&self, peer: PeerId) {
        self.driver.enqueue(DriverMessage::Input(RaftInput::TransferLeadershipTo(peer)));
    }

    /// Sets whether this peer abstains from leadership. An abstaining peer neither campaigns nor
    /// accepts a transfer. A current leader remains leader until it calls `transfer_leadership`.
    pub fn set_abstaining(&self, is_abstaining: bool) {
        self.driver.enqueue(DriverMessage::Input(RaftInput::Abstain(is_abstaining)));
    }

    /// Sets whether this peer, as leader, allows a cluster of two voters, which tolerates no
    /// failure. Otherwise a second voter is promoted only together with a third, and removing one
    /// of three voters leaves only the leader voting.
    pub fn allow_two_voters(&self, allows: bool) {
        self.driver.enqueue(DriverMessage::Input(RaftInput::AllowTwoVoters(allows)));
    }

    /// Returns the sender through which the transport delivers messages from other peers.
    pub fn input_sender(&self) -> RaftInputSender {
        let raft = self.driver.clone();
        RaftInputSender(Arc::new(move |input| match input {
            RaftInput::Message(_) => raft.enqueue_and_run([DriverMessage::Input(input)]),
            _ => raft.enqueue(DriverMessage::Input(input)),
        }))
    }

    /// Opens a local snapshot that was offered to another peer. Reads the whole file to verify it.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is missing or corrupt. The other peer will be offered another one.
    pub fn snapshot_file(&self, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        SnapshotFile::open(self.disk.as_ref(), &self.dir, meta).inspect_err(|error| {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to open snapshot for transfer");
            let input = RaftInput::SnapshotDamaged { index: meta.index };
            self.driver.enqueue(DriverMessage::Input(input));
        })
    }

    /// Returns this peer's current status.
    pub fn status(&self) -> RaftStatus {
        self.shared_status.get()
    }

    /// Returns the directory that holds the WAL and snapshots.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Waits until the log found at startup has been replayed. Returns `false` on timeout or if the
    /// peer has stopped.
    pub fn wait_ready(&self, timeout: Duration) -> bool {
        self.shared_status.wait_ready(timeout)
    }

    /// Requests a snapshot. None is taken if nothing was applied since the last one.
    pub fn snapshot_now(&self) {
        self.apply_inbox.push(ApplyMessage::SnapshotNow { force: false });
    }

    /// Takes a snapshot before a [shutdown](Self::shutdown), and waits up to `timeout` until the WAL has
    /// recorded it. A failure to save it is not fatal. A very large state or a full disk gets none.
    pub fn snapshot_before_shutdown(&self, timeout: Duration) {
        let status = self.status();
        if status.stopped || status.disk != DiskState::Ready {
            return;
        }

        let deadline = Instant::now() + timeout;
        let (sender, receiver) = mpsc::channel();
        self.apply_inbox.push(ApplyMessage::FinalSnapshot(sender));
        let Ok(index) = receiver.recv_timeout(timeout) else { return };
        while self.status().snapshot_index < index && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Shuts down gracefully. Writes already passed to the WAL are completed, and pending requests
    /// fail with `Stopped`.
    ///
    /// The directory is unlocked when this returns. If one of this peer's own callbacks drops the
    /// last reference to it, the directory is unlocked only after that callback finishes.
    pub fn shutdown(&self) {
        self.driver.close();
        self.log_inbox.close();
        self.apply_inbox.close();

        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(PeerThreads { raft, writers, lock }) = threads.take() else { return };

        // Never join the current thread: a callback that drops the last reference runs on one of
        // these threads or inside a step.
        let current_id = thread::current().id();
        let raft = if self.driver.is_current_thread_in_round() { None } else { raft };
        for thread in
            raft.into_iter().chain(writers).filter(|thread| thread.thread().id() != current_id)
        {
            // The thread has already reported any panic through the fatal-error callback.
            let _ = thread.join();
        }

        self.shared_status.update(|status| status.stopped = true);
        drop(lock);
    }

    /// Returns the fatal-error callback for this peer's threads. It calls `hook` on the first error
    /// only, then stops the whole peer.
    fn fatal_callback(&self, hook: &FatalHook) -> FatalCallback {
        let raft = self.driver.clone();
        let log = self.log_inbox.clone();
        let apply = self.apply_inbox.clone();
        let shared_status = self.shared_status.clone();
        let hook = hook.clone();
        let is_first_error = Mutex::new(true);

        Arc::new(move |fatal: &FatalError| {
            let mut is_first_error = is_first_error.lock().unwrap_or_else(PoisonError::into_inner);
            if std::mem::take(&mut *is_first_error) {
                hook(fatal);
            }

            raft.close();
            log.close();
            apply.close();
            shared_status.update(|status| status.stopped = true);
        })
    }
}

impl<R: Send + 'static> Drop for RaftHandle<R> {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// Delivers messages and transport events to a peer. It does not keep the peer running, and inputs
/// are dropped once the peer has stopped.
#[derive(Clone)]
pub struct RaftInputSender(Arc<dyn Fn(RaftInput) + Send + Sync>);

impl fmt::Debug for RaftInputSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftInputSender").finish_non_exhaustive()
    }
}

impl RaftInputSender {
    /// Delivers a message from another peer. Malformed messages are dropped.
    ///
    /// May step the core on the calling thread. The caller must not hold any lock needed by a
    /// completion callback, a hook or the transport.
    pub fn receive(&self, message: Vec<u8>) {
        (self.0)(RaftInput::Message(message));
    }

    /// Reports that the last message to `peer` could not be delivered.
    pub fn report_unreachable(&self, peer: PeerId) {
        (self.0)(RaftInput::Unreachable(peer));
    }

    /// Reports that `peer`'s process has exited: nothing listens at its address any more. If it was
    /// the leader, this peer stops waiting for it.
    pub fn report_peer_exited(&self, peer: PeerId) {
        (self.0)(RaftInput::PeerExited(peer));
    }

    /// Reports whether the snapshot offered to `to` arrived. Idempotent.
    pub fn report_snapshot_delivery(&self, to: PeerId, arrived: bool) {
        (self.0)(RaftInput::SnapshotSent { to, arrived });
    }
}

type FatalCallback = Arc<dyn Fn(&FatalError) + Send + Sync>;

fn panic_error(subject: &str) -> FatalError {
    FatalError::Internal(format!("{subject} panicked; see the message above"))
}

fn spawn(
    name: &'static str,
    on_fatal: FatalCallback,
    body: impl FnOnce() -> Result<(), FatalError> + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.into()).spawn(move || {
        // A panic on one thread must not leave the others waiting forever.
        let result = catch_unwind(AssertUnwindSafe(body))
            .unwrap_or_else(|_| Err(panic_error(&format!("thread {name}"))));
        if let Err(fatal) = result {
            on_fatal(&fatal);
        }
    })
}
