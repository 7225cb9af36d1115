//! A38: tests that half-open handshakes time out after five seconds and do not lock out other
//! clients.

use std::time::{Duration, Instant};

use futures::future::join_all;
use runyard_testkit::{scaled_timeout, wait_for_async};
use runyard_transport::{connect_agent, limits, raise_descriptor_limit, task};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{Group, LONG, who};

/// Waits for the server to close `stream`, and returns the time since `begun`. With `drip`, sends
/// an occasional byte meanwhile.
async fn time_to_cut(mut stream: TcpStream, begun: Instant, drip: bool) -> Duration {
    let mut buffer = [0; 64];
    loop {
        let read = tokio::time::timeout(Duration::from_millis(500), stream.read(&mut buffer)).await;
        match read {
            Ok(Ok(0) | Err(_)) => return begun.elapsed(),
            Ok(Ok(_)) => {}
            // Send another byte of a TLS record that is never completed.
            Err(_) if drip => drop(stream.write_all(&[1]).await),
            Err(_) => {}
        }
        assert!(begun.elapsed() < scaled_timeout(LONG), "never cut");
    }
}

#[tokio::test]
async fn a38_slow_tls_handshake_times_out() {
    let group = Group::start().await;
    let begun = Instant::now();
    let silent = TcpStream::connect(group.addr).await.expect("connected");
    let mut slow = TcpStream::connect(group.addr).await.expect("connected");
    slow.write_all(&[0x16, 3, 1, 0x20, 0]).await.expect("sent");
    let (silent, slow) =
        tokio::join!(time_to_cut(silent, begun, false), time_to_cut(slow, begun, true));
    for took in [silent, slow] {
        assert!(took >= limits::HANDSHAKE_TIMEOUT, "{took:?}");
    }
}

#[tokio::test]
async fn a38_half_open_handshake_flood_does_not_lock_out_agents() {
    // Only a cut before the product's timeout proves an eviction, so a flood that a busy machine
    // delays beyond that is repeated.
    wait_for_async("the oldest handshake's eviction", LONG, async || {
        let took = oldest_handshake_lifetime_in_a_flood().await;
        (took < limits::HANDSHAKE_TIMEOUT)
            .then_some(())
            .ok_or_else(|| format!("cut after {took:?}"))
    })
    .await;
}

/// Also checks that an agent is served throughout the flood.
async fn oldest_handshake_lifetime_in_a_flood() -> Duration {
    let group = Group::start().await;
    let agent = group.agent("gpu-7");
    let open = connect_agent(&group.addresses(), &agent).await.expect("connected");
    // Watch the oldest handshake during the flood, so that the result does not depend on how long
    // the flood takes.
    let begun = Instant::now();
    let mut oldest = TcpStream::connect(group.addr).await.expect("connected");
    oldest.write_all(&[0x16, 3, 1]).await.expect("sent");
    let oldest_cut = task::spawn("oldest-handshake", time_to_cut(oldest, begun, false));
    // Flood from the agent's own address, with three times the per-address limit.
    let mut half_open = Vec::new();
    for _ in 0..3 {
        for _ in 0..limits::HALF_OPEN_PER_IP_MAX {
            let mut stream = TcpStream::connect(group.addr).await.expect("connected");
            stream.write_all(&[0x16, 3, 1]).await.expect("sent");
            half_open.push(stream);
        }
        assert_eq!(who(open.clone()).await.expect("answered"), "agent gpu-7");
        let fresh = connect_agent(&group.addresses(), &agent).await.expect("connected");
        assert_eq!(who(fresh).await.expect("answered"), "agent gpu-7");
    }
    oldest_cut.await.expect("it was cut")
}

/// Simulates a fleet behind one NAT that has lost its leader.
#[tokio::test]
async fn a38_hundreds_of_agents_reconnect_at_once_from_one_address() {
    // Both ends of all connections are in this process, which is more than the usual limit of 1,024 files.
    raise_descriptor_limit();

    let group = Group::start().await;
    let (agent, addresses) = (group.agent("gpu-7"), group.addresses());
    let begun = Instant::now();
    let back = (0..5 * limits::HALF_OPEN_PER_IP_MAX)
        .map(|_| async { (connect_agent(&addresses, &agent).await, begun.elapsed()) });
    for (result, elapsed) in join_all(back).await {
        if let Err(error) = result {
            // On a busy machine, handshakes become slow enough that the server may rightly cut them.
            assert!(elapsed >= limits::EXPECTED_HANDSHAKE_TIME, "after {elapsed:?}: {error:?}");
            connect_agent(&addresses, &agent).await.expect("it connects on its own");
        }
    }
}
