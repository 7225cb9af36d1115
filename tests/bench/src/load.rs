//! Clients that write as fast as they are answered.

use std::time::{Duration, Instant};

use runyard_transport::task;

use crate::BenchError;
use crate::stats::Samples;

/// Clients share so many connections at most.
pub(crate) const CONNECTIONS_MAX: usize = 8;
/// Of each round this much is not counted.
const WARM: Duration = Duration::from_millis(500);

/// One connection to a store.
pub(crate) trait StoreWriter: Clone + Send + 'static {
    /// Puts a value under a key. It is durable on a majority when this returns.
    fn put(
        &mut self,
        key: &str,
        value: &[u8],
    ) -> impl Future<Output = Result<(), tonic::Status>> + Send;
}

/// What came of it.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) per_second: f64,
    /// How long each write took.
    pub(crate) ms: Samples,
}

/// So many clients, each with a key of its own, write for `span`, one value after the other, each by another connection
/// than the one before.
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
