//! A38: tests that connections that stay silent after the handshake are closed, and that idle
//! connections are limited in number.

use std::time::Instant;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use runyard_testkit::wait_for_async;
use runyard_transport::{
    ClusterTarget, TrustAnchor, connect_agent, limits, raise_descriptor_limit, task,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::common::{Group, LONG, cut_after, who};

#[tokio::test]
async fn a38_connection_without_a_request_times_out_despite_partial_preface() {
    let group = Group::start().await;
    let user = ClusterTarget::for_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin()))
        .expect("a target");
    let begun = Instant::now();
    let silent = user.dial().await.expect("connected");
    let mut dripping = user.dial().await.expect("connected");
    // Send only the start of the HTTP/2 preface, which leaves the protocol undecided.
    dripping.write_all(b"PRI * HTTP").await.expect("sent");
    // A client that has sent a request stays connected, however idle it is afterwards.
    let speaking = user.connect().await.expect("connected");
    assert_eq!(who(speaking.clone()).await.expect("answered"), "anonymous");
    let (silent, dripping) = tokio::join!(cut_after(silent, begun), cut_after(dripping, begun));
    for took in [silent, dripping] {
        assert!(took >= limits::FIRST_BYTES_TIMEOUT, "{took:?}");
    }
    assert_eq!(who(speaking).await.expect("answered"), "anonymous");
}

/// Starts a client that sends no requests but acknowledges pings, so it keeps its permit while the
/// others connect. Returns `None` if it was rejected.
async fn idle(stream: TlsStream<TcpStream>) -> Option<SendRequest<Full<Bytes>>> {
    let (sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.ok()?;
    task::spawn("idle-client", async move { drop(connection.await) });
    Some(sender)
}

#[tokio::test]
async fn a38_user_connection_flood_leaves_capacity_for_agents_and_frees_permits() {
    let room = limits::ListenerLimits::for_descriptor_limit(raise_descriptor_limit());
    let group = Group::start().await;
    let user = ClusterTarget::for_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin()))
        .expect("a target");
    let mut crowd = Vec::new();
    loop {
        assert!(
            crowd.len() < 3 * room.anonymous_per_ip,
            "{} of one address are served",
            crowd.len()
        );
        for _ in 0..32 {
            crowd.push(idle(user.dial().await.expect("connected")).await);
        }
        if crowd.len() < room.anonymous_per_ip {
            continue;
        }
        let refused = match user.connect().await {
            Ok(channel) => who(channel).await.is_err(),
            Err(_) => true,
        };
        if refused {
            break;
        }
    }
    let agent = group.agent("gpu-7");
    let channel = connect_agent(&group.addresses(), &agent).await.expect("connected");
    assert_eq!(who(channel).await.expect("answered"), "agent gpu-7");
    drop(crowd);
    let name = wait_for_async("a free permit", LONG, async || {
        who(user.connect().await.expect("connected")).await.map_err(|status| status.to_string())
    })
    .await;
    assert_eq!(name, "anonymous");
}
