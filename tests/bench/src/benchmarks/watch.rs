//! Benchmarks event delivery latency, with many watchers of a single run and a few watchers of all
//! events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use runyard_harness::HaCluster;
use runyard_proto::v1::{
    CancelRequest, EventsRequest, ListRunsRequest, RetryRequest, SubmitRequest,
};
use runyard_transport::task;
use tokio::task::JoinHandle;

use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::client::{BenchClient, PROJECT, pipeline};
use crate::cluster::program;
use crate::payload::now_ns;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Number of runs, each with its own watcher.
const RUNS: usize = 200;
/// Number of watchers of all events.
const ALL: usize = 10;
/// Tasks per run.
const TASKS: usize = 8;
/// Number of clients that generate events.
const DRIVERS: usize = 4;
/// `WARM` is the warm-up period; `SPAN` is the measurement period.
const WARM: Duration = Duration::from_secs(3);
const SPAN: Duration = Duration::from_secs(15);
/// Time for in-flight events to arrive at the end.
const REST: Duration = Duration::from_secs(1);

type Watcher = JoinHandle<Result<Vec<f64>, tonic::Status>>;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let wanted = args.events;
    heading(&format!(
        "{wanted} events a second to {RUNS} who watch a run and {ALL} who watch all, three coordinators"
    ));
    let runyard = program(args)?;
    let group = tokio::task::block_in_place(|| HaCluster::start(runyard, 3, 0));
    let access = AdminAccess::of(&group)?;
    let client = access.any().await?;
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        // The run is accepted even though no node can execute it.
        let request = SubmitRequest {
            project: PROJECT.into(),
            idempotency_key: ulid::Ulid::generate().to_string(),
            pipeline: pipeline("true", TASKS),
            file_name: "bench.yaml".into(),
            no_cache: true,
            ..Default::default()
        };
        runs.push(client.runs().submit(request).await?.into_inner().run);
    }
    let request = ListRunsRequest { project: PROJECT.into(), limit: 1, ..Default::default() };
    let now = client.runs().list(request).await?.into_inner().index;

    let from = Instant::now() + WARM;
    let (seen, until) = (Arc::<AtomicU64>::default(), from + SPAN);
    let (mut of_runs, mut of_all) = (Vec::new(), Vec::new());
    for (number, run) in runs.iter().enumerate() {
        let client = access.one(number).await?;
        of_runs.push(task::spawn(
            "watcher",
            watch(client, run.clone(), now, (from, until), Arc::default()),
        ));
    }
    for number in 0..ALL {
        let (client, seen) = (access.one(number).await?, Arc::clone(&seen));
        of_all.push(task::spawn("watcher", watch(client, String::new(), now, (from, until), seen)));
    }
    let mut drivers = Vec::new();
    for part in runs.chunks(RUNS / DRIVERS) {
        let goes_on = {
            let (seen, begun) = (Arc::clone(&seen), Instant::now());
            move || {
                let due = begun.elapsed().as_secs_f64() * wanted as f64;
                (seen.load(Ordering::Relaxed) as f64) < due * ALL as f64
            }
        };
        drivers
            .push(task::spawn("driver", drive(access.any().await?, part.to_vec(), until, goes_on)));
    }
    for driver in drivers {
        driver.await??;
    }
    let (of_runs, counted) = gather(of_runs).await?;
    let (of_all, all) = gather(of_all).await?;
    let rate = (all / ALL) as f64 / SPAN.as_secs_f64();
    line("events a second", &format!("{rate:.0}, {counted} of them to those who watch a run"));
    line("lag to those who watch a run", &of_runs.percentiles("ms"));
    line("lag to those who watch all", &of_all.percentiles("ms"));
    goal("events a second", rate, Threshold::AtLeast(wanted as f64 * 0.95), 0);
    goal("p99 of a run, ms", of_runs.percentile(99.0), Threshold::Below(100.0), 0);
    goal("p99 of all, ms", of_all.percentile(99.0), Threshold::Below(100.0), 0);
    Ok(())
}

async fn gather(watchers: Vec<Watcher>) -> Result<(Samples, usize), BenchError> {
    let mut ages = Vec::new();
    for watcher in watchers {
        ages.extend(watcher.await??);
    }
    let count = ages.len();
    Ok((ages.into_iter().collect(), count))
}

/// Returns the latency in milliseconds of each event about `subject` that arrives between `from`
/// and `until`.
async fn watch(
    client: BenchClient,
    subject: String,
    now: u64,
    (from, until): (Instant, Instant),
    seen: Arc<AtomicU64>,
) -> Result<Vec<f64>, tonic::Status> {
    let request = EventsRequest {
        project: PROJECT.into(),
        subject,
        follow: true,
        from_index: now + 1,
        ..Default::default()
    };
    let mut events = client.runs().events(request).await?.into_inner();
    let mut ages = Vec::new();
    let end = tokio::time::Instant::from_std(until + REST);
    while let Ok(next) = tokio::time::timeout_at(end, events.message()).await {
        let event = next?.ok_or_else(|| tonic::Status::aborted("the events ended"))?;
        if event.bookmark {
            continue;
        }
        seen.fetch_add(1, Ordering::Relaxed);
        let at = Instant::now();
        if at >= from && at < until {
            ages.push(now_ns() as f64 / 1e6 - event.at_ms as f64);
        }
    }
    Ok(ages)
}

/// Generates events by cancelling and retrying runs in turn, whenever `is_due` asks for more.
async fn drive(
    client: BenchClient,
    runs: Vec<String>,
    until: Instant,
    is_due: impl Fn() -> bool,
) -> Result<(), tonic::Status> {
    for run in runs.iter().cycle() {
        while !is_due() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if Instant::now() >= until {
            break;
        }
        let (project, run) = (PROJECT.to_owned(), run.clone());
        let cancel =
            CancelRequest { project: project.clone(), run: run.clone(), ..Default::default() };
        client.runs().cancel(cancel).await?;
        client.runs().retry(RetryRequest { project, run, ..Default::default() }).await?;
    }
    Ok(())
}
