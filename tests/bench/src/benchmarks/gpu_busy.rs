//! Benchmarks the part of the time in which a GPU runs commands, when every training has a download
//! before it and an upload after it.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Instant;

use crate::BenchError;
use crate::args::Args;
use crate::cluster::{BenchCluster, folder};
use crate::stats::{Threshold, goal, heading, line, skipped};
use crate::throttled_link::ThrottledLink;

const TRAININGS: u64 = 10;
const TRAINING_SECONDS: u64 = 20;
const TRANSFER_SECONDS: u64 = 10;
const BYTES_PER_SECOND: u64 = 2_000_000;
/// The size of each input and each output. All are random, so nothing is compressed or deduplicated.
const TRANSFER_BYTES: u64 = TRANSFER_SECONDS * BYTES_PER_SECOND;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!(
        "{TRAININGS} trainings of {TRAINING_SECONDS} s on one GPU, each with {TRANSFER_SECONDS} s of \
         download and of upload, one round"
    ));
    // Both clusters mostly wait, so they run side by side.
    let earlier = async {
        match args.earlier.clone() {
            Some(runyard) => queue_seconds(&Args { runyard, ..args.clone() }).await.map(Some),
            None => Ok(None),
        }
    };
    let (ours, earlier) = tokio::try_join!(Box::pin(queue_seconds(args)), Box::pin(earlier))?;

    let running = (TRAININGS * TRAINING_SECONDS) as f64;
    let percent = |seconds: f64| 100.0 * running / seconds;
    let show = |name: &str, seconds: f64| {
        line(name, &format!("{:.1} % of {seconds:.1} s", percent(seconds)));
    };
    show("runyard", ours);
    match earlier {
        Some(seconds) => show("the earlier release", seconds),
        None => skipped("the earlier release", "name its binary with --earlier"),
    }
    // The first download and the last upload have no training to overlap with.
    show("the limit", running + 2.0 * TRANSFER_SECONDS as f64);
    goal("% of the time in commands", percent(ours), Threshold::AtLeast(85.0), 1);
    Ok(())
}

/// Queues the trainings, and returns the seconds from opening the node until all have succeeded.
async fn queue_seconds(args: &Args) -> Result<f64, BenchError> {
    let (dir, mut cluster) = (folder(args)?, BenchCluster::start(args, 0, 0, "warn").await?);
    let link = ThrottledLink::start(cluster.address.parse()?, BYTES_PER_SECOND).await?;
    cluster.add_gpu_node(link.address).await?;
    cli(&cluster, dir.path(), &["nodes", "cordon", "gpu"]).await?;

    let code = dir.path().join("code");
    std::fs::create_dir(&code)?;
    std::fs::write(code.join("runyard.yaml"), pipeline())?;
    std::fs::write(code.join(".runyardignore"), "data.bin\n")?;
    let mut runs = Vec::new();
    for _ in 0..TRAININGS {
        let mut random = File::open("/dev/urandom")?.take(TRANSFER_BYTES);
        std::io::copy(&mut random, &mut File::create(code.join("data.bin"))?)?;
        runs.push(cli(&cluster, &code, &["run", "-d"]).await?);
    }

    let (started_at, [up_before, down_before]) = (Instant::now(), link.bytes());
    cli(&cluster, &code, &["nodes", "uncordon", "gpu"]).await?;
    for run in &runs {
        cli(&cluster, &code, &["watch", run]).await?;
    }
    let seconds = started_at.elapsed().as_secs_f64();

    let [up, down] = link.bytes();
    let (up, down) = (up - up_before, down - down_before);
    if up.min(down) < TRAININGS * TRANSFER_BYTES {
        return Err(format!("only {up} bytes went up the link and {down} down").into());
    }
    Ok(seconds)
}

fn pipeline() -> String {
    format!(
        "version: 3
name: busy
stages:
  train:
    run: head -c {TRANSFER_BYTES} /dev/urandom >model & sleep {TRAINING_SECONDS}; wait
    resources: {{ gpu: 1, cpu: 1 }}
    inputs: {{ data: 'file:data.bin' }}
    outputs: {{ model: model }}
"
    )
}

/// Runs the CLI in `dir`, and returns its output.
async fn cli(cluster: &BenchCluster, dir: &Path, words: &[&str]) -> Result<String, BenchError> {
    let output = tokio::process::Command::from(cluster.cli(dir)).args(words).output().await?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`runyard {}`: {}", words.join(" "), message.trim()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
