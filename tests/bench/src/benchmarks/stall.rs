//! Benchmarks the write outage when the leader's disk stalls while its process and network stay
//! healthy, in a three-node cluster.

use std::collections::BTreeMap;
use std::time::Instant;

use runyard_harness::{HaCluster, MountNamespace, PowerCutDisk, with_disks};

use super::failover::{Writes, percentiles, write};
use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::cluster::program;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Size of each coordinator's disk.
const MIB: u64 = 1_024;

pub(crate) fn measure(args: &Args) -> Result<(), BenchError> {
    let n = args.losses;
    heading(&format!("write outage when the leader's disk stands still, {n} times, one client"));
    let mut outcome = Err("there were no disks".into());
    with_disks(|disks| outcome = on(disks, args));
    outcome
}

/// Starts three coordinators, each on a disk that can be stalled.
pub(super) fn group(
    disks: &MountNamespace,
    args: &Args,
) -> Result<(HaCluster, BTreeMap<String, PowerCutDisk>), BenchError> {
    let mut group = HaCluster::start(program(args)?, 3, 0);
    let mut own = BTreeMap::new();
    for name in group.names() {
        group.kill(&name);
        own.insert(name.clone(), disks.put_on_mains(&group.home(&name), MIB)?);
        group.begin(&name);
        group.wait_voters(3);
    }
    Ok((group, own))
}

fn on(disks: &MountNamespace, args: &Args) -> Result<(), BenchError> {
    let (group, own) = group(disks, args)?;
    let mut outages = Samples::default();
    for round in 1..=args.losses {
        let access = AdminAccess::of(&group)?;
        let writes = Writes::begin(move |report| write(access, report));
        writes.wait_flowing()?;
        let disk = &own[&group.leader()];
        let stood_at = Instant::now();
        disk.stand_still();
        let outage = writes.outage(stood_at);
        disk.go_on();
        drop(writes);
        group.wait_in_step();
        let outage = outage?;
        line(&format!("disk {round}"), &format!("{outage:.0} ms"));
        outages.push(outage);
    }
    line("a disk that stands still", &percentiles(&outages));
    goal("most, ms", outages.percentile(100.0), Threshold::Below(3_000.0), 0);
    Ok(())
}
