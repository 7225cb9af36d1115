//! Benchmarks task throughput as a user gets it: `runyard run` uploads the code, submits a matrix of
//! small tasks to a node with two slots, and follows their states and logs to the end.

use std::time::Instant;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::{HyperQueue, shell, xargs};
use crate::client::pipeline;
use crate::cluster::{BenchCluster, earlier_args, folder};
use crate::processes::own_cpu_seconds;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// What one `runyard run` took, in seconds.
struct RunTiming {
    elapsed: f64,
    coordinator_cpu: f64,
    agent_cpu: f64,
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    for &task_count in &args.tasks {
        heading(&format!("{task_count} × /bin/true in one matrix, two slots, tasks a second"));
        compare(args, task_count).await?;
    }
    Ok(())
}

async fn compare(args: &Args, task_count: usize) -> Result<(), BenchError> {
    let rate = |seconds: f64| task_count as f64 / seconds;
    let mut runs = Vec::new();
    let (mut xargs_rates, mut hq_rates) = (Samples::default(), Samples::default());
    let mut ratios = Samples::default();
    let earlier = earlier_args(args)?;
    let (mut earlier_rates, mut earlier_ratios) = (Samples::default(), Samples::default());
    for _ in 0..args.rounds {
        let run = time_run(args, task_count).await?;
        if let Some(earlier) = &earlier {
            let seconds = time_run(earlier, task_count).await?.elapsed;
            earlier_rates.push(rate(seconds));
            earlier_ratios.push(seconds / run.elapsed);
        }
        if let Some(mut hq) = HyperQueue::start(&args.hq)? {
            let seconds = hq.tasks(task_count)?.seconds;
            hq_rates.push(rate(seconds));
            ratios.push(seconds / run.elapsed);
        }
        xargs_rates.push(rate(xargs(task_count)?));
        runs.push(run);
    }

    let rates: Samples = runs.iter().map(|run| rate(run.elapsed)).collect();
    let ms_per_task = |seconds: fn(&RunTiming) -> f64| {
        runs.iter().map(|run| 1e3 / rate(seconds(run))).collect::<Samples>().spread(2)
    };
    line("runyard run", &rates.spread(0));
    line("  coordinator's CPU, ms a task", &ms_per_task(|run| run.coordinator_cpu));
    line("  agent's CPU, ms a task", &ms_per_task(|run| run.agent_cpu));
    line("xargs -P2", &xargs_rates.spread(0));
    if !earlier_rates.is_empty() {
        line("the earlier binary", &earlier_rates.spread(0));
        line("  ratio in each round", &earlier_ratios.spread(2));
        goal("of the earlier binary's rate", earlier_ratios.median(), Threshold::AtLeast(0.95), 2);
    }
    if !hq_rates.is_empty() {
        line("HyperQueue", &hq_rates.spread(0));
        line("  ratio in each round", &ratios.spread(2));
        goal("of HyperQueue's tasks a second", ratios.median(), Threshold::AtLeast(1.0), 2);
    }
    Ok(())
}

/// Times the CLI from its start to its exit. The cluster is new, so no task comes from the stage cache.
async fn time_run(args: &Args, task_count: usize) -> Result<RunTiming, BenchError> {
    let cluster = BenchCluster::start(args, 1, 2, "info").await?;
    let project = folder(args)?;
    std::fs::write(project.path().join("runyard.yaml"), pipeline("/bin/true", task_count))?;
    // Otherwise a repository around the directory would decide what the code is.
    shell(&format!("git init --quiet '{}'", project.path().display()))?;
    let cpu = || [&cluster.server, &cluster.agents[0]].map(|child| own_cpu_seconds(child.id()));

    let ([coordinator_before, agent_before], started_at) = (cpu(), Instant::now());
    let output = cluster.cli(project.path()).arg("run").output()?;
    let (elapsed, [coordinator, agent]) = (started_at.elapsed().as_secs_f64(), cpu());
    if !output.status.success() {
        return Err(format!("`runyard run`: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(RunTiming {
        elapsed,
        coordinator_cpu: coordinator - coordinator_before,
        agent_cpu: agent - agent_before,
    })
}
