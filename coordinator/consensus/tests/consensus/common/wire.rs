//! An in-process transport for peers that run on real threads.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    thread,
};

use runyard_consensus::{OutboundMessage, PeerId, RaftHandle, RaftTransport, SnapshotDownload};

pub(crate) type Peers = Arc<Mutex<BTreeMap<PeerId, Arc<RaftHandle<usize>>>>>;

/// Called when a peer has downloaded half of a snapshot. Returns whether to interrupt the transfer.
pub(crate) type HalfWay = Arc<dyn Fn(PeerId) -> bool + Send + Sync>;

/// Delivers messages between peers in the same process.
pub(crate) struct Wire {
    pub(crate) own: PeerId,
    pub(crate) peers: Peers,
    pub(crate) half_way: Option<HalfWay>,
}

impl RaftTransport for Wire {
    fn send(&self, envelope: OutboundMessage) {
        let inlet = |peer| Some(self.peers.lock().expect("no panic").get(&peer)?.input_sender());
        match (inlet(envelope.to), inlet(self.own)) {
            (Some(to), _) => to.receive(envelope.bytes),
            (None, Some(own)) => own.report_unreachable(envelope.to),
            (None, None) => {}
        }
    }

    fn fetch(&self, from: PeerId, mut download: SnapshotDownload) {
        let source = self.peers.lock().expect("no panic").get(&from).cloned();
        let (Some(source), own) = (source, self.own) else { return };
        let mut half_way = self.half_way.clone();
        thread::spawn(move || {
            // The peer ignores the leader's next offer while this download exists.
            let fail = |download: SnapshotDownload| {
                drop(download);
                source.input_sender().report_snapshot_delivery(own, false);
            };
            while !download.is_complete() {
                let is_there = download.received_bytes() >= download.meta().bytes / 2;
                if half_way.take_if(|_| is_there).is_some_and(|half_way| half_way(own)) {
                    return fail(download);
                }
                let Ok(file) = source.snapshot_file(download.meta()) else {
                    return fail(download);
                };
                let piece = file.read(download.received_bytes(), 1_000).expect("read");
                download.write(&piece).expect("written");
            }
            download.finish().expect("it is what was named");
        });
    }
}
