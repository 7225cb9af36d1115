//! Tests that an idle cluster wakes up rarely. Runs in its own process, so that all Raft threads
//! belong to this cluster.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crate::common::{
    Ledger, config, dir, founding, switches,
    wire::{Peers, Wire},
};
use runyard_consensus::{PeerId, RaftConfig, init, sim::SimDisk, start};
use runyard_testkit::wait_for;

const PEERS: [PeerId; 3] = [PeerId(1), PeerId(2), PeerId(3)];

#[test]
fn idle_peers_wake_only_once_per_heartbeat() {
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let peers = Peers::default();
    for peer in PEERS {
        let disk = SimDisk::new();
        init(&dir(), &disk, &founding(peer, &PEERS)).expect("founded");
        let wire = Wire { own: peer, peers: peers.clone(), half_way: None };
        let config = RaftConfig { transport: Some(Arc::new(wire)), ..config(&dir(), peer) };
        let handle = start(config, Arc::new(disk), Ledger::default()).expect("started");
        peers.lock().expect("no panic").insert(peer, Arc::new(handle));
    }
    // There is one heartbeat every two ticks. The leader wakes up to send it and each follower
    // wakes up to check that it arrived, which makes 1.5 wakeups per tick. Over a network, a
    // transport thread would wake up too. Waking on every tick would make 3. A busy machine has
    // fewer wakeups, except during elections, which eventually end.
    let tick = RaftConfig::new(dir(), crate::common::GROUP, PEERS[0]).tick;
    wait_for("a second with few wakeups", Duration::from_secs(60), || {
        let (before, begun) = (switches(), Instant::now());
        thread::sleep(Duration::from_secs(1));
        let ticks = begun.elapsed().as_secs_f64() / tick.as_secs_f64();
        let rate = (switches() - before) as f64 / ticks;
        (rate < 1.9).then_some(()).ok_or_else(|| format!("{rate} per tick"))
    });
    // Break the reference cycle that the peers form through their transports.
    let peers = std::mem::take(&mut *peers.lock().expect("no panic"));
    drop(peers);
}
