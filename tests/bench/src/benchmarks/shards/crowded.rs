//! Benchmarks shards beside many files of code, beside another project's run, and in two runs at once.

use std::time::{Duration, Instant};

use tokio::task::block_in_place;

use super::{PIPELINE, Project, output, write_shards};
use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::processes::own_cpu_seconds;
use crate::stats::{Threshold, goal, heading, line};

const TRIVIAL_PIPELINE: &str = "version: 3\nname: small\nstages: { a: { run: 'true' } }\n";
/// The name and the command of each step, in their order.
const STEPS: [(&str, &str); 3] = [("plan", "plan"), ("first run", "run"), ("cached run", "run")];
/// How many times fewer shards and files the agent's figure and the two runs have.
const SMALLER: u32 = 10;

/// The CPU seconds of each of the `STEPS`, without those of the stages' processes.
struct StepCosts {
    coordinator: [f64; 3],
    agent: [f64; 3],
}

pub(in crate::benchmarks) async fn measure(args: &Args) -> Result<(), BenchError> {
    let (shards, files) = (args.shards.get(), args.small_files);
    measure_leader(args, shards, files).await?;
    let shards = shards.div_ceil(SMALLER);
    measure_agent(args, shards, files / u64::from(SMALLER)).await?;
    measure_two_runs(args, shards).await
}

async fn measure_leader(args: &Args, shards: u32, files: u64) -> Result<(), BenchError> {
    heading(&format!("the coordinator's CPU seconds for {shards} shards beside {files} files"));
    let of_shards = step_costs(&start(args, shards, 0).await?)?.coordinator;
    let of_files = step_costs(&start(args, 1, files).await?)?.coordinator;
    let project = start(args, shards, files).await?;
    let of_both = step_costs(&project)?.coordinator;

    for (step, (name, _)) in STEPS.into_iter().enumerate() {
        let [shards, files, both] = [of_shards, of_files, of_both].map(|costs| costs[step]);
        line(name, &format!("{both:.2}; {shards:.2} without the files, {files:.2} with one shard"));
        goal("times the sum of each alone", both / (shards + files), Threshold::Below(1.2), 2);
    }
    block_in_place(|| measure_other_project(&project))
}

fn measure_other_project(project: &Project) -> Result<(), BenchError> {
    heading("another project's trivial run, seconds");
    let other = project.dir.path().join("other");
    shell(&format!("git init --quiet '{}'", other.display()))?;
    fs_err::write(other.join("runyard.yaml"), TRIVIAL_PIPELINE)?;
    let trivial_run = || {
        let begun = Instant::now();
        output(project.cluster.cli(&other), "--project lab run --no-cache")?;
        Ok::<_, BenchError>(begun.elapsed().as_secs_f64())
    };
    // The project's first run also creates its store.
    trivial_run()?;
    let alone = trivial_run()?;

    // No node has two GPUs, so the trivial run waits for the leader, and not for a slot. Another
    // command keeps the shards from being cache hits.
    let uncached = PIPELINE.replace("mkdir out", "mkdir -p out");
    let unplaceable = format!("{uncached}    resources: {{ gpu: 2 }}\n");
    fs_err::write(project.code().join("runyard.yaml"), unplaceable)?;
    project.cli("run -d")?;
    let meanwhile = trivial_run()?;
    line("alone", &format!("{alone:.2}"));
    line("times that, beside the shards", &format!("{:.1}", meanwhile / alone));
    goal("right after the shards' submission", meanwhile, Threshold::Below(1.0), 2);
    Ok(())
}

async fn measure_agent(args: &Args, shards: u32, files: u64) -> Result<(), BenchError> {
    heading(&format!("the agent's CPU seconds for {shards} shards beside {files} files"));
    let [_, without, _] = step_costs(&start(args, shards, 0).await?)?.agent;
    let [_, with, _] = step_costs(&start(args, shards, files).await?)?.agent;
    line("first run", &format!("{with:.2}; {without:.2} without the files"));
    goal("times that without", with / without, Threshold::Below(4.0), 1);
    Ok(())
}

async fn measure_two_runs(args: &Args, shards: u32) -> Result<(), BenchError> {
    heading(&format!("two runs of the same {shards} shards, a second apart"));
    let project = start(args, shards, 0).await?;
    let ran = block_in_place(|| {
        // The first run must outlast the pause.
        let slow = PIPELINE.replace("mkdir out", "sleep 0.2 && mkdir out");
        fs_err::write(project.code().join("runyard.yaml"), slow)?;
        project.cli("run -d")?;
        std::thread::sleep(Duration::from_secs(1));
        project.cli("run")?;
        // The first run may still wait for a shard that the second one ran.
        project.cli("watch shards-1")?;
        Ok::<_, BenchError>(project.shards_that_ran(1)?.len() + project.shards_that_ran(2)?.len())
    })?;
    let count = f64::from(shards);
    line("shards that ran", &ran.to_string());
    goal("shards that ran twice", ran as f64 - count, Threshold::Below(1.0), 0);
    line("runs of each shard", &format!("{:.2}", ran as f64 / count));
    Ok(())
}

/// Starts a cluster that has a dataset of `shards`, for a pipeline with `files` small files beside it.
async fn start(args: &Args, shards: u32, files: u64) -> Result<Project, BenchError> {
    let project = Project::start(args, shards).await?;
    block_in_place(|| {
        let folder = project.code().join("test/val");
        fs_err::create_dir_all(&folder)?;
        for number in 0..files {
            fs_err::write(folder.join(format!("{number}.png")), number.to_string())?;
        }
        write_shards(project.dir.path(), shards)?;
        project.cli("datasets add data ../data")
    })?;
    Ok(project)
}

/// Fails unless the second run took every shard from the cache.
fn step_costs(project: &Project) -> Result<StepCosts, BenchError> {
    let daemons = [project.cluster.server.id(), project.cluster.agents[0].id()];
    let mut costs = StepCosts { coordinator: [0.0; 3], agent: [0.0; 3] };
    block_in_place(|| {
        for (step, (_, words)) in STEPS.into_iter().enumerate() {
            let before = daemons.map(own_cpu_seconds);
            project.cli(words)?;
            let after = daemons.map(own_cpu_seconds);
            costs.coordinator[step] = after[0] - before[0];
            costs.agent[step] = after[1] - before[1];
        }
        match project.shards_that_ran(2)?.len() {
            0 => Ok(costs),
            count => Err(format!("the second run repeated {count} shards").into()),
        }
    })
}
