//! Measures an agent's CPU time for a task whose input has many files, first uncached and then cached.

use std::time::Duration;

use tokio::task::block_in_place;

use super::datasets::generate;
use crate::BenchError;
use crate::args::Args;
use crate::cluster::{BenchCluster, folder};
use crate::processes::own_cpu_seconds;
use crate::stats::{Threshold, goal, heading, line};

const PIPELINE: &str = r#"version: 3
name: start
params: { round: 0 }
stages:
  read:
    run: test -s inputs/data/part-0000/sample-00000000.bin && echo "$RUNYARD_PARAM_ROUND"
    inputs: { data: "dataset://many@1" }
"#;
const SECONDS_PER_FILE_MAX: f64 = 10.0 / 200_000.0;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!(
        "a task with {} input files of 2 KiB, the agent's CPU seconds",
        args.input_files
    ));
    let (dir, cluster) = (folder(args)?, BenchCluster::start(args, 1, 2, "warn").await?);
    let (code, agent) = (dir.path().join("code"), cluster.agents[0].id());
    let cli = |words: &str| -> Result<(), BenchError> {
        let output = cluster.cli(&code).args(words.split(' ')).output()?;
        let failure = || format!("`runyard {words}`: {}", String::from_utf8_lossy(&output.stderr));
        if output.status.success() { Ok(()) } else { Err(failure().into()) }
    };
    let run = |round: u32| -> Result<f64, BenchError> {
        let before = own_cpu_seconds(agent);
        cli(&format!("run --wait -p round={round}"))?;
        Ok(cpu_seconds_once_idle(agent) - before)
    };

    block_in_place(|| {
        generate(&dir.path().join("data"), args.input_files, 2 << 10)?;
        std::fs::create_dir(&code)?;
        std::fs::write(code.join("runyard.yaml"), PIPELINE)?;
        cli("datasets add many ../data")?;

        line("first start", &format!("{:.2}", run(1)?));
        let limit = SECONDS_PER_FILE_MAX * args.input_files as f64;
        goal("for the second start", run(2)?, Threshold::Below(limit), 2);
        Ok(())
    })
}

/// The agent removes a workspace after the run has ended, and that counts too.
pub(super) fn cpu_seconds_once_idle(pid: u32) -> f64 {
    loop {
        let before = own_cpu_seconds(pid);
        std::thread::sleep(Duration::from_secs(3));
        let after = own_cpu_seconds(pid);
        if after - before < 0.1 {
            return after;
        }
    }
}
