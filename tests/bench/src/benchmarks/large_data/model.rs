//! Measures the disk space and the CPU time that a model takes from its training to its replica.

use std::process::Command;

use super::{MB, Repository, scaled};
use crate::BenchError;
use crate::args::Args;
use crate::cluster::BenchCluster;
use crate::processes::own_cpu_seconds;
use crate::serving::free_address;
use crate::stats::{Threshold, goal, heading, line};

/// The model is also the checkpoint. The training goes on for long enough that its save is noticed.
const PIPELINE: &str = r#"version: 3
name: large
ignore-warnings: [RY0515]
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir -p out && head -c BYTES /dev/urandom > out/weights && sleep 15
    checkpoint: out/
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      test "$(wc -c < "$RUNYARD_INPUT_MODEL/weights")" -eq BYTES || exit 1
      echo id,correct > rows.csv
      seq 100 | awk '{ print $1 "," ($1 % 50 > 0) }' >> rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: large@champion, if-none: absolute, anchor: none }
      checks: { correct: { metric: correct, min: 0.5, margin: 30pt } }
      promote: { model: train.model, to: large@champion }
  serve:
    needs: gate
    deploy:
      name: large
      model: large@champion
      run: exec python3 -S -m http.server "$PORT" --bind "$HOST"
      ready: { path: /, within: 5m }
"#;
const MODEL_BYTES: u64 = 2_000_000_000;
/// Three copies, and the indexes and logs beside them.
const COPIES_MAX: f64 = 3.1;
const AGENT_SECONDS_MAX: f64 = 8.0;

pub(in crate::benchmarks) async fn measure(args: &Args) -> Result<(), BenchError> {
    let bytes = scaled(args, MODEL_BYTES);
    heading(&format!("a model of {:.0} MB from its training to its replica", bytes as f64 / MB));
    let mut cluster = BenchCluster::start(args, 0, 0, "warn").await?;
    // Only a gateway finds a replica ready.
    cluster.add_gateway(free_address()?, /* gpus */ 0).await?;
    let repository = Repository::new(args, &PIPELINE.replace("BYTES", &bytes.to_string()))?;
    let daemons = [cluster.agents[0].id(), cluster.server.id()];

    let (idle, before) = (disk_bytes(&cluster)?, daemons.map(own_cpu_seconds));
    let peak = repository.peak_during_run(&cluster, || disk_bytes(&cluster))?;
    let (serving, after) = (disk_bytes(&cluster)?, daemons.map(own_cpu_seconds));

    let copies = |used: u64| used.saturating_sub(idle) as f64 / bytes as f64;
    line("copies while it serves", &format!("{:.2}", copies(serving)));
    line("the coordinator's CPU seconds", &format!("{:.1}", after[1] - before[1]));
    goal("copies at the peak", copies(peak.max(serving)), Threshold::Below(COPIES_MAX), 2);
    let seconds_max = Threshold::Below(AGENT_SECONDS_MAX * args.scale);
    goal("the agent's CPU seconds", after[0] - before[0], seconds_max, 1);
    Ok(())
}

/// Returns the disk space of the store and the node. Hard links count once, and reflinks do not.
fn disk_bytes(cluster: &BenchCluster) -> Result<u64, BenchError> {
    // `du` fails if a file vanishes under it, but still prints the total.
    let folders = [cluster.server_dir(), cluster.gateway_dir().join("..")];
    let printed = Command::new("du").arg("-skxc").args(folders).output()?.stdout;
    let printed = String::from_utf8_lossy(&printed);
    let total = printed.lines().last().and_then(|total| total.split_whitespace().next());
    Ok(total.ok_or("`du` printed no total")?.parse::<u64>()? * 1024)
}
