//! Benchmarks the CPU overhead of the agent and shim while a stage runs.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::BenchError;
use crate::args::Args;
use crate::client::{payload, pipeline};
use crate::cluster::BenchCluster;
use crate::processes::{family, own_cpu_seconds, shims};
use crate::stats::{Threshold, goal, heading, line};

/// The argument that identifies the payload process.
const WORK: &str = "__stamps";
/// Sample this long before the stage ends, since a shim's CPU time is unavailable after it exits.
const BEFORE_END: Duration = Duration::from_millis(1_500);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let seconds = args.idle.max(5);
    heading(&format!(
        "a stage of {seconds} s that writes a line a second and has a GPU with telemetry"
    ));
    let count = seconds.to_string();
    let work = [WORK, &count, "1000"];
    let cluster = BenchCluster::start_with(args, 1, (2, 1), "error").await?;
    let (client, agent) = (cluster.client().await?, cluster.agents[0].id());
    let of_agent = || family(agent, WORK).into_iter().map(own_cpu_seconds).sum::<f64>();
    let before = of_agent();
    let text = pipeline(&payload(&work)?, 1).replace("cpu: 1", "cpu: 1, gpu: 1");
    let run = client.submit(text).await?;
    let mut bare = Command::new(std::env::current_exe()?);
    let mut bare = bare.args(work).stdout(Stdio::null()).spawn()?;
    tokio::time::sleep(Duration::from_secs(seconds) - BEFORE_END).await;
    if shims(&cluster.agent_dir(0)).is_empty() {
        return Err("the stage does not run".into());
    }
    let (taken, worked) = (of_agent() - before, own_cpu_seconds(bare.id()));
    bare.wait()?;
    client.succeeded(&run).await?;
    let share = taken / (Duration::from_secs(seconds) - BEFORE_END).as_secs_f64() * 100.0;
    line("the bare command", &format!("{worked:.2} CPU-seconds"));
    line("agent and shim beside it", &format!("{taken:.2} CPU-seconds"));
    goal("% of the stage's time", share, Threshold::Below(0.5), 2);
    Ok(())
}
