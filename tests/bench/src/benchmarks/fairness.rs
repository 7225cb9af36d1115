//! Benchmarks a quiet project's transfer latency, alone and while other projects take every slot
//! they can.

use std::time::{Duration, Instant};

use runyard_blobs::Chunk;
use runyard_proto::v1::{PutChunksRequest, ReadChunksRequest};
use runyard_transport::retry::{Backoff, retry};
use runyard_transport::task;
use tonic::Status;

use crate::BenchError;
use crate::args::Args;
use crate::client::{BenchClient, PROJECT};
use crate::cluster::BenchCluster;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Projects that flood the coordinator.
const LOUD: [&str; 4] = ["loud-1", "loud-2", "loud-3", "loud-4"];
/// Concurrent transfers per flooding project, simulating many hosts on slow links. The total
/// exceeds the coordinator's limit.
const TRANSFERS: usize = 110;
/// Each transfer reads 256 KiB at this interval, which keeps the total CPU load low.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// Each transfer reads `CHUNKS` copies of a chunk of `CHUNK_BYTES` bytes.
const CHUNKS: usize = 64;
const CHUNK_BYTES: usize = 1 << 20;
/// `SETTLE` is the time for the flood to fill the slots; `SPAN` is the measurement period.
const SETTLE: Duration = Duration::from_secs(3);
const SPAN: Duration = Duration::from_secs(8);
/// A request that is still being rejected after this timeout is recorded with this duration.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!(
        "a calm project's transfers of 4 KiB, alone and beside {} projects that flood",
        LOUD.len()
    ));
    let cluster = BenchCluster::start(args, 0, 0, "error").await?;
    let calm = cluster.client().await?;
    let (mut alone, mut beside, mut ratios) = (Samples::default(), Samples::default(), Vec::new());
    let mut given_up = 0;
    for _ in 0..args.rounds {
        let quiet = calls(&calm).await?;
        let mut loud = Vec::new();
        for project in LOUD {
            let client = cluster.client().await?;
            let chunk = Chunk::new(vec![7; CHUNK_BYTES].into());
            put(&client, project, &chunk).await?;
            for _ in 0..TRANSFERS {
                loud.push(task::spawn("loud", flood(client.clone(), project, chunk.clone())));
            }
        }
        tokio::time::sleep(SETTLE).await;
        let flooded = calls(&calm).await;
        for transfer in loud {
            transfer.abort();
        }
        let flooded = flooded?;
        given_up += flooded.iter().filter(|ms| **ms >= REQUEST_TIMEOUT.as_secs_f64() * 1e3).count();
        let of_round = |ms: &[f64]| ms.iter().copied().collect::<Samples>().percentile(99.0);
        ratios.push(of_round(&flooded) / of_round(&quiet));
        quiet.into_iter().for_each(|ms| alone.push(ms));
        flooded.into_iter().for_each(|ms| beside.push(ms));
    }
    line("alone", &alone.percentiles("ms"));
    line("beside those that flood", &beside.percentiles("ms"));
    line("given up", &given_up.to_string());
    let ratios: Samples = ratios.into_iter().collect();
    line("p99 beside them, of that alone", &ratios.spread(2));
    goal("p99 beside them, of that alone", ratios.median(), Threshold::Below(2.0), 2);
    Ok(())
}

/// Sends sequential requests for [`SPAN`] and returns their latencies in milliseconds. Rejected
/// requests are retried after the delay that the server asks for.
async fn calls(client: &BenchClient) -> Result<Vec<f64>, BenchError> {
    let (begun, mut times) = (Instant::now(), Vec::new());
    while begun.elapsed() < SPAN {
        let bytes = ulid::Ulid::generate().to_string().repeat(4_096 / 26);
        let chunk = Chunk::new(bytes.into());
        let call = Instant::now();
        let done = tokio::time::timeout(REQUEST_TIMEOUT, put(client, PROJECT, &chunk)).await;
        done.unwrap_or(Ok(()))?;
        times.push(call.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

async fn put(client: &BenchClient, project: &str, chunk: &Chunk) -> Result<(), Status> {
    let done = retry(Backoff::default(), || {
        let mut blobs = client.blobs();
        let chunks = vec![chunk.data.clone()];
        let request = PutChunksRequest { project: project.to_owned(), chunks };
        async move { blobs.put_chunks(request).await }
    });
    done.await.map(drop)
}

/// Reads chunks slowly, forever.
async fn flood(client: BenchClient, project: &'static str, chunk: Chunk) {
    let id = prost::bytes::Bytes::copy_from_slice(chunk.id.as_bytes());
    loop {
        let request =
            ReadChunksRequest { project: project.to_owned(), chunks: vec![id.clone(); CHUNKS] };
        let opened = retry(Backoff::default(), || {
            let (mut blobs, request) = (client.blobs(), request.clone());
            async move { blobs.read_chunks(request).await }
        });
        // Start over when retries are exhausted, to keep up the flood.
        let Ok(stream) = opened.await else { continue };
        let mut stream = stream.into_inner();
        while let Ok(Some(_)) = stream.message().await {
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
}
