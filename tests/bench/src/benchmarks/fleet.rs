//! Benchmarks a three-node cluster with many agents: coordinator resources per agent, and time to
//! detect a dead agent.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use runyard_harness::{FakeFleet, HaCluster, first_not_ready_times, wait_for};

use crate::BenchError;
use crate::admin_access::pid;
use crate::args::Args;
use crate::cluster::program;
use crate::processes::{cpu_seconds, memory};
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Agents that join before the baseline is taken, to exclude one-time costs.
const FIRST: usize = 50;
/// How long telemetry flows before memory is measured.
const SETTLED: Duration = Duration::from_secs(15);
const SPAN: Duration = Duration::from_secs(20);
/// Number of agents that fail in each way.
const DEAD: usize = 10;
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(args: &Args) -> Result<(), BenchError> {
    let agents = args.agents;
    heading(&format!(
        "{agents} agents with 8 GPUs, a reading of each a second, three coordinators"
    ));
    let group = HaCluster::start(program(args)?, 3, 0);
    let (leader, term) = (group.leader(), group.term());
    let pids = group.names().into_iter().map(|name| Ok((pid(&group, &name)?, name)));
    let pids = pids.collect::<Result<Vec<(u32, String)>, BenchError>>()?;
    let own = || pids.iter().map(|(pid, _)| memory(*pid).own_kib as f64).collect::<Vec<_>>();
    let mut fleet = FakeFleet::of(&group);
    fleet.join(&group, FIRST);
    std::thread::sleep(SETTLED);
    let before = own();
    let begun = Instant::now();
    fleet.join(&group, agents);
    line("all ready after", &format!("{:.1} s", begun.elapsed().as_secs_f64()));
    std::thread::sleep(SETTLED);
    let worked: Vec<f64> = pids.iter().map(|(pid, _)| cpu_seconds(*pid)).collect();
    std::thread::sleep(SPAN);
    for (((pid, name), before), worked) in pids.iter().zip(before).zip(worked) {
        let role = if *name == leader { "the leader" } else { "a follower" };
        let each = (memory(*pid).own_kib as f64 - before) / agents as f64;
        let share = (cpu_seconds(*pid) - worked) / SPAN.as_secs_f64() * 100.0;
        line(role, &format!("{each:.1} KiB for each agent, {share:.1} % of a core"));
        goal(&format!("{role}, KiB for each agent"), each, Threshold::Below(64.0), 1);
    }
    if group.term() != term {
        return Err(
            "there was an election, so the figures are of no one leader: it needs a quiet machine"
                .into(),
        );
    }
    let oldest = fleet.oldest_reading(&group)?.as_secs_f64();
    goal("the oldest reading of any GPU, s", oldest, Threshold::Below(2.0), 2);
    let missed = first_not_ready_times(&group).len();
    goal("agents that live and were missed", missed as f64, Threshold::Below(1.0), 0);
    let names = fleet.names();
    let (silent, dead) = (&names[..DEAD], &names[DEAD..2 * DEAD]);
    let silenced = noticed(&group, silent, |name| fleet.mute(name));
    let ended = noticed(&group, dead, |name| fleet.end(name));
    line("silent, noticed after", &silenced.percentiles("s"));
    line("connection reset, noticed after", &ended.percentiles("s"));
    goal("silent, s", silenced.percentile(100.0), Threshold::Below(12.0), 2);
    goal("connection reset, s", ended.percentile(100.0), Threshold::Below(2.0), 2);
    Ok(())
}

/// Applies `befall` to each agent and returns the seconds until the event that reports its failure.
fn noticed(group: &HaCluster, names: &[String], befall: impl Fn(&str)) -> Samples {
    let at = |name: &String| {
        befall(name);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        now.as_millis() as u64
    };
    let at: Vec<u64> = names.iter().map(at).collect();
    let seen = wait_for("the dead to be noticed", DETECTION_TIMEOUT, || {
        let seen = first_not_ready_times(group);
        let all: Option<Vec<u64>> = names.iter().map(|name| seen.get(name).copied()).collect();
        all.ok_or_else(|| format!("{seen:?}"))
    });
    seen.iter().zip(at).map(|(seen, at)| seen.saturating_sub(at) as f64 / 1e3).collect()
}
