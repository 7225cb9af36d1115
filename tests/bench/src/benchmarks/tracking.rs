//! Benchmarks MLflow's `log_metric` and run search, compared with `mlflow server`.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use crate::BenchError;
use crate::args::Args;
use crate::baselines::MlflowServer;
use crate::cluster::{BenchCluster, folder};
use crate::mlflow_client::MlflowClient;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const CLIENTS: usize = 8;
/// Long enough to include several of the coordinator's commits.
const LOGGING: Duration = Duration::from_secs(10);
const SEARCHES_PER_ROUND: usize = 5;
const NAMES: [&str; 2] = ["runyard (TLS, token)", "mlflow server (SQLite)"];

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let cluster = BenchCluster::start(args, 0, 0, "warn").await?;
    let mut clients = vec![cluster.mlflow_client()?];
    let server = MlflowServer::start(&args.mlflow, folder(args)?).await?;
    let runs: Vec<Value> = (0..args.tracked_runs).map(example_run).collect();
    let created = futures::stream::iter(&runs).map(|run| create(&clients[0], run));
    created.buffer_unordered(32).try_collect::<Vec<()>>().await?;
    match &server {
        Some(server) => {
            server.insert_runs(&runs)?;
            clients.push(server.client()?);
        }
        None => skipped("mlflow server", "name a Python that has MLflow with --mlflow"),
    }
    measure_search(args, &clients).await?;
    measure_logging(args, &clients).await
}

async fn measure_search(args: &Args, clients: &[MlflowClient]) -> Result<(), BenchError> {
    heading(&format!("the best 100 of {} MLflow runs that match a filter, ms", args.tracked_runs));
    let search = json!({
        "experiment_ids": ["0"],
        "filter": "metrics.m0 > 0.5 and params.p0 = 'v1' and tags.t0 LIKE 'v%'",
        "order_by": ["metrics.m1 DESC"],
        "max_results": 100,
    });
    let (mut times, mut first) = (vec![Samples::default(); clients.len()], None);
    // The first searches are not timed, because each of MLflow's workers starts cold.
    for round in 0..(args.rounds + 2) * SEARCHES_PER_ROUND {
        for (client, times) in clients.iter().zip(&mut times) {
            let begun = Instant::now();
            let found = client.post("runs/search", &search).await?;
            if round >= 2 * SEARCHES_PER_ROUND {
                times.push(begun.elapsed().as_secs_f64() * 1e3);
            }
            let runs = found["runs"].as_array().ok_or("the search found no run")?;
            let names: Vec<Value> =
                runs.iter().map(|run| run["info"]["run_name"].clone()).collect();
            if *first.get_or_insert_with(|| names.clone()) != names {
                return Err("the searches found different runs".into());
            }
        }
    }
    NAMES.iter().zip(&times).for_each(|(name, times)| line(name, &times.spread(1)));
    if let [own, other] = &times[..] {
        goal("time relative to MLflow's", own.median() / other.median(), Threshold::Below(1.0), 2);
    }
    Ok(())
}

async fn measure_logging(args: &Args, clients: &[MlflowClient]) -> Result<(), BenchError> {
    heading(&format!("MLflow's log_metric from {CLIENTS} clients, requests per second"));
    let mut rates = vec![Samples::default(); clients.len()];
    for _ in 0..args.rounds {
        for (client, rates) in clients.iter().zip(&mut rates) {
            let begun = Instant::now();
            let logged =
                try_join_all((0..CLIENTS).map(|_| log_until(client, begun + LOGGING))).await?;
            let points: usize = logged.iter().map(|(_, points)| points).sum();
            rates.push(points as f64 / begun.elapsed().as_secs_f64());
            for (run, points) in logged {
                check_history(client, &run, points).await?;
            }
        }
    }
    NAMES.iter().zip(&rates).for_each(|(name, rates)| line(name, &rates.spread(0)));
    if let [own, other] = &rates[..] {
        goal("times MLflow's rate", own.median() / other.median(), Threshold::AtLeast(10.0), 1);
    }
    Ok(())
}

/// Logs one point at a time to a new run, then ends the run, which makes all its points durable.
async fn log_until(client: &MlflowClient, end: Instant) -> Result<(String, usize), BenchError> {
    let (run, mut step) = (start_run(client, &json!({ "experiment_id": "0" })).await?, 0);
    while Instant::now() < end {
        let value = 1.0 / (step + 1) as f64;
        let point = json!({ "run_id": run, "key": "loss", "value": value, "timestamp": step, "step": step });
        client.post("runs/log-metric", &point).await?;
        step += 1;
    }
    client.post("runs/update", &json!({ "run_id": run, "status": "FINISHED" })).await?;
    Ok((run, step))
}

async fn check_history(client: &MlflowClient, run: &str, logged: usize) -> Result<(), BenchError> {
    let call = format!("metrics/get-history?run_id={run}&metric_key=loss&max_results=25000");
    let (mut page, mut stored) = (client.get(&call).await?, 0);
    loop {
        stored += page["metrics"].as_array().map_or(0, Vec::len);
        let Some(token) = page["next_page_token"].as_str().filter(|it| !it.is_empty()) else {
            break;
        };
        page = client.get(&format!("{call}&page_token={token}")).await?;
    }
    if stored != logged {
        return Err(format!("{stored} of {logged} points were stored").into());
    }
    Ok(())
}

/// Returns a run with ten parameters, five tags and five metrics, whose values look random.
fn example_run(number: usize) -> Value {
    let pick = |salt: usize| (number + 1) * (7_919 + 104_729 * salt) % 1_000_003;
    let entries = |prefix: &str, count: usize| -> Vec<Value> {
        let entry =
            |n| json!({ "key": format!("{prefix}{n}"), "value": format!("v{}", pick(n) % 3) });
        (0..count).map(entry).collect()
    };
    let metric = |n: usize| json!({ "key": format!("m{n}"), "value": pick(n + 10) as f64 / 1e6, "timestamp": 1, "step": 0 });
    json!({
        "run_name": format!("run-{number}"),
        "start_time": number + 1,
        "params": entries("p", 10),
        "tags": entries("t", 5),
        "metrics": (0..5).map(metric).collect::<Vec<Value>>(),
    })
}

async fn create(client: &MlflowClient, run: &Value) -> Result<(), BenchError> {
    let new = json!({ "experiment_id": "0", "run_name": run["run_name"], "start_time": run["start_time"] });
    let id = start_run(client, &new).await?;
    let batch = json!({ "run_id": id, "params": run["params"], "tags": run["tags"], "metrics": run["metrics"] });
    client.post("runs/log-batch", &batch).await.map(drop)
}

async fn start_run(client: &MlflowClient, new: &Value) -> Result<String, BenchError> {
    let created = client.post("runs/create", new).await?;
    Ok(created["run"]["info"]["run_id"].as_str().ok_or("the run has no ID")?.to_owned())
}
