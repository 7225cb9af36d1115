//! A group that nobody asks anything does little. Alone in its process, so that all its threads are this group's.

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

const PEERS: [PeerId; 3] = [PeerId(1), PeerId(2), PeerId(3)];

#[test]
fn each_peer_wakes_up_once_for_a_heartbeat_and_for_no_tick_besides() {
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
    // A heartbeat in two ticks: the leader wakes up to send it, and both others to find that it has come; 1.5 times a tick. (Over a
    // network, a thread that carries it wakes up as well.) Were there ticks besides, it would be 3. On a busy machine there are fewer, unless it comes to elections; those are over some time.
    let tick = RaftConfig::new(dir(), crate::common::GROUP, PEERS[0]).tick;
    let quiet = (0..60).any(|_| {
        let (before, begun) = (switches(), Instant::now());
        thread::sleep(Duration::from_secs(1));
        let ticks = begun.elapsed().as_secs_f64() / tick.as_secs_f64();
        (switches() - before) as f64 / ticks < 1.9
    });
    assert!(quiet, "it has no rest");
    // They hold each other by their wires.
    let peers = std::mem::take(&mut *peers.lock().expect("no panic"));
    drop(peers);
}
