//! Closed-loop load generator: each client sends its next write as soon as the last is
//! acknowledged.

use std::time::{Duration, Instant};

use runyard_transport::task;

use crate::BenchError;
use crate::stats::Samples;

/// Maximum number of connections that the clients share.
pub(crate) const CONNECTIONS_MAX: usize = 8;
/// Warm-up period of each round, which is not measured.
const WARM: Duration = Duration::from_millis(500);

/// One connection to a store.
pub(crate) trait StoreWriter: Clone + Send + 'static {
    /// Writes a value under a key. The write is durable on a majority when this returns.
    fn put(
        &mut self,
        key: &str,
        value: &[u8],
    ) -> impl Future<Output = Result<(), tonic::Status>> + Send;
}

/// The result of one round of load.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) per_second: f64,
    /// Latency of each write.
    pub(crate) ms: Samples,
}

/// Runs `clients` writers for `span`. Each writes sequentially to its own key, rotating through
/// `connections`.
pub(crate) async fn write<W: StoreWriter>(
    connections: &[W],
    clients: usize,
    value: &[u8],
    span: Duration,
) -> Result<LoadResult, BenchError> {
    let from = Instant::now() + WARM;
    let until = from + span;
    let clients = (0..clients).map(|number| {
        let mut connections = connections.to_vec();
        let mut next = number;
        let (key, value) = (format!("KEY_{number}"), value.to_vec());
        task::spawn("writer", async move {
            let mut took = Vec::new();
            loop {
                let begun = Instant::now();
                if begun >= until {
                    return Ok(took);
                }
                next = (next + 1) % connections.len();
                connections[next].put(&key, &value).await?;
                if begun >= from {
                    took.push(begun.elapsed().as_secs_f64() * 1_000.0);
                }
            }
        })
    });
    let clients: Vec<tokio::task::JoinHandle<Result<Vec<f64>, tonic::Status>>> = clients.collect();
    let mut all = Vec::new();
    for client in clients {
        all.extend(client.await??);
    }
    Ok(LoadResult {
        per_second: all.len() as f64 / span.as_secs_f64(),
        ms: all.into_iter().collect(),
    })
}
