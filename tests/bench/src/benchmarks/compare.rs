//! Benchmarks the comparison of many runs with long curves, on the command line and in Chromium.

use std::path::Path;
use std::time::{Duration, Instant};

use runyard_harness::{Browser, Cluster, wait_for, write_files};
use serde_json::{Value, json};

use crate::BenchError;
use crate::args::Args;
use crate::baselines::MlflowServer;
use crate::cluster::{folder, program};
use crate::mlflow_client::REQUEST_TIMEOUT;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const SPIKE: f64 = 100.0;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Writes a noisy, falling loss with one spike.
const TRAIN: &str = r#"awk -v seed="$1" -v points="$2" -v spike="$3" 'BEGIN {
  srand(seed)
  for (step = 0; step < points; step++) {
    loss = step == int(points / 3) + seed ? spike : 2 / (1 + 10 * step / points) + rand() / 10
    printf "{\"step\": %d, \"loss\": %.6f}\n", step, loss
  }
}' > "$RUNYARD_METRICS"
"#;

/// Goes to the route in `ROUTE`, and gives the milliseconds until a frame with its chart is painted.
const DRAW: &str = "new Promise((done) => {
  const begun = performance.now();
  const check = () => document.querySelector('.metric-charts canvas')
    ? requestAnimationFrame(() => setTimeout(() => done(performance.now() - begun)))
    : requestAnimationFrame(check);
  location.hash = ROUTE;
  check();
})";

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    tokio::task::block_in_place(|| measure_runyard(args))?;
    measure_mlflow(args).await
}

/// Times the request with which MLflow's own page reads downsampled curves. Nothing is drawn.
async fn measure_mlflow(args: &Args) -> Result<(), BenchError> {
    let Some(server) = MlflowServer::start(&args.mlflow, folder(args)?).await? else {
        skipped("mlflow server", "name a Python that has MLflow with --mlflow");
        return Ok(());
    };
    let run =
        json!({ "run_name": "curve", "start_time": 1, "params": [], "tags": [], "metrics": [] });
    server.insert_runs(&vec![run; args.compared_runs])?;
    let ids = server.insert_curves(args.curve_points)?.join("&run_ids=");
    let call =
        format!("metrics/get-history-bulk-interval?metric_key=loss&max_results=500&run_ids={ids}");
    let (client, mut seconds) = (server.client()?, Samples::default());
    for _ in 0..args.rounds {
        let begun = Instant::now();
        let answer = match client.get(&call).await {
            Err(_) if begun.elapsed() >= REQUEST_TIMEOUT => {
                line("mlflow server, only the request", &format!("over {REQUEST_TIMEOUT:?}"));
                return Ok(());
            }
            answer => answer?,
        };
        seconds.push(begun.elapsed().as_secs_f64());
        if answer["metrics"].as_array().map_or(0, Vec::len) < args.compared_runs {
            return Err("`mlflow server` did not return every curve".into());
        }
    }
    line("mlflow server, only the request", &seconds.spread(3));
    Ok(())
}

fn measure_runyard(args: &Args) -> Result<(), BenchError> {
    let (runs, points) = (args.compared_runs, args.curve_points);
    heading(&format!("Comparing {runs} runs of {points} points each, seconds"));
    let cluster = Cluster::builder(program(args)?).agents(1).start();
    let names = train(&cluster, runs, points);
    let summaries = cluster.coordinator_dir().join("metric-summaries");
    // Short series are summarized only on request.
    if points >= 10_000 {
        wait_for("the summaries that the leader prepares", TIMEOUT, || {
            let files = std::fs::read_dir(&summaries).map_or(0, Iterator::count);
            if files >= runs { Ok(()) } else { Err(format!("{files} of {runs}")) }
        });
    }
    let mut browser = match log_in(&cluster) {
        Ok(browser) => Some(browser),
        Err(error) => {
            skipped("Chromium", &error.to_string());
            None
        }
    };

    // The first round finds only what was prepared in the background.
    let [mut drawn, mut printed, mut drawn_cold, mut printed_cold] =
        [(); 4].map(|()| Samples::default());
    for _ in 0..args.rounds {
        if let Some(browser) = &mut browser {
            drawn.push(draw(browser, &names)?);
        }
        printed.push(print(&cluster, &names, points)?);
        if let Some(browser) = &mut browser {
            remove(&summaries)?;
            drawn_cold.push(draw(browser, &names)?);
        }
        remove(&summaries)?;
        printed_cold.push(print(&cluster, &names, points)?);
    }
    line("runyard compare -o json", &printed.spread(3));
    line("  without summaries", &printed_cold.spread(3));
    if !drawn.is_empty() {
        line("drawn in Chromium", &drawn.spread(3));
        line("  without summaries", &drawn_cold.spread(3));
        goal("seconds until drawn", drawn.median(), Threshold::Below(1.0), 3);
    }
    Ok(())
}

/// Runs the pipeline `runs` times, and returns the runs' names.
fn train(cluster: &Cluster, runs: usize, points: usize) -> Vec<String> {
    let pipeline = format!(
        "version: 3\nname: curve\nparams: {{ seed: 0 }}\nstages:\n  train:\n    \
         resources: {{ cpu: 0.1 }}\n    run: sh train.sh $RUNYARD_PARAM_SEED {points} {SPIKE}\n"
    );
    let dir = cluster.folder("code");
    write_files(&dir, &[("runyard.yaml", pipeline.as_str()), ("train.sh", TRAIN)]);
    let run = |seed| {
        cluster.cli(&dir, &["run", "--wait", "-p", &format!("seed={seed}")]).exits(0);
        format!("curve-{seed}")
    };
    (1..=runs).map(run).collect()
}

fn remove(summaries: &Path) -> Result<(), BenchError> {
    Ok(fs_err::remove_dir_all(summaries)?)
}

/// Times `runyard compare`, and checks that every curve is whole and has its spike.
fn print(cluster: &Cluster, names: &[String], points: usize) -> Result<f64, BenchError> {
    let mut arguments = vec!["compare", "--points", "500", "-o", "json"];
    arguments.extend(names.iter().map(String::as_str));
    let begun = Instant::now();
    let output = cluster.cli(cluster.root(), &arguments).exits(0);
    let seconds = begun.elapsed().as_secs_f64();
    let answer = output.json();
    let is_whole = |item: &&Value| {
        let mut values = item["curves"][0]["values"].as_array().into_iter().flatten();
        item["curves"][0]["count"] == points && values.any(|value| *value == SPIKE)
    };
    match answer["items"].as_array().into_iter().flatten().filter(is_whole).count() {
        whole if whole == names.len() => Ok(seconds),
        whole => Err(format!("only {whole} curves are whole and have their spike").into()),
    }
}

fn log_in(cluster: &Cluster) -> Result<Browser, BenchError> {
    let token = fs_err::read_to_string(cluster.coordinator_dir().join("admin.token"))?;
    let mut browser = Browser::start()?;
    browser.resize(1440, 1000);
    browser.visit(&format!("https://{}/", cluster.address()));
    browser.fill("#token", token.trim());
    browser.click("#login button");
    browser.wait_for_element("#logout");
    Ok(browser)
}

/// Times the way from a freshly loaded page to the drawn comparison.
fn draw(browser: &mut Browser, names: &[String]) -> Result<f64, BenchError> {
    browser.value("window.isStale = true; location.hash = '#/compare'; location.reload()");
    browser.wait_until("!window.isStale && document.querySelector('#logout')");
    let route = json!(format!("#/compare?runs={}", names.join(",")));
    let ms = browser.value(&DRAW.replace("ROUTE", &route.to_string()));
    // The page polls, which would write summaries during the next measurement.
    browser.value("location.hash = '#/compare'");
    Ok(ms.as_f64().ok_or("the page gave no time")? / 1_000.0)
}
