//! A Raft peer with a blob store, for the unit tests of the coordinator's crates.
//!
//! Invariant: it runs no service, listener or controller, so only the test changes its state.

mod handles;

use std::sync::Arc;
use std::time::Duration;

use runyard_consensus::PeerId;
use runyard_history::archive::write::append;
use runyard_replication::ArchiveRecord;
use runyard_state::entity::Archive;
use runyard_state::{ArchiveRuns, Command, State};
use runyard_test_state::submission;
use runyard_testkit::wait_for_async;
use runyard_types::{ProjectName, RunName, Uid};
use tempfile::TempDir;

pub use self::handles::{HOST, PeerHandles};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The leader of a cluster of one, with the context `C` of the crate under test.
#[derive(Debug)]
pub struct TestPeer<C> {
    pub ctx: C,
    handles: PeerHandles,
    _dir: TempDir,
}

/// Stops the peer before its directory is removed. A test's tasks may still hold its handles, and a
/// failed write to the log aborts the process.
impl<C> Drop for TestPeer<C> {
    fn drop(&mut self) {
        self.handles.replicated.consensus().shutdown();
    }
}

/// A peer for tests that need no other handles.
pub type BarePeer = TestPeer<PeerHandles>;

impl<C: From<PeerHandles>> TestPeer<C> {
    /// Starts from an empty state of the newest version.
    pub async fn new() -> Self {
        let state = runyard_test_state::StateFixture::new().state;
        Self::start_with_state(state, tempfile::tempdir().expect("a folder")).await
    }

    /// Starts from `state`. The blobs that it references must be in `blobs` under `dir`.
    pub async fn start_with_state(state: State, dir: TempDir) -> Self {
        let handles = handles::start(dir.path(), vec![PeerId(1)], Some(state)).await;
        wait_for_async("the peer to lead", TIMEOUT, async || {
            handles.replicated.linearizable_view().await.map_err(|error| error.to_string())
        })
        .await;
        Self { ctx: handles.clone().into(), handles, _dir: dir }
    }

    /// Starts only coordinator 1 of `voters`, and returns its context and directory.
    pub async fn without_leader(voters: Vec<PeerId>) -> (C, TempDir) {
        let dir = tempfile::tempdir().expect("a folder");
        (handles::start(dir.path(), voters, None).await.into(), dir)
    }

    /// Proposes `command` until it is applied.
    pub async fn propose(&self, command: Command) {
        // The future is `Send` only if the closure borrows nothing.
        let replicated = self.handles.replicated.clone();
        wait_for_async("the command to be applied", TIMEOUT, async move || {
            let reply = replicated.propose(command.clone()).await;
            reply.map_err(|error| format!("{error:?}"))
        })
        .await;
    }

    /// Moves `runs` of the default project into its empty archive, as the records `parts` written
    /// at `at_ms`.
    pub async fn archive(&self, runs: &[RunName], parts: Vec<ArchiveRecord>, at_ms: u64) {
        let project = ProjectName::default_project();
        let written = append(&self.handles.store, &project, &Archive::default(), parts, at_ms);
        let written = written.expect("written");
        let view = self.handles.replicated.linearizable_view().await.expect("it leads");
        let archive = ArchiveRuns {
            copied_digest: view.state.archived_runs_digest(&project, runs),
            project,
            runs: runs.to_vec(),
            events_to: (0, 0),
            from: 0,
            to: written.end,
            manifest: written.manifest,
            replicas: Vec::new(),
            base_manifest: None,
        };
        self.propose(Command::ArchiveRuns(archive)).await;
    }

    /// Changes the state, and waits until the previous version has been dropped.
    pub async fn wait_for_old_state_dropped(&self) {
        let before = Arc::downgrade(&self.handles.replicated.local_view().state);
        let pipeline = "version: 3\nname: digits\nstages: { train: { run: x } }\n";
        self.propose(submission(pipeline, Uid(ulid::Ulid::generate()))).await;
        wait_for_async("the old state to be dropped", TIMEOUT, async || {
            match before.strong_count() {
                0 => Ok(()),
                count => Err(format!("{count} references")),
            }
        })
        .await;
    }
}
