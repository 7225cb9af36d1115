//! Benchmarks the restart time of one of three coordinators with many pending tasks, against an
//! etcd member with as many keys.

use std::time::{Duration, Instant};

use runyard_harness::HaCluster;
use runyard_proto::v1::{ListQuotasRequest, ListRunsRequest, SubmitRequest};
use runyard_transport::task;

use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::baselines::EtcdCluster;
use crate::client::{BenchClient, PROJECT};
use crate::cluster::program;
use crate::load::StoreWriter;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Tasks per run: three stages, each a matrix.
const RUN: usize = 3 * STAGE;
const STAGE: usize = 3_000;
/// Timeout after which a restart counts as failed.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const VALUE: [u8; 200] = [b'x'; 200];
/// Number of concurrent puts.
const PUTS: usize = 64;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let n = args.waiting;
    heading(&format!("one of three killed by -9 and started, to its first answer; {n} tasks wait"));
    let runyard = program(args)?;
    let mut group = tokio::task::block_in_place(|| HaCluster::start(runyard, 3, 0));
    let access = AdminAccess::of(&group)?;
    let client = access.one(0).await?;
    fill(&client, n).await?;
    let mut etcd = tokio::task::block_in_place(|| EtcdCluster::start(&args.etcd, false))?;
    if let Some(etcd) = &etcd {
        fill_etcd(etcd, n).await?;
    }
    let (mut ours, mut theirs) = (Samples::default(), Samples::default());
    for _ in 0..args.rounds {
        let name = tokio::task::block_in_place(|| {
            let leader = group.leader();
            let name = if leader == "c2" { "c3" } else { "c2" };
            group.kill(name);
            name
        });
        let is_it = |address: &String| address == group.address(name);
        let place = access.addresses.iter().position(is_it).unwrap_or_default();
        let (runtime, begun) = (tokio::runtime::Handle::current(), Instant::now());
        let answered = tokio::task::block_in_place(|| {
            std::thread::scope(|scope| {
                scope.spawn(|| group.begin(name));
                runtime.block_on(until(async || latest(&access, place).await))?;
                Ok::<_, BenchError>(begun.elapsed())
            })
        });
        ours.push(answered?.as_secs_f64());
        if let Some(etcd) = &mut etcd {
            theirs.push(tokio::task::block_in_place(|| etcd.restart())?.as_secs_f64());
        }
        tokio::task::block_in_place(|| group.wait_voters(3));
    }
    line("runyard", &ours.spread(2));
    if !theirs.is_empty() {
        line(&format!("etcd, {n} keys"), &theirs.spread(2));
        goal("of etcd's time", ours.median() / theirs.median(), Threshold::Below(1.0), 2);
    }
    Ok(())
}

/// Lists runs with a linearizable read, matching the read sent to etcd.
async fn latest(access: &AdminAccess, number: usize) -> Result<(), BenchError> {
    let request = ListRunsRequest { project: PROJECT.into(), limit: 1, ..Default::default() };
    access.one(number).await?.runs().list(request).await?;
    Ok(())
}

async fn until(mut done: impl AsyncFnMut() -> Result<(), BenchError>) -> Result<(), BenchError> {
    let give_up = Instant::now() + RESTART_TIMEOUT;
    loop {
        match done().await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > give_up => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Submits runs that no node can execute until `tasks` tasks are queued.
async fn fill(client: &BenchClient, tasks: usize) -> Result<(), BenchError> {
    let numbers: Vec<String> = (0..STAGE).map(|n| n.to_string()).collect();
    let mut pipeline = "version: 3\nname: bench\nstages:\n".to_owned();
    for stage in ["a", "b", "c"] {
        pipeline.push_str(&format!(
            "  {stage}:\n    run: \"true\"\n    matrix: {{ axes: {{ n: [{}] }} }}\n",
            numbers.join(", ")
        ));
    }
    let mut last = String::new();
    for _ in 0..tasks.div_ceil(RUN) {
        let request = SubmitRequest {
            project: PROJECT.into(),
            idempotency_key: ulid::Ulid::generate().to_string(),
            pipeline: pipeline.clone(),
            file_name: "bench.yaml".into(),
            ..Default::default()
        };
        last = client.runs().submit(request).await?.into_inner().run;
    }
    let queued = async || {
        let run = client.run(&last).await?;
        let waits = run.stages.iter().flat_map(|stage| &stage.tasks).find(|t| t.state != "queued");
        waits.map_or(Ok(()), |task| Err(format!("{} is {}", task.key, task.state).into()))
    };
    until(queued).await?;
    let held = client.fleet().list_quotas(ListQuotasRequest::default()).await?.into_inner();
    let held: u32 = held.items.iter().map(|quota| quota.tasks_used).sum();
    if (held as usize) < tasks {
        return Err(format!("{held} tasks wait, and not {tasks}").into());
    }
    Ok(())
}

async fn fill_etcd(etcd: &EtcdCluster, keys: usize) -> Result<(), BenchError> {
    let mut puts = Vec::new();
    for first in 0..PUTS {
        let mut member = etcd.connect(first).await?;
        puts.push(task::spawn("writer", async move {
            for key in (first..keys).step_by(PUTS) {
                member.put(&format!("key-{key}"), &VALUE).await?;
            }
            Ok::<_, tonic::Status>(())
        }));
    }
    for put in puts {
        put.await??;
    }
    Ok(())
}
