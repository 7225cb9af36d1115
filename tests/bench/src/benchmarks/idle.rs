//! Benchmarks the memory and CPU usage of an idle cluster.

use std::time::Duration;

use runyard_harness::HaCluster;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::HyperQueue;
use crate::client::{payload, pipeline};
use crate::cluster::{BenchCluster, program};
use crate::processes::{cpu_seconds, memory, shims};
use crate::stats::{Threshold, goal, heading, line};

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!("idle for {} s: a coordinator, two agents, a worker that sleeps", args.idle));
    let hq = HyperQueue::start(&args.hq)?;
    let cluster = BenchCluster::start(args, 2, 2, "error").await?;
    let client = cluster.client().await?;
    let mark = cluster.marks()?.join("rest");
    let run =
        client.submit(pipeline(&payload(&["__rest", &mark.display().to_string()])?, 1)).await?;
    while !mark.exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let mut watched = vec![("coordinator".to_owned(), cluster.server.id(), 40.0)];
    for (n, agent) in cluster.agents.iter().enumerate() {
        watched.push((format!("agent {n}"), agent.id(), 20.0));
        let found = shims(&cluster.agent_dir(n));
        watched.extend(found.into_iter().map(|pid| ("shim".to_owned(), pid, 3.0)));
    }
    if !watched.iter().any(|(name, ..)| name == "shim") {
        return Err("the sleeping worker's shim was not found".into());
    }
    if let Some(hq) = &hq {
        watched.push(("HyperQueue, all in one process".to_owned(), hq.pid, f64::INFINITY));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before: Vec<f64> = watched.iter().map(|(_, pid, _)| cpu_seconds(*pid)).collect();
    tokio::time::sleep(Duration::from_secs(args.idle)).await;
    for ((name, pid, limit), before) in watched.iter().zip(before) {
        let memory = memory(*pid);
        let mb = |kib: u64| kib as f64 * 1024.0 / 1e6;
        let resident = mb(memory.resident_kib);
        let share = (cpu_seconds(*pid) - before) / args.idle as f64 * 100.0;
        let own = mb(memory.proportional_kib);
        line(
            name,
            &format!(
                "resident {resident:.1} MB (proportional {own:.1}), CPU {share:.2} % of a core"
            ),
        );
        if limit.is_finite() {
            goal(&format!("{name}, resident MB"), resident, Threshold::Below(*limit), 1);
            goal(&format!("{name}, % of a core"), share, Threshold::Below(0.5), 2);
        }
    }
    client.cancel(&run).await?;
    drop(cluster);
    // This blocks: it spawns processes and sleeps.
    tokio::task::block_in_place(|| group(args))
}

/// Measures three idle coordinators, which only exchange heartbeats.
fn group(args: &Args) -> Result<(), BenchError> {
    heading(&format!("idle for {} s: three coordinators", args.idle));
    let group = HaCluster::start(program(args)?, 3, 0);
    let (leader, home) = (group.leader(), group.root().join("home"));
    let mut all = Vec::new();
    for name in ["c1", "c2", "c3"] {
        let said = std::fs::read_to_string(home.join(name).join("address.json"))?;
        let said: serde_json::Value = serde_json::from_str(&said)?;
        let pid = said["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
        all.push((name, pid.ok_or("a coordinator does not say who it is")?));
    }
    std::thread::sleep(Duration::from_secs(2));
    let before: Vec<f64> = all.iter().map(|(_, pid)| cpu_seconds(*pid)).collect();
    std::thread::sleep(Duration::from_secs(args.idle));
    let mut sum = 0.0;
    for ((name, pid), before) in all.iter().zip(before) {
        let share = (cpu_seconds(*pid) - before) / args.idle as f64 * 100.0;
        sum += share;
        let role = if *name == leader { "the leader" } else { "a follower" };
        let resident = memory(*pid).resident_kib as f64 * 1024.0 / 1e6;
        line(role, &format!("resident {resident:.1} MB, CPU {share:.2} % of a core"));
        if *name != leader {
            goal("a follower, % of a core", share, Threshold::Below(1.0), 2);
        }
    }
    goal("all three, % of a core", sum, Threshold::Below(2.0), 2);
    Ok(())
}
