//! Benchmarks task throughput: many small tasks in one matrix, two at a time, with all guarantees
//! enabled.

use std::time::{Duration, Instant};

use crate::BenchError;
use crate::args::Args;
use crate::baselines::{HyperQueue, xargs};
use crate::client::pipeline;
use crate::cluster::BenchCluster;
use crate::processes::cpu_seconds;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Each poll makes the coordinator visit all tasks, so poll rarely enough not to affect the result.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let mut hq = HyperQueue::start(&args.hq)?;
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    // Warm up, so that one-time setup is not counted as task cost.
    let first = client.submit(pipeline("/bin/true", 1)).await?;
    client.succeeded(&first).await?;
    for &n in &args.tasks {
        heading(&format!("{n} × /bin/true in one matrix, two slots, tasks a second"));
        let (mut ours, mut spawned) = (Samples::default(), Samples::default());
        let (mut theirs, mut bare) = (Samples::default(), Samples::default());
        let (mut ratios, mut server, mut agent) =
            (Samples::default(), Samples::default(), Samples::default());
        let rate = |seconds: f64| n as f64 / seconds;
        for _ in 0..args.rounds {
            let cpu = (cpu_seconds(cluster.server.id()), cpu_seconds(cluster.agents[0].id()));
            let begun = Instant::now();
            let run = client.submit(pipeline("/bin/true", n)).await?;
            client.quiet(POLL_INTERVAL).await?;
            let own = rate(begun.elapsed().as_secs_f64());
            server.push((cpu_seconds(cluster.server.id()) - cpu.0) * 1e3 / n as f64);
            agent.push((cpu_seconds(cluster.agents[0].id()) - cpu.1) * 1e3 / n as f64);
            client.succeeded(&run).await?;
            ours.push(own);
            spawned.push(rate(xargs(n)?));
            if let Some(hq) = &mut hq {
                let with_files = rate(hq.tasks(n, true)?.seconds);
                bare.push(rate(hq.tasks(n, false)?.seconds));
                theirs.push(with_files);
                ratios.push(own / with_files);
            }
        }
        line("runyard", &ours.spread(0));
        line("xargs -P2", &spawned.spread(0));
        line("  ratio", &format!("{:.2}", ours.median() / spawned.median()));
        if !theirs.is_empty() {
            line("HyperQueue, output to files", &theirs.spread(0));
            line("HyperQueue, no output", &bare.spread(0));
            line(
                "  ratio to the better of both",
                &format!("{:.2}", ours.median() / theirs.median().max(bare.median())),
            );
            goal("of HyperQueue's tasks a second", ratios.median(), Threshold::AtLeast(1.5), 2);
        }
        line(
            "CPU, ms a task",
            &format!("coordinator {}, agent {}", server.spread(2), agent.spread(2)),
        );
    }
    Ok(())
}
