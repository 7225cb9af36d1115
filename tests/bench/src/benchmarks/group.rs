//! Benchmarks the write throughput of three coordinators against three etcd members.
//!
//! Each client sets a 200-byte secret, the cheapest way for a user to store a value. The write is
//! authorized, audited, encrypted, applied and sent to watchers; etcd puts the same value under a
//! key. Neither deduplicates retries. The CLI makes every write idempotent, for which etcd has no
//! equivalent; that cost is measured last.

use std::time::Duration;

use runyard_harness::HaCluster;
use runyard_proto::v1::SetSecretRequest;
use runyard_proto::v1::fleet_client::FleetClient;
use tonic::Status;

use crate::BenchError;
use crate::admin_access::{AdminAccess, pid};
use crate::args::Args;
use crate::baselines::{EtcdCluster, EtcdKv};
use crate::client::{AuthChannel, BenchClient, PROJECT};
use crate::cluster::program;
use crate::load::{CONNECTIONS_MAX, LoadResult, StoreWriter, write};
use crate::processes::memory;
use crate::stats::{Samples, Threshold, goal, heading, line};

const CLIENTS: [usize; 3] = [1, 16, 256];
const VALUE: [u8; 200] = [b'x'; 200];
const ROUND: Duration = Duration::from_secs(2);
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets secrets.
#[derive(Clone)]
pub(super) struct SecretWriter(pub(super) FleetClient<AuthChannel>);

impl StoreWriter for SecretWriter {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Status> {
        let (project, name, value) = (PROJECT.to_owned(), key.to_owned(), value.to_vec().into());
        self.0.set_secret(SetSecretRequest { project, name, value }).await.map(drop)
    }
}

/// Sets secrets as the CLI does, with an idempotency key under which each response is stored.
#[derive(Clone)]
struct IdempotentWriter(BenchClient);

impl StoreWriter for IdempotentWriter {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Status> {
        SecretWriter(self.0.keyed().fleet()).put(key, value).await
    }
}

/// Results of all rounds for one system and client count.
#[derive(Default)]
struct RoundResults {
    per_second: Samples,
    p99_ms: Samples,
}

impl RoundResults {
    fn push(&mut self, load: &LoadResult) {
        self.per_second.push(load.per_second);
        self.p99_ms.push(load.ms.percentile(99.0));
    }

    fn text(&self) -> String {
        format!("{} a second, p99 {} ms", self.per_second.spread(0), self.p99_ms.spread(1))
    }
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading("changes of 200 bytes a second, three coordinators");
    let runyard = program(args)?;
    let (group, etcd) = tokio::task::block_in_place(|| {
        (HaCluster::start(runyard, 3, 0), EtcdCluster::start(&args.etcd, args.etcd_tls))
    });
    let (access, etcd) = (AdminAccess::of(&group)?, etcd?);
    let leader = tokio::task::block_in_place(|| group.leader());
    let is_leader = |address: &String| address == group.address(&leader);
    let leader = access.addresses.iter().position(is_leader).unwrap_or_default();
    let their_leader = tokio::task::block_in_place(|| {
        etcd.as_ref().map(|etcd| etcd.leader(READY_TIMEOUT)).transpose()
    })?;
    let connect = async |apart: usize| {
        let (mut own, mut theirs) = (Vec::new(), Vec::new());
        for number in 0..CONNECTIONS_MAX {
            own.push(access.one(leader + number * apart).await?);
            if let (Some(etcd), Some(leader)) = (&etcd, their_leader) {
                theirs.push(etcd.connect(leader + number * apart).await?);
            }
        }
        Ok::<_, BenchError>((own, theirs))
    };
    for (place, apart) in [("at the leader", 0), ("at each in turn", 1)] {
        let (own, theirs) = connect(apart).await?;
        let own: Vec<_> = own.iter().map(|client| SecretWriter(client.fleet())).collect();
        for clients in CLIENTS {
            let name = format!("{clients} {place}");
            if let Some(ratio) = compare(&name, (&own, &theirs), clients, args.rounds).await? {
                goal("of etcd's", ratio, Threshold::AtLeast(1.0), 2);
            }
        }
    }
    if let Some(ratio) = compare_memory(&group, etcd.as_ref())? {
        goal("of etcd's memory", ratio, Threshold::Below(0.5), 2);
    }
    let (own, theirs) = connect(0).await?;
    let own: Vec<_> = own.into_iter().map(IdempotentWriter).collect();
    for clients in CLIENTS {
        let name = format!("{clients} at the leader, each made once");
        compare(&name, (&own, &theirs), clients, args.rounds).await?;
    }
    compare_memory(&group, etcd.as_ref()).map(drop)
}

/// Prints the members' resident memory and returns the ratio of Runyard's median to etcd's.
fn compare_memory(
    group: &HaCluster,
    etcd: Option<&EtcdCluster>,
) -> Result<Option<f64>, BenchError> {
    let resident = |pid| memory(pid).resident_kib as f64 / 1_024.0;
    let names = ["c1", "c2", "c3"].iter().map(|name| pid(group, name));
    let ours: Samples = names.collect::<Result<Vec<_>, _>>()?.into_iter().map(resident).collect();
    line("resident by then, MB: runyard", &ours.spread(0));
    let Some(etcd) = etcd else { return Ok(None) };
    let theirs: Samples = etcd.pids().map(resident).collect();
    line("  etcd", &theirs.spread(0));
    Ok(Some(ours.median() / theirs.median()))
}

/// Runs the same load against both systems alternately. Returns the median throughput ratio.
async fn compare(
    name: &str,
    (own, theirs): (&[impl StoreWriter], &[EtcdKv]),
    clients: usize,
    rounds: usize,
) -> Result<Option<f64>, BenchError> {
    let (mut ours, mut peers, mut ratio) =
        (RoundResults::default(), RoundResults::default(), Samples::default());
    for _ in 0..rounds {
        let load = write(own, clients, &VALUE, ROUND).await?;
        ours.push(&load);
        if !theirs.is_empty() {
            let other = write(theirs, clients, &VALUE, ROUND).await?;
            peers.push(&other);
            ratio.push(load.per_second / other.per_second);
        }
    }
    line(&format!("{name}: runyard"), &ours.text());
    if theirs.is_empty() {
        return Ok(None);
    }
    line("  etcd", &peers.text());
    line("  ratio", &ratio.spread(2));
    Ok(Some(ratio.median()))
}
