//! Benchmarks write latency while a follower's disk stalls. The other two members form a quorum
//! without it.

use std::time::Duration;

use runyard_harness::{MountNamespace, with_disks};

use super::group::SecretWriter;
use super::stall;
use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::load::write;
use crate::stats::{Samples, Threshold, goal, heading, line};

const CLIENTS: usize = 16;
const VALUE: [u8; 200] = [b'x'; 200];
/// The measurement period; a stalled fsync lasts at least this long.
const SPAN: Duration = Duration::from_secs(2);

pub(crate) fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!("changes while a follower's disk stands still, {CLIENTS} clients"));
    let mut outcome = Err("there were no disks".into());
    with_disks(|disks| outcome = on(disks, args));
    outcome
}

fn on(disks: &MountNamespace, args: &Args) -> Result<(), BenchError> {
    let (group, own) = stall::group(disks, args)?;
    // A multi-threaded runtime keeps the connection alive between measurements.
    let runtime = tokio::runtime::Runtime::new()?;
    let access = AdminAccess::of(&group)?;
    let leader = group.leader();
    let at_leader = AdminAccess { addresses: vec![group.address(&leader).to_owned()], ..access };
    let clients = [SecretWriter(runtime.block_on(at_leader.any())?.fleet())];
    let load = || runtime.block_on(write(&clients, CLIENTS, &VALUE, SPAN));
    let (mut well, mut slow) = (Samples::default(), Samples::default());
    let mut ratio = Samples::default();
    for _ in 0..args.rounds {
        let before = load()?.ms.percentile(99.0);
        let (_, disk) = own.iter().find(|(name, _)| **name != leader).ok_or("it is alone")?;
        disk.stand_still();
        let during = load();
        // Resume the disk even after an error: a process blocked on a stalled disk cannot be
        // killed.
        disk.go_on();
        let during = during?.ms.percentile(99.0);
        group.wait_in_step();
        well.push(before);
        slow.push(during);
        ratio.push(during / before);
    }
    line("all disks are well: p99, ms", &well.spread(1));
    line("one stands still: p99, ms", &slow.spread(1));
    goal("times as long", ratio.median(), Threshold::Below(2.0), 2);
    Ok(())
}
