//! Counts the requests that fail while a deployment is rolled out and back again and again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use runyard_transport::task;
use serde_json::json;

use crate::BenchError;
use crate::args::Args;
use crate::client::{POLL_INTERVAL, payload};
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, heading, line};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const IN_FLIGHT_MAX: usize = 512;
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Traffic has moved once a server has given this many responses in a row.
const STREAK: u64 = 100;
/// The load continues for this long at the end, so that it covers the stop of the last server.
const LAST_STOP: Duration = Duration::from_secs(3);
const STABLE: &str = "stable";

/// What the clients have seen.
#[derive(Debug, Default)]
struct Responses {
    total: u64,
    failures_by_cause: BTreeMap<String, u64>,
    /// The server of the latest response, and its number of responses in a row.
    streak: (String, u64),
}

#[derive(Debug, Default)]
struct Load {
    responses: Mutex<Responses>,
    is_stopped: AtomicBool,
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let per_second = args.request_rate.get();
    heading(&format!(
        "{} cycles of deploy and rollback under {per_second} requests a second",
        args.cycles
    ));
    let serving = ServingCluster::start(args).await?;
    deploy(&serving, STABLE).await?;
    let client = reqwest::Client::builder().no_proxy().timeout(REQUEST_TIMEOUT).build()?;
    let (load, begun) = (Arc::new(Load::default()), Instant::now());
    let url = format!("http://{}/bench/predict", serving.gateway);
    let sender = task::spawn("load", Arc::clone(&load).send(client, url, per_second));
    let cycles = run_cycles(&serving, &load, args.cycles).await;
    tokio::time::sleep(LAST_STOP).await;
    load.is_stopped.store(true, Ordering::Relaxed);
    sender.await?;

    let responses = load.responses();
    let rate = responses.total as f64 / begun.elapsed().as_secs_f64();
    line("requests, half of them POST", &format!("{}, {rate:.0} a second", responses.total));
    for (cause, count) in &responses.failures_by_cause {
        line(&format!("{count} failed"), cause);
    }
    line("one cycle", &cycles?.percentiles("s"));
    let failed: u64 = responses.failures_by_cause.values().sum();
    goal(
        "share of the load that was sent",
        rate / f64::from(per_second),
        Threshold::AtLeast(0.99),
        2,
    );
    goal("failed requests", failed as f64, Threshold::Below(1.0), 0);
    Ok(())
}

/// Returns the duration of each cycle in seconds.
async fn run_cycles(
    serving: &ServingCluster,
    load: &Load,
    cycles: usize,
) -> Result<Samples, BenchError> {
    let mut seconds = Samples::default();
    for cycle in 1..=cycles {
        let (name, begun) = (format!("cycle-{cycle}"), Instant::now());
        deploy(serving, &name).await?;
        load.wait_for_server(&name).await?;
        serving.cli(&["rollback", "bench"])?;
        load.wait_for_server(STABLE).await?;
        serving.cli(&["unpin", "bench"])?;
        seconds.push(begun.elapsed().as_secs_f64());
    }
    Ok(seconds)
}

async fn deploy(serving: &ServingCluster, name: &str) -> Result<(), BenchError> {
    // The last argument lets the cluster find and stop the server.
    let folder = serving.cluster.marks()?.display().to_string();
    let run = format!("exec {}", payload(&["__serve", name, &folder])?);
    serving.deploy(json!({ "name": "bench", "run": run })).await
}

impl Load {
    /// Sends requests on a fixed schedule. The POSTs have no idempotency key, so the gateway cannot
    /// hide a lost one with a retry.
    async fn send(self: Arc<Self>, client: reqwest::Client, url: String, per_second: u32) {
        let start = tokio::time::Instant::now();
        let numbers = (0_u32..).take_while(|_| !self.is_stopped.load(Ordering::Relaxed));
        let due = futures::stream::iter(numbers).then(|number| async move {
            tokio::time::sleep_until(start + Duration::from_secs(number.into()) / per_second).await;
            number
        });
        let (load, client, url) = (&self, &client, &url);
        let send_one = |number: u32| async move {
            let request = if number.is_multiple_of(2) {
                client.get(url)
            } else {
                client.post(url).body("{}")
            };
            let outcome = server_of(request).await;
            load.record(outcome);
        };
        due.for_each_concurrent(IN_FLIGHT_MAX, send_one).await;
    }

    fn record(&self, outcome: Result<String, String>) {
        let mut responses = self.responses();
        responses.total += 1;
        match outcome {
            Ok(server) if server == responses.streak.0 => responses.streak.1 += 1,
            Ok(server) => responses.streak = (server, 1),
            Err(cause) => *responses.failures_by_cause.entry(cause).or_default() += 1,
        }
    }

    async fn wait_for_server(&self, name: &str) -> Result<(), BenchError> {
        let give_up = Instant::now() + SWITCH_TIMEOUT;
        loop {
            let (server, streak) = self.responses().streak.clone();
            if server == name && streak >= STREAK {
                return Ok(());
            }
            if Instant::now() > give_up {
                return Err(format!(
                    "`{server}` serves instead of `{name}` after {SWITCH_TIMEOUT:?}"
                )
                .into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn responses(&self) -> MutexGuard<'_, Responses> {
        self.responses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the name of the server that responded, or the cause of the failure.
async fn server_of(request: reqwest::RequestBuilder) -> Result<String, String> {
    let cause = |error: reqwest::Error| format!("{:?}", error.without_url());
    let response = request.send().await.map_err(cause)?;
    let (status, body) = (response.status(), response.text().await.map_err(cause)?);
    if status.is_success() { Ok(body) } else { Err(format!("{status}: {}", body.trim())) }
}
