//! Tests that an idle single-node cluster never wakes up. Runs in its own process, so that all Raft
//! threads belong to this peer.

use std::{sync::Arc, time::Duration};

use crate::common::{Ledger, PEER, config, entry, founding, switches};
use runyard_consensus::{OsDisk, init, start};
use runyard_testkit::{scaled_timeout, wait_for};

#[test]
fn idle_single_peer_cluster_sleeps_until_request() {
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    let handle = start(config(&dir, PEER), Arc::new(OsDisk), Ledger::default()).expect("started");
    assert!(handle.wait_ready(scaled_timeout(Duration::from_secs(60))));
    let (answer, answered) = std::sync::mpsc::channel();
    handle.propose(entry(0), Box::new(move |reply| answer.send(reply).expect("waited for")));
    answered.recv().expect("answered").expect("accepted");
    // Work triggered by the last reply eventually finishes, however slow the disk. After that, half
    // a second must pass without a wakeup. With ticks, each such interval would have five.
    wait_for("an interval without a wakeup", Duration::from_secs(60), || {
        let before = switches();
        std::thread::sleep(Duration::from_millis(500));
        (switches() == before).then_some(()).ok_or_else(String::new)
    });
    handle.shutdown();
}
