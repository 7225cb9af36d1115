//! Benchmarks the write outage after a three-node cluster loses its leader, compared with etcd.
//!
//! Each member, and the client, is on a separate simulated network host.

mod users;
mod writes;

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, HaClusterOptions, SeededRng, TestNetwork, with_network};
use runyard_proto::v1::{CreateTokenRequest, EventsRequest, RevokeTokenRequest};
use runyard_transport::retry::{Backoff, retry};
use tokio::runtime::Runtime;

use self::users::BackgroundClients;
use self::writes::Report;
pub(super) use self::writes::Writes;
use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::baselines::EtcdCluster;
use crate::client::{BenchClient, PROJECT, pipeline};
use crate::cluster::program;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Timeout for a cluster to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a recovered member to catch up. Up to 500 ms of jitter is added so that faults fall
/// anywhere between two heartbeats.
const REST_MS: u64 = 2_000;
/// Host of the writing client.
const CLIENT: &str = "client";
/// Host of the agent, which runs a stage throughout.
const AGENT: &str = "node-1";

/// The fault injected into the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderFault {
    Killed,
    Stopped,
    /// The leader's host is partitioned from all others.
    Cut,
}

pub(crate) fn measure(args: &Args) -> Result<(), BenchError> {
    let n = args.losses;
    heading(&format!("write outage when the leader of three is lost, {n} times each, one client"));
    let mut outcome = Err("there was no network of its own".into());
    with_network(|network| outcome = on(network, args));
    outcome
}

fn on(mut network: TestNetwork, args: &Args) -> Result<(), BenchError> {
    network.plug_in(CLIENT);
    let hosts = EtcdCluster::hosts(&mut network);
    let gateway = format!("0.0.0.0:{}", users::PORT);
    let offer = ["--simulate-gpus", "1", "--cpus", "2", "--gateway", gateway.as_str()];
    let offer = offer.map(str::to_owned).to_vec();
    let surroundings =
        HaClusterOptions { network: Some(network), offer, ..HaClusterOptions::default() };
    let mut ours = FailoverCluster::begin(HaCluster::start_in(surroundings, program(args)?, 3, 1))?;
    let mut etcd = EtcdCluster::start_on(&args.etcd, &hosts, ours.group.network())?;
    let mut dice = SeededRng::new();
    let mut theirs_rests = Cooldown::begin(&mut dice);
    let mut taken = [
        (LeaderFault::Killed, "kill -9"),
        (LeaderFault::Stopped, "SIGSTOP"),
        (LeaderFault::Cut, "network cut"),
    ]
    .map(|(loss, name)| (loss, name, Samples::default(), Samples::default()));
    for round in 1..=args.losses {
        for (loss, name, own, theirs) in &mut taken {
            let outage = ours.lose(*loss, &mut dice)?;
            own.push(outage);
            let mut said = format!("runyard {outage:.0} ms");
            if let Some(etcd) = &mut etcd {
                theirs_rests.wait();
                let outage = lose_of_etcd(etcd, ours.group.network(), *loss, &mut dice)?;
                theirs_rests = Cooldown::begin(&mut dice);
                theirs.push(outage);
                said.push_str(&format!(", etcd {outage:.0} ms"));
            }
            // Print each result immediately: many rounds take hours.
            line(&format!("{name} {round}"), &said);
        }
    }
    for (_, name, own, theirs) in &taken {
        line(&format!("{name}: runyard"), &percentiles(own));
        if !theirs.is_empty() {
            line(&format!("{name}: etcd, at its defaults"), &percentiles(theirs));
        }
        goal(&format!("{name}, p50, ms"), own.percentile(50.0), Threshold::Below(500.0), 0);
        goal(&format!("{name}, p99, ms"), own.percentile(99.0), Threshold::Below(1_000.0), 0);
    }
    goal("taken for lost, though it ran", ours.taken_for_lost()? as f64, Threshold::Below(1.0), 0);
    ours.users.end()
}

pub(super) fn percentiles(values: &Samples) -> String {
    let of = |percent| values.percentile(percent);
    format!(
        "p50 {:.0} ms, p90 {:.0} ms, p99 {:.0} ms, most {:.0} ms",
        of(50.0),
        of(90.0),
        of(99.0),
        of(100.0)
    )
}

/// The time until which a cluster gets no faults. The other cluster is tested meanwhile.
struct Cooldown(Instant);

impl Cooldown {
    fn begin(dice: &mut SeededRng) -> Self {
        Self(Instant::now() + Duration::from_millis(REST_MS + dice.between(0, 500)))
    }

    fn wait(&self) {
        std::thread::sleep(self.0.saturating_duration_since(Instant::now()));
    }
}

/// Three Runyard coordinators and an agent. Failovers must affect neither the agent's stage nor the
/// clients of its workloads.
struct FailoverCluster {
    users: BackgroundClients,
    group: HaCluster,
    run: String,
    /// Index of the first event to count.
    from: u64,
    runtime: Runtime,
    rests: Cooldown,
}

impl FailoverCluster {
    fn begin(group: HaCluster) -> Result<Self, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let access = AdminAccess::of(&group)?;
        users::serve(&group);
        let (run, from) = runtime.block_on(async {
            let client = access.any().await?;
            let run = client.submit(pipeline(users::COUNTS, 1)).await?;
            while client.run(&run).await?.state != "running" {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Ok::<_, BenchError>((run, newest(&client).await?))
        })?;
        let users = BackgroundClients::begin(&group, &run)?;
        Ok(Self { users, group, run, from, runtime, rests: Cooldown(Instant::now()) })
    }

    /// Injects a leader fault and returns the outage in milliseconds. All three coordinators are up
    /// again on return.
    fn lose(&mut self, loss: LeaderFault, dice: &mut SeededRng) -> Result<f64, BenchError> {
        self.rests.wait();
        let group = &mut self.group;
        let mut access = AdminAccess::of(group)?;
        // The client may be connected to any coordinator when the leader fails.
        let first = dice.between(0, access.addresses.len() as u64) as usize;
        access.addresses.rotate_left(first);
        let begin = || Writes::begin(move |report| write(access, report));
        let writes = group.network().on(CLIENT, begin);
        let leader = group.leader();
        writes.wait_flowing()?;
        let lost_at = Instant::now();
        match loss {
            LeaderFault::Killed => group.signal(&leader, Signal::SIGKILL),
            LeaderFault::Stopped => group.signal(&leader, Signal::SIGSTOP),
            LeaderFault::Cut => cut(group.network(), &leader, &["c1", "c2", "c3", AGENT]),
        }
        let outage = writes.outage(lost_at);
        match loss {
            LeaderFault::Killed => {
                group.wait_end(&leader, RECOVERY_TIMEOUT);
                group.begin(&leader);
            }
            LeaderFault::Stopped => group.signal(&leader, Signal::SIGCONT),
            LeaderFault::Cut => group.network().heal(),
        }
        drop(writes);
        group.wait_voters(3);
        self.rests = Cooldown::begin(dice);
        outage
    }

    /// Counts how often the agent or its stage was declared lost.
    fn taken_for_lost(&self) -> Result<usize, BenchError> {
        let access = AdminAccess::of(&self.group)?;
        self.runtime.block_on(async {
            let client = access.any().await?;
            let mut lost = 0;
            for subject in [AGENT, &self.run] {
                let request = EventsRequest {
                    project: PROJECT.into(),
                    subject: subject.to_owned(),
                    from_index: self.from,
                    ..Default::default()
                };
                let mut events = client.runs().events(request).await?.into_inner();
                while let Some(event) = events.message().await? {
                    let is_lost = event.kind == "attempt.lost"
                        || event.attributes.get("liveness").is_some_and(|now| now == "lost");
                    lost += usize::from(is_lost);
                }
            }
            let run = client.run(&self.run).await?;
            let attempts =
                run.stages.iter().flat_map(|stage| &stage.tasks).map(|t| t.attempts.len());
            match (run.state.as_str(), attempts.sum::<usize>()) {
                ("running", 1) => Ok(lost),
                (state, attempts) => {
                    Err(format!("{} is {state} after {attempts}", self.run).into())
                }
            }
        })
    }
}

/// Returns the index after the newest event.
async fn newest(client: &BenchClient) -> Result<u64, BenchError> {
    let request =
        runyard_proto::v1::ListRunsRequest { project: PROJECT.into(), ..Default::default() };
    Ok(client.runs().list(request).await?.into_inner().index + 1)
}

/// Partitions the host `lost` from the client and from `others`.
fn cut(network: &TestNetwork, lost: &str, others: &[&str]) {
    for other in others.iter().filter(|other| **other != lost).chain([&CLIENT]) {
        network.cut(lost, other);
    }
}

/// Revokes the same token repeatedly. Each request appends a Raft log entry without changing the
/// state.
pub(super) async fn write(access: AdminAccess, report: Report) -> Result<(), BenchError> {
    let fleet = access.any().await?.fleet();
    let request = CreateTokenRequest {
        kind: "user".into(),
        name: "admin".into(),
        ttl_ms: 60_000,
        ..CreateTokenRequest::default()
    };
    let id = fleet.clone().create_token(request).await?.into_inner().id;
    while report.goes_on() {
        let revoked = retry(Backoff::default(), || {
            let mut fleet = fleet.clone();
            let request = RevokeTokenRequest { id: id.clone(), ..RevokeTokenRequest::default() };
            async move { fleet.revoke_token(request).await }
        });
        revoked.await?;
        report.acknowledged();
    }
    Ok(())
}

fn lose_of_etcd(
    etcd: &mut EtcdCluster,
    network: &TestNetwork,
    loss: LeaderFault,
    dice: &mut SeededRng,
) -> Result<f64, BenchError> {
    let (first, put) = (dice.between(0, 3) as usize, etcd.writer());
    let client = async move |report: Report| {
        let mut at = first;
        while report.goes_on() {
            match put.put(at).await {
                true => report.acknowledged(),
                false => at += 1,
            }
        }
        Ok(())
    };
    let writes = network.on(CLIENT, || Writes::begin(client));
    let leader = etcd.leader(RECOVERY_TIMEOUT)?;
    writes.wait_flowing()?;
    let lost_at = Instant::now();
    match loss {
        LeaderFault::Killed => etcd.signal(leader, Signal::SIGKILL)?,
        LeaderFault::Stopped => etcd.signal(leader, Signal::SIGSTOP)?,
        LeaderFault::Cut => cut(network, &EtcdCluster::host(leader), &["m0", "m1", "m2"]),
    }
    let outage = writes.outage(lost_at);
    match loss {
        LeaderFault::Killed => network.on(&EtcdCluster::host(leader), || etcd.begin(leader))?,
        LeaderFault::Stopped => etcd.signal(leader, Signal::SIGCONT)?,
        LeaderFault::Cut => network.heal(),
    }
    drop(writes);
    outage
}
