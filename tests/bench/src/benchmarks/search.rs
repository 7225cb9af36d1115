//! Benchmarks `runyard ps --where` over many pipeline runs, the older of which are archived.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use runyard_proto::v1;
use serde_json::Value;

use crate::BenchError;
use crate::args::Args;
use crate::client::{BenchClient, PROJECT};
use crate::cluster::BenchCluster;
use crate::stats::{Samples, heading, line};

/// The number of runs that are submitted at once.
const BATCH: usize = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reports twenty metrics. Every run but the first restores them from the cache.
const PIPELINE: &str = r#"version: 3
name: search
params: { lr: 0.01, batch: 32, layers: 4, optimizer: adam, dropout: 0.1 }
stages:
  train:
    run: for n in $(seq 20); do echo "{\"m$n\":0.$n}" >> "$RUNYARD_METRICS"; done
"#;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let runs = args.searched_runs;
    heading(&format!("`runyard ps --where` for the best 100 of {runs} pipeline runs, seconds"));
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    add_runs(&cluster.client().await?, runs).await?;
    let (mut seconds, dir) = (Samples::default(), cluster.marks()?);
    for _ in 0..args.rounds {
        let mut command = cluster.cli(&dir);
        command.args(["ps", "--where", "params.lr < 0.1 and metrics.m5 > 0.1"]);
        command.args(["--sort", "-metrics.m7", "-n", "100", "-o", "json"]);
        let begun = Instant::now();
        let output = command.output()?;
        seconds.push(begun.elapsed().as_secs_f64());
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if answer["total"] != runs {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("the search found {} runs: {error}", answer["total"]).into());
        }
    }
    line("runyard ps --where", &seconds.spread(3));
    Ok(())
}

/// Adds finished runs of the pipeline `search`.
pub(super) async fn add_runs(client: &BenchClient, runs: usize) -> Result<(), BenchError> {
    let mut submitted = 0;
    while submitted < runs {
        let batch = if submitted == 0 { 1 } else { BATCH.min(runs - submitted) };
        try_join_all((0..batch).map(|_| submit(client))).await?;
        client.quiet(POLL_INTERVAL).await?;
        submitted += batch;
    }
    Ok(())
}

async fn submit(client: &BenchClient) -> Result<(), BenchError> {
    let request = v1::SubmitRequest {
        project: PROJECT.into(),
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: PIPELINE.into(),
        file_name: "bench.yaml".into(),
        ..Default::default()
    };
    client.runs().submit(request).await?;
    Ok(())
}
