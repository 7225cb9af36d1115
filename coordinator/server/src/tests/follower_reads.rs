//! Tests what a coordinator answers from its own state.

use std::time::SystemTime;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt as _;
use runyard_cluster::follower_reads::{FollowerReads, STALE_READ_HEADER};
use runyard_cluster::handshake::LocalPeer;
use runyard_cluster::raft_transport::PeerTransport;
use runyard_cluster::router::{LeaderRouter, RequestRoute};
use runyard_consensus::PeerId;
use runyard_state::{Command, RemovePeer, SetPeer};
use runyard_transport::ca::Ca;
use runyard_transport::token::UserToken;
use tonic::Status;
use tower::ServiceExt as _;

use crate::startup::routes::follower_reads;
use crate::testing::{TestServer, coordinator};

#[tokio::test]
async fn a23_removed_peer_does_not_serve_follower_reads() {
    let stage = TestServer::new().await;
    // Add two peers, because the last one cannot be removed.
    for peer in [8, 9] {
        let address = format!("10.0.0.{peer}:1");
        let (addresses, version) = (vec![address.clone()], "test".to_owned());
        let set = SetPeer { peer, address, addresses, version, state_version: 1 };
        stage.propose(Command::SetPeer(set)).await;
    }
    let services = follower_reads(&stage.ctx).services;
    let reads = FollowerReads::new(stage.ctx.replicated.clone(), 9, services, Router::new());
    let ask = async || {
        let request = Request::post("/runyard.v1.Runs/List")
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {}", stage.token))
            .header(STALE_READ_HEADER, "1")
            .body(Body::from(vec![0; 5]))
            .expect("a request");
        let answer = reads.try_serve(request).await.expect("it is answered here");
        Status::from_header_map(answer.headers()).map(|status| status.code())
    };
    assert_eq!(ask().await, None, "it is well");
    let remove = RemovePeer { peer: 9, principal: "ada".into() };
    stage.propose(Command::RemovePeer(remove)).await;
    assert_eq!(ask().await, Some(tonic::Code::FailedPrecondition));
}

#[tokio::test]
async fn follower_does_not_reject_token_that_may_be_newer_than_its_state() {
    // The other peer has never been heard from, so anything committed there is unknown here.
    let (ctx, _dir) = coordinator(vec![PeerId(1), PeerId(2)]).await;
    let reads = follower_reads(&ctx);
    let token = format!("Bearer {}", UserToken::generate().expose());
    let ask = async |takes_old: bool| {
        let mut request = Request::post("/runyard.v1.Runs/List")
            .header("content-type", "application/grpc")
            .header("authorization", &token);
        if takes_old {
            request = request.header(STALE_READ_HEADER, "1");
        }
        // An empty message.
        let request = request.body(Body::from(vec![0; 5])).expect("a request");
        let answer = reads.try_serve(request).await.expect("it is answered here");
        answer.headers()["grpc-status"].to_str().expect("a number").to_owned()
    };
    assert_eq!(ask(false).await, "14", "unavailable: to be asked again");
    assert_eq!(ask(true).await, "16", "unauthenticated, as far as is known here");
}

#[tokio::test]
async fn metrics_are_served_locally_regardless_of_leader_and_require_token() {
    let (stage, dir) = (TestServer::new().await, tempfile::tempdir().expect("a folder"));
    let local_peer = LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
    let ca = Ca::create("test", SystemTime::now()).expect("a CA");
    let identity = ca.issue_peer(local_peer.peer, SystemTime::now()).expect("issued");
    let links = PeerTransport::new(local_peer, identity, dir.path());
    let switch = LeaderRouter::new(links, follower_reads(&stage.ctx), &stage.ctx.cluster_context());
    let ask = async |token: &str| {
        let call = Request::get("/metrics").header("authorization", format!("Bearer {token}"));
        let call = call.body(Body::empty()).expect("a request");
        switch.router().oneshot(call).await.expect("it answers")
    };
    // The leader does not respond.
    for seat in [RequestRoute::Forward(2), RequestRoute::Unavailable("nobody leads")] {
        switch.set_route(seat);
        let response = ask(&stage.token).await;
        assert_eq!(response.status(), 200);
        let response = response.into_body().collect().await.expect("an answer").to_bytes();
        assert!(String::from_utf8_lossy(&response).contains("runyard_raft_applied_index"));
        assert_eq!(ask("runyard_0_0").await.status(), 401);
    }
}
