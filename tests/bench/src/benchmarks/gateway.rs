//! Benchmarks the gateway against nginx as a proxy to the same replica, with wrk.

mod capture;
pub(crate) mod openai_address;
pub(crate) mod relay;

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::{NginxProxy, nginx_replica};
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const CONNECTIONS: &str = "32";
const KEY_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one run of wrk.
#[derive(Debug, Clone, Copy)]
struct WrkResult {
    per_second: f64,
    p99_ms: f64,
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let seconds = args.load_seconds;
    heading(&format!("proxying on loopback, {CONNECTIONS} connections, {seconds} s a round"));
    if !has_tools(args) {
        return Ok(());
    }
    let serving = ServingCluster::start(args).await?;
    let run = nginx_replica(&args.nginx);
    serving.deploy(json!({ "name": "plain", "run": run })).await?;
    // The wide tolerance prevents an alarm, which would end the test whose cost is measured.
    let watch = json!({ "latency": { "tolerance": "1000%" } });
    serving.deploy(json!({ "name": "guarded", "run": run, "watch": watch })).await?;
    let key = serving.cli(&["deploy", "keys", "add", "guarded", "bench"])?;
    let guarded = format!("http://{}/guarded/", serving.gateway);
    wait_until_key_is_required(&guarded).await?;

    let replica = serving.replica_address("plain")?;
    let nginx = NginxProxy::start(&args.nginx, &serving.cluster.marks()?, &replica).await?;
    let targets = [
        ("nginx", vec![format!("http://{}/", nginx.address)]),
        ("gateway", vec![format!("http://{}/plain/", serving.gateway)]),
        ("with a key and a latency watch", vec![format!("-Hauthorization: Bearer {key}"), guarded]),
    ];
    let round = |seconds| -> Result<Vec<WrkResult>, BenchError> {
        targets.iter().map(|(_, target)| wrk(target, seconds)).collect()
    };
    // Discard a short first round, which warms up both proxies.
    round(1)?;
    let rounds = (0..args.rounds).map(|_| round(seconds)).collect::<Result<Vec<_>, _>>()?;

    let over_rounds = |figure: &dyn Fn(&[WrkResult]) -> f64| -> Samples {
        rounds.iter().map(|round| figure(round)).collect()
    };
    for (index, (name, _)) in targets.iter().enumerate() {
        let rate = over_rounds(&|round| round[index].per_second).spread(0);
        let p99 = over_rounds(&|round| round[index].p99_ms).spread(2);
        line(name, &format!("{rate} requests a second, p99 {p99} ms"));
    }
    let ratio = |index: usize| over_rounds(&|round| round[index].per_second / round[0].per_second);
    line("ratio with a key and a watch", &ratio(2).spread(2));
    goal("ratio of requests a second", ratio(1).median(), Threshold::AtLeast(1.0), 2);
    goal("the same with a key and a watch", ratio(2).median(), Threshold::AtLeast(0.9), 2);
    let excess = over_rounds(&|round| round[1].p99_ms - round[0].p99_ms);
    goal("p99 above nginx's, in ms", excess.median(), Threshold::Below(1.0), 2);
    capture::measure(args, &serving, &run).await
}

/// Returns whether nginx and wrk are installed, and reports a skip otherwise.
fn has_tools(args: &Args) -> bool {
    let tools = [&args.nginx, &"wrk".into()];
    let has_both = tools.iter().all(|tool| Command::new(tool).arg("-v").output().is_ok());
    if !has_both {
        skipped("the gateway", "install nginx and wrk; name nginx's binary with --nginx");
    }
    has_both
}

async fn wait_until_key_is_required(url: &str) -> Result<(), BenchError> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let give_up = Instant::now() + KEY_TIMEOUT;
    while client.get(url).send().await?.status() != reqwest::StatusCode::UNAUTHORIZED {
        if Instant::now() > give_up {
            return Err(format!("{url} requires no key after {KEY_TIMEOUT:?}").into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Runs wrk. Any failed request is an error, because refusing is faster than proxying.
fn wrk(target: &[String], seconds: u64) -> Result<WrkResult, BenchError> {
    let mut command = Command::new("wrk");
    command.args(["--latency", "-t1", "-c", CONNECTIONS, "-d", &seconds.to_string()]).args(target);
    let output = tokio::task::block_in_place(|| command.output())?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let has_failures = text.contains("Non-2xx") || text.contains("Socket errors");
    parse(&text).filter(|_| !has_failures).ok_or_else(|| format!("wrk failed: {text}").into())
}

fn parse(text: &str) -> Option<WrkResult> {
    let after =
        |label| text.lines().find_map(|line| line.trim().strip_prefix(label)).map(str::trim);
    let p99 = after("99%")?;
    let in_ms = |(unit, ms): (&str, f64)| Some(p99.strip_suffix(unit)?.parse::<f64>().ok()? * ms);
    let p99_ms = [("us", 1e-3), ("ms", 1.0), ("s", 1e3)].into_iter().find_map(in_ms)?;
    Some(WrkResult { per_second: after("Requests/sec:")?.parse().ok()?, p99_ms })
}
