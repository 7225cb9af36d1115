//! How long a calm project's transfers take alone, and beside projects that take all the places they get.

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

/// Projects that flood.
const LOUD: [&str; 4] = ["loud-1", "loud-2", "loud-3", "loud-4"];
/// Transfers that each of them wants to have open, as many hosts behind slow links do. Together they are more than a
/// coordinator serves.
const TRANSFERS: usize = 110;
/// Each reads 256 KiB so often; together they leave the processors alone.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// What each reads: so many times a chunk of so many bytes.
const CHUNKS: usize = 64;
const CHUNK_BYTES: usize = 1 << 20;
/// How long the loud ones have to take their places, and how long is measured.
const SETTLE: Duration = Duration::from_secs(3);
const SPAN: Duration = Duration::from_secs(8);
/// A call that is sent away so long counts with this time.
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

/// The times in milliseconds of one call after another, for [`SPAN`]. One that is sent away comes back when it was told to.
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

/// Reads without end and without haste.
async fn flood(client: BenchClient, project: &'static str, chunk: Chunk) {
    let id = prost::bytes::Bytes::copy_from_slice(chunk.id.as_bytes());
    loop {
        let request =
            ReadChunksRequest { project: project.to_owned(), chunks: vec![id.clone(); CHUNKS] };
        let opened = retry(Backoff::default(), || {
            let (mut blobs, request) = (client.blobs(), request.clone());
            async move { blobs.read_chunks(request).await }
        });
        // One that was sent away for too long begins again: that is what makes a flood.
        let Ok(stream) = opened.await else { continue };
        let mut stream = stream.into_inner();
        while let Ok(Some(_)) = stream.message().await {
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
}
