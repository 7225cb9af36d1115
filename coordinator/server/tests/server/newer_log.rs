//! Tests startup with a log that contains an entry from a newer version.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use runyard_consensus::{OsDisk, RaftConfig, RestoreError, SnapshotSerializer, StateMachine};
use runyard_server::{ServerConfig, init, start};
use runyard_state::{Command, Entry, EntryTimestamp, STATE_VERSION, SetVersion};
use runyard_testkit::scaled_timeout;
use runyard_types::encode;
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A state machine that collects all entries as raw bytes.
#[derive(Default)]
struct Entries(Arc<Mutex<Vec<Vec<u8>>>>);

impl StateMachine for Entries {
    type Reply = ();

    fn apply(&mut self, _: u64, data: &[u8]) {
        self.0.lock().expect("no panic").push(data.to_vec());
    }

    fn snapshot(&self) -> SnapshotSerializer {
        Box::new(Vec::new)
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// Appends entries to the log of a stopped coordinator, and returns its entries since the last snapshot.
pub(crate) fn append(dir: &Path, entries: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let raft = dir.join("raft");
    let identity = runyard_consensus::identity(&raft, &OsDisk).expect("a peer");
    let config = RaftConfig::new(raft, identity.cluster_id, identity.peer);
    let all = Entries::default();
    let seen = Arc::clone(&all.0);
    let handle = runyard_consensus::start(config, Arc::new(OsDisk), all).expect("started");
    assert!(handle.wait_ready(scaled_timeout(TIMEOUT)));
    for entry in entries {
        let (said, heard) = std::sync::mpsc::channel();
        handle.propose(entry.clone(), Box::new(move |reply| said.send(reply).expect("heard")));
        heard.recv_timeout(scaled_timeout(TIMEOUT)).expect("answered").expect("taken");
    }
    handle.shutdown();
    let seen = seen.lock().expect("no panic");
    seen.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn f20_coordinator_stops_at_unreadable_log_entry_without_data_loss() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = EntryTimestamp::default();
    let newer = encode(&Entry { min_version: 1_000, at, commands: vec![Command::Place(vec![])] });
    for (entry, word) in
        [(newer, "it requires state version 1000"), (b"garbled".to_vec(), "cannot decode")]
    {
        let dir = dir.path().join(word.split_once(' ').expect("words").0);
        init(&dir).expect("init");
        let config = || ServerConfig {
            dir: dir.clone(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            hosts: Vec::new(),
            program: "/bin/false".into(),
            memory_bytes: None,
            blobs: None,
            peer_listen: "127.0.0.1:0".parse().expect("an address"),
            node_timeouts: Default::default(),
            commit: "",
        };
        // Run once first, so that there is data to lose.
        let stop = CancellationToken::new();
        let started = start(config(), stop.clone()).await.expect("starts");
        stop.cancel();
        started.wait().await.expect("stops");
        let added = entry.clone();
        let place = dir.clone();
        let before =
            tokio::task::spawn_blocking(move || append(&place, &[added])).await.expect("ran");
        assert_eq!(before, [entry], "the clean stop has put the rest into a snapshot");

        for _ in 0..2 {
            let error = start(config(), CancellationToken::new()).await.expect_err("too old");
            let text = error.to_string();
            assert!(text.contains("cannot apply entry") && text.contains(word), "{text}");
            assert!(text.contains("start the version that wrote it"), "{text}");
            assert!(text.contains("No data was lost"), "{text}");
        }
        let place = dir.clone();
        let after = tokio::task::spawn_blocking(move || append(&place, &[])).await.expect("ran");
        assert_eq!(after, before, "all of it is there for who understands it");
    }
}

/// The entry from `cluster finalize` may be the last one in the log.
#[tokio::test(flavor = "multi_thread")]
async fn f20_binary_older_than_state_version_exits_without_changing_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().join("server");
    init(&dir).expect("init");
    let raised = SetVersion { version: STATE_VERSION + 1, principal: "ops".into() };
    let commands = vec![Command::SetVersion(raised)];
    let entry = encode(&Entry { min_version: 1, at: EntryTimestamp::default(), commands });
    let place = dir.clone();
    tokio::task::spawn_blocking(move || append(&place, &[entry])).await.expect("ran");
    fs_err::write(dir.join("version"), "0.0.9\n").expect("written");
    for _ in 0..2 {
        let config = ServerConfig {
            dir: dir.clone(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            hosts: Vec::new(),
            program: "/bin/false".into(),
            memory_bytes: None,
            blobs: None,
            peer_listen: "127.0.0.1:0".parse().expect("an address"),
            node_timeouts: Default::default(),
            commit: "",
        };
        let refused = start(config, CancellationToken::new()).await.expect_err("too old");
        let wanted = format!("the state has version {}", STATE_VERSION + 1);
        assert!(refused.to_string().contains(&wanted), "{refused}");
        assert_eq!(fs_err::read_to_string(dir.join("version")).expect("it is there"), "0.0.9\n");
        assert!(!dir.join("kept").exists());
    }
}
