//! Tests how the Raft transport detects exited peers and retries after a restart.

use std::pin::pin;
use std::time::SystemTime;

use futures::poll;
use runyard_transport::ca::Ca;
use tokio::sync::mpsc;

use super::lanes::{QUEUE_CAPACITY, RaftLane};
use super::*;

fn transport() -> (PeerTransport, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a folder");
    let ca = Ca::create("test", SystemTime::now()).expect("a CA");
    let own = LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
    (PeerTransport::new(own, ca.issue_peer(1, SystemTime::now()).expect("issued"), dir.path()), dir)
}

#[tokio::test]
async fn f1_peer_is_detected_down_when_port_closes_just_after_its_connections() {
    let (transport, _dir) = transport();
    let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    transport
        .address_book()
        .record_address(2, &port.local_addr().expect("its address").to_string());
    // The test is single-threaded, so the port closes before any timer fires.
    let ends = async move { drop(port.accept().await) };
    tokio::join!(biased; ends, transport.probe_failed_peer(2));
    assert!(transport.has_exited(2));
}

#[tokio::test]
async fn queued_raft_messages_are_retried_when_peer_restarts() {
    let (transport, _dir) = transport();
    let (send, queue) = mpsc::channel(QUEUE_CAPACITY);
    let mut lane = pin!(transport.clone().run_lane(2, RaftLane::Heartbeats, queue));
    // The peer's address is unknown, so each attempt consumes one message and fails immediately.
    (0..3).for_each(|_| send.try_send(Vec::new()).expect("there is room"));
    let waiting = || send.max_capacity() - send.capacity();
    assert!(poll!(&mut lane).is_pending());
    assert_eq!(waiting(), 2);
    transport.notify_peer_started();
    assert!(poll!(&mut lane).is_pending());
    assert_eq!(waiting(), 1, "one more try, without a pause");
}

#[tokio::test]
async fn inbound_raft_messages_wait_for_startup_unless_it_is_aborted() {
    let (transport, _dir) = transport();
    let mut waiting = pin!(transport.wait_for_raft_input_sender());
    assert!(poll!(&mut waiting).is_pending());
    transport.handle_peer_rejection(&rollback_detection::refusal("it has less".into()));
    assert!(matches!(poll!(waiting), std::task::Poll::Ready(None)));
}
