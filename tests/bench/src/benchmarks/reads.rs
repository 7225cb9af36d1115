//! Benchmarks what the observation of a stage's reads costs a reader of many small files.

use std::path::Path;
use std::time::Instant;

use serde_json::Value;
use tokio::task::block_in_place;

use super::cached_start::cpu_seconds_once_idle;
use super::datasets::generate;
use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::cluster::{BenchCluster, earlier_args, folder};
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const READER: &str = include_str!("reads/read.py");

#[derive(Clone, Copy)]
enum Place {
    Snapshot,
    Host,
}

/// The figures of one run.
#[derive(Default)]
struct Reading {
    /// Timed by the reader itself.
    files_per_second: f64,
    /// Of the whole `runyard run`, which includes all preparation and reporting.
    run_seconds: f64,
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let Some(earlier) = earlier_args(args)? else {
        skipped("a reader of small files", "name the binary to compare with --earlier");
        return Ok(());
    };
    let reader = if args.torch.is_some() { "a PyTorch DataLoader" } else { "plain Python" };

    for (place, name) in [(Place::Snapshot, "in the snapshot"), (Place::Host, "on the host")] {
        heading(&format!("{reader} reads {} files of 2 KiB {name}", args.read_files));
        let clusters = [
            BenchCluster::start(args, 1, 2, "warn").await?,
            BenchCluster::start(&earlier, 1, 2, "warn").await?,
        ];
        block_in_place(|| compare(args, place, &clusters))?;
    }
    Ok(())
}

/// `clusters` has the measured binary's cluster, and then the earlier one's.
fn compare(args: &Args, place: Place, clusters: &[BenchCluster; 2]) -> Result<(), BenchError> {
    let dir = folder(args)?;
    let code = dir.path().join("code");
    write_project(args, place, &code, &dir.path().join("data"))?;

    // Round 0 uploads the code and fills the caches.
    let mut rounds = Vec::new();
    for round in 0..=args.rounds {
        let mut pair = [Reading::default(), Reading::default()];
        for side in [round % 2, 1 - round % 2] {
            pair[side] = time_run(args, &clusters[side], &code, round)?;
        }
        if round > 0 {
            rounds.push(pair);
        }
    }

    let samples =
        |figure: &dyn Fn(&[Reading; 2]) -> f64| -> Samples { rounds.iter().map(figure).collect() };
    for (side, name) in ["runyard", "the earlier binary"].into_iter().enumerate() {
        let rates = samples(&|pair| pair[side].files_per_second);
        line(&format!("{name}, files a second"), &rates.spread(0));
        line("  the whole run, seconds", &samples(&|pair| pair[side].run_seconds).spread(2));
    }
    let ratios = samples(&|[ours, earlier]| ours.files_per_second / earlier.files_per_second);
    line("ratio of the rates in each round", &ratios.spread(3));
    goal("of the earlier binary's rate", ratios.median(), Threshold::AtLeast(0.98), 3);
    Ok(())
}

fn write_project(args: &Args, place: Place, code: &Path, host: &Path) -> Result<(), BenchError> {
    let data = match place {
        Place::Snapshot => Path::new("data"),
        Place::Host => host,
    };
    std::fs::create_dir(code)?;
    generate(&code.join(data), args.read_files, 2 << 10)?;

    let (environment, reader) = match &args.torch {
        Some(python) => {
            let python = std::path::absolute(python)?;
            let venv = python.ancestors().nth(2).ok_or("--torch needs VENV/bin/python")?;
            (format!("python: {{ venv: '{}' }}", venv.display()), "torch")
        }
        None => (String::new(), "plain"),
    };
    // The parameter keeps each round from coming from the cache.
    let pipeline = format!(
        "version: 3
name: reads
params: {{ round: 0 }}
stages:
  read:
    run: |
      echo \"round $RUNYARD_PARAM_ROUND\"
      python3 read.py '{}' {reader}
    resources: {{ cpu: 2 }}
    cache: true
    {environment}
",
        data.display()
    );
    std::fs::write(code.join("runyard.yaml"), pipeline)?;
    std::fs::write(code.join("read.py"), READER)?;
    // Otherwise a repository around the directory would decide what the code is.
    shell(&format!("git init --quiet '{}'", code.display()))
}

fn time_run(
    args: &Args,
    cluster: &BenchCluster,
    code: &Path,
    round: usize,
) -> Result<Reading, BenchError> {
    shell("sync")?;
    let mut command = cluster.cli(code);
    command.args(["run", "--wait", "-o", "json", "-p", &format!("round={round}")]);
    let started_at = Instant::now();
    let output = command.output()?;
    let run_seconds = started_at.elapsed().as_secs_f64();
    if !output.status.success() {
        return Err(format!("`runyard run`: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    // The removal of this workspace must not slow the other binary's run.
    cpu_seconds_once_idle(cluster.agents[0].id());

    let run: Value = serde_json::from_slice(&output.stdout)?;
    let values = &run["stages"][0]["tasks"][0]["values"];
    let value = |name: &str| values[name].as_str().unwrap_or_default();
    if value("files") != args.read_files.to_string() {
        return Err(format!("the reader has not read every file: {values}").into());
    }
    Ok(Reading { files_per_second: value("rate").parse()?, run_seconds })
}
