//! The benchmarks, one module per row of the results table.

mod blobs;
mod cached_start;
mod commit;
mod compare;
mod container;
mod datasets;
mod failover;
mod fairness;
mod fleet;
mod follower;
mod gateway;
mod gpu_busy;
mod group;
mod idle;
mod large_data;
mod large_store;
mod latency;
mod lineage;
mod log_latency;
mod logs;
mod memory;
mod object_store;
mod overhead;
mod predictions;
mod profile;
mod reads;
mod replace;
mod repositories;
mod restart;
mod rollouts;
mod search;
mod shards;
mod stall;
mod start;
mod tasks;
mod tracking;
mod verbs;
mod wake;
mod watch;

use std::process::ExitCode;

use crate::BenchError;
use crate::args::{Args, Benchmark};

/// Runs the selected benchmarks. A failure is reported and does not stop the others.
pub(crate) async fn run(args: &Args) -> ExitCode {
    machine(args);
    let all = [
        Benchmark::Tasks,
        Benchmark::Reads,
        Benchmark::Latency,
        Benchmark::Profile,
        Benchmark::Logs,
        Benchmark::Line,
        Benchmark::Blobs,
        Benchmark::S3,
        Benchmark::Datasets,
        Benchmark::ManyFiles,
        Benchmark::Shards,
        Benchmark::Crowded,
        Benchmark::Selection,
        Benchmark::Texts,
        Benchmark::LargeModel,
        Benchmark::Verbs,
        Benchmark::LargeStore,
        Benchmark::CachedStart,
        Benchmark::Lineage,
        Benchmark::Compare,
        Benchmark::Search,
        Benchmark::Tracking,
        Benchmark::Idle,
        Benchmark::Memory,
        Benchmark::Start,
        Benchmark::Commit,
        Benchmark::Group,
        Benchmark::Restart,
        Benchmark::Replace,
        Benchmark::Watch,
        Benchmark::Container,
        Benchmark::Failover,
        Benchmark::Stall,
        Benchmark::Follower,
        Benchmark::Fair,
        Benchmark::Fleet,
        Benchmark::Overhead,
        Benchmark::GpuBusy,
        Benchmark::Repositories,
        Benchmark::Gateway,
        Benchmark::OpenaiAddress,
        Benchmark::Relay,
        Benchmark::Wake,
        Benchmark::Rollouts,
        Benchmark::Predictions,
    ];
    let mut failed = Vec::new();
    for row in all {
        if !args.rows.contains(&Benchmark::All) && !args.rows.contains(&row) {
            continue;
        }
        if let Err(error) = one(row, args).await {
            println!("!! {row:?} failed: {error}");
            failed.push(row);
        }
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("\n!! not measured: {failed:?}");
    ExitCode::FAILURE
}

async fn one(row: Benchmark, args: &Args) -> Result<(), BenchError> {
    match row {
        Benchmark::All => Ok(()),
        Benchmark::Tasks => tasks::measure(args).await,
        Benchmark::Reads => reads::measure(args).await,
        Benchmark::Latency => latency::measure(args).await,
        Benchmark::Profile => profile::measure(args).await,
        Benchmark::Logs => logs::measure(args).await,
        Benchmark::Line => log_latency::measure(args).await,
        Benchmark::Blobs => blobs::measure(args).await,
        Benchmark::S3 => object_store::measure(args).await,
        Benchmark::Datasets => datasets::measure_speed(args).await,
        Benchmark::ManyFiles => datasets::measure_memory(args).await,
        Benchmark::Shards => shards::measure(args).await,
        Benchmark::Crowded => shards::crowded::measure(args).await,
        Benchmark::Selection => large_data::selection::measure(args).await,
        Benchmark::Texts => large_data::texts::measure(args).await,
        Benchmark::LargeModel => large_data::model::measure(args).await,
        Benchmark::Verbs => verbs::measure(args).await,
        Benchmark::CachedStart => cached_start::measure(args).await,
        Benchmark::LargeStore => large_store::measure(args).await,
        Benchmark::Tracking => tracking::measure(args).await,
        Benchmark::Compare => compare::measure(args).await,
        Benchmark::Search => search::measure(args).await,
        Benchmark::Idle => idle::measure(args).await,
        Benchmark::Memory => memory::measure(args).await,
        Benchmark::Start => start::measure(args).await,
        Benchmark::Commit => commit::measure(args),
        Benchmark::Group => group::measure(args).await,
        Benchmark::Restart => restart::measure(args).await,
        Benchmark::Replace => replace::measure(args).await,
        Benchmark::Watch => watch::measure(args).await,
        Benchmark::Container => container::measure(args).await,
        Benchmark::Fair => fairness::measure(args).await,
        Benchmark::Overhead => overhead::measure(args).await,
        Benchmark::GpuBusy => gpu_busy::measure(args).await,
        Benchmark::Repositories => repositories::measure(args).await,
        Benchmark::Gateway => gateway::measure(args).await,
        Benchmark::OpenaiAddress => gateway::openai_address::measure(args).await,
        Benchmark::Relay => gateway::relay::measure(args).await,
        Benchmark::Wake => wake::measure(args).await,
        Benchmark::Rollouts => rollouts::measure(args).await,
        Benchmark::Predictions => predictions::measure(args).await,
        // These block: they spawn processes and sleep.
        Benchmark::Lineage => tokio::task::block_in_place(|| lineage::measure(args)),
        Benchmark::Fleet => tokio::task::block_in_place(|| fleet::measure(args)),
        Benchmark::Failover => tokio::task::block_in_place(|| failover::measure(args)),
        Benchmark::Stall => tokio::task::block_in_place(|| stall::measure(args)),
        Benchmark::Follower => tokio::task::block_in_place(|| follower::measure(args)),
    }
}

/// Prints a description of the machine, without which results cannot be interpreted.
fn machine(args: &Args) {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let info = read("/proc/cpuinfo");
    let cpu = info.lines().find_map(|line| {
        line.strip_prefix("model name")?.split_once(':').map(|(_, name)| name.trim())
    });
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    let load = read("/proc/loadavg");
    println!(
        "machine: {} × {}, Linux {}, load before {}",
        cores,
        cpu.unwrap_or("unknown CPU"),
        kernel.trim(),
        load.split_whitespace().next().unwrap_or("unknown"),
    );
    println!(
        "measured: {}, medians of {} interleaved rounds (lowest to highest)",
        args.runyard.display(),
        args.rounds
    );
}
