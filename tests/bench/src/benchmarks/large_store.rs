//! Checks that a coordinator's memory and its time to restart do not follow the stored bytes.

mod generate;

use std::ops::Range;
use std::time::{Duration, Instant};

use runyard_proto::v1::{AddDatasetRequest, FindMissingRequest};
use runyard_transport::task::blocking;
use tokio::task::block_in_place;

use self::generate::{chunk_id, generate};
use crate::BenchError;
use crate::args::Args;
use crate::client::PROJECT;
use crate::cluster::BenchCluster;
use crate::processes::{anonymous_kib, own_cpu_seconds};
use crate::stats::{Samples, Threshold, goal, heading, line};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const STEP_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// The number of chunks in one lookup request.
const SAMPLE_CHUNKS: usize = 1_000;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    for terabytes in &args.terabytes {
        heading(&format!("a coordinator with {terabytes} TB of distinct chunks"));
        measure_size(args, *terabytes).await?;
    }
    Ok(())
}

async fn measure_size(args: &Args, terabytes: f64) -> Result<(), BenchError> {
    let mut cluster = BenchCluster::start(args, 0, 0, "warn").await?;
    cluster.kill_server()?;
    let packs_dir = cluster.server_dir().join(format!("blobs/projects/{PROJECT}/packs"));
    let store = block_in_place(|| generate(&packs_dir, terabytes))?;
    let (live, garbage) = (0..store.live_chunks, store.live_chunks..store.all_chunks);
    let packs = std::fs::read_dir(&packs_dir)?.count();
    line("generated", &format!("{} chunks in {packs} packs", store.all_chunks));

    let mut steps = StepMeter::default();
    let pid = cluster.spawn_server()?;
    steps.run("build the index", pid, wait_until_served(&mut cluster, &live)).await?;

    let mut restarts = Samples::default();
    for _ in 0..args.rounds {
        cluster.kill_server()?;
        let pid = cluster.spawn_server()?;
        let served = wait_until_served(&mut cluster, &live);
        restarts.push(steps.run("restart after kill -9", pid, served).await?);
    }

    let (pid, client) = (cluster.server.id(), cluster.client().await?);
    let request = AddDatasetRequest {
        project: PROJECT.into(),
        name: "corpus".into(),
        root: store.root.to_string(),
        ..Default::default()
    };
    let add = async { client.datasets().add(request).await.map(drop).map_err(BenchError::from) };
    steps.run("check and add it as a version", pid, add).await?;
    steps.run("collect", pid, run_cli(&cluster, "storage gc --grace 0s")).await?;

    let lost = count_missing(&cluster, &live).await?;
    let left = SAMPLE_CHUNKS - count_missing(&cluster, &garbage).await?;
    if lost + left > 0 {
        return Err(
            format!("collection lost {lost} sampled chunks, and left {left} of garbage").into()
        );
    }
    goal("MB of anonymous memory", steps.peak_mb, Threshold::Below(500.0), 0);
    goal("seconds to serve after a restart", restarts.median(), Threshold::Below(5.0), 2);
    Ok(())
}

#[derive(Default)]
struct StepMeter {
    /// The most anonymous memory in any step so far.
    peak_mb: f64,
}

impl StepMeter {
    /// Prints what `work` costs the process `pid`, and returns its duration in seconds.
    async fn run(
        &mut self,
        name: &str,
        pid: u32,
        work: impl Future<Output = Result<(), BenchError>>,
    ) -> Result<f64, BenchError> {
        let (begun, cpu_before) = (Instant::now(), own_cpu_seconds(pid));
        let (mut work, mut peak_kib) = (Box::pin(work), 0);
        loop {
            let polled = tokio::time::timeout(POLL_INTERVAL, &mut work).await;
            peak_kib = anonymous_kib(pid).max(peak_kib);
            match polled {
                Ok(result) => break result?,
                Err(_) if begun.elapsed() > STEP_TIMEOUT => {
                    return Err(format!("{name}: timed out after {STEP_TIMEOUT:?}").into());
                }
                Err(_) => {}
            }
        }

        let (seconds, cpu) = (begun.elapsed().as_secs_f64(), own_cpu_seconds(pid) - cpu_before);
        let mb = peak_kib as f64 * 1024.0 / 1e6;
        line(name, &format!("{seconds:.2} s, {cpu:.2} CPU-s, at most {mb:.0} MB"));
        self.peak_mb = self.peak_mb.max(mb);
        Ok(seconds)
    }
}

/// Waits until the coordinator finds a sample of `chunks`. It answers other requests earlier.
async fn wait_until_served(
    cluster: &mut BenchCluster,
    chunks: &Range<u64>,
) -> Result<(), BenchError> {
    while !matches!(count_missing(cluster, chunks).await, Ok(0)) {
        if let Some(status) = cluster.server.try_wait()? {
            return Err(
                format!("the coordinator ended ({status}): {}", cluster.log("server")?).into()
            );
        }
        tokio::time::sleep(5 * POLL_INTERVAL).await;
    }
    Ok(())
}

/// Looks up an evenly spaced sample of `chunks`, as an upload does.
async fn count_missing(cluster: &BenchCluster, chunks: &Range<u64>) -> Result<usize, BenchError> {
    let count = SAMPLE_CHUNKS as u64;
    let numbers = (0..count).map(|step| chunks.start + (chunks.end - chunks.start) * step / count);
    let chunks = numbers.map(|number| chunk_id(number).as_bytes().to_vec().into()).collect();
    let request = FindMissingRequest { project: PROJECT.into(), chunks };
    Ok(cluster.client().await?.blobs().find_missing(request).await?.into_inner().missing.len())
}

async fn run_cli(cluster: &BenchCluster, words: &'static str) -> Result<(), BenchError> {
    let mut command = cluster.cli(&cluster.server_dir());
    let output = blocking(move || command.args(words.split(' ')).output()).await??;
    if !output.status.success() {
        let text = [output.stdout, output.stderr].concat();
        return Err(format!("`{words}`: {}", String::from_utf8_lossy(&text).trim()).into());
    }
    Ok(())
}
