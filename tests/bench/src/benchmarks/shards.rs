//! Benchmarks `for-each` with one changed shard against DVC's `foreach`, and its growth with the
//! number of shards.

pub(super) mod crowded;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::task::block_in_place;

use super::datasets::{dvc_command, init_dvc};
use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::cluster::{BenchCluster, folder};
use crate::processes::{anonymous_kib, cpu_seconds, own_cpu_seconds};
use crate::stats::{Samples, Threshold, goal, heading, line};

const PIPELINE: &str = r#"version: 3
name: shards
stages:
  sum:
    inputs: { data: "dataset://data" }
    for-each: data
    run: mkdir out && cksum < "inputs/data/$RUNYARD_MATRIX_SHARD/rows" > out/sum
    outputs: { sums: out }
"#;
/// In DVC's favour, an output is a file rather than a folder, and the inputs are not pushed.
const DVC_PIPELINE: &str = r#"stages:
  sum:
    foreach: [SHARDS]
    do:
      cmd: cksum < data/${item}/rows > out/${item} && echo ${item} >> ran
      deps: ["data/${item}"]
      outs: ["out/${item}"]
"#;
const SHARD_BYTES: usize = 4 << 10;
const SPEEDUP: f64 = 10.0;
const GROWTH: u32 = 10;

/// What some commands took, in seconds.
struct Cost {
    elapsed: f64,
    cpu: f64,
}

pub(super) async fn measure(args: &Args) -> Result<(), BenchError> {
    compare(args, args.shards.get()).await?;
    measure_growth(args, args.growth_from.get()).await
}

async fn compare(args: &Args, count: u32) -> Result<(), BenchError> {
    heading(&format!("{count} shards, of which one has changed, seconds"));
    let (dir, mut project) = (folder(args)?, Project::start(args, count).await?);
    let repository = dir.path().join("repository");
    let (mut ours, mut dvc) = (Vec::new(), Vec::new());
    block_in_place(|| {
        project.run_all()?;
        prepare_dvc(args, &repository, count)?;
        for round in 1..=args.rounds {
            dvc.push(change_with_dvc(args, &repository, &shard_name(count / 2), round)?);
            ours.push(project.change(round)?);
        }
        Ok::<_, BenchError>(())
    })?;
    let ours = summarize("runyard datasets add and run", &ours);
    let dvc = summarize("dvc repro and dvc push", &dvc);
    goal("times DVC's speed", dvc.elapsed / ours.elapsed, Threshold::AtLeast(SPEEDUP), 1);
    goal("the same in CPU time", dvc.cpu / ours.cpu, Threshold::AtLeast(SPEEDUP), 1);
    Ok(())
}

async fn measure_growth(args: &Args, from: u32) -> Result<(), BenchError> {
    let few = measure_alone(args, from).await?;
    let many = measure_alone(args, from.saturating_mul(GROWTH)).await?;
    heading(&format!("growth with {GROWTH} times as many shards"));
    for ((name, few), (_, many)) in few.into_iter().zip(many) {
        goal(name, many / few, Threshold::Below(GROWTH.into()), 1);
    }
    Ok(())
}

/// Returns the figures whose growth is judged, with their names.
async fn measure_alone(args: &Args, count: u32) -> Result<[(&'static str, f64); 5], BenchError> {
    heading(&format!("{count} shards on a new cluster, seconds"));
    let mut project = Project::start(args, count).await?;
    let coordinator = project.cluster.server.id();
    let idle_kib = anonymous_kib(coordinator);
    let mut peak_kib = idle_kib;
    let (all, changed) = block_in_place(|| {
        std::thread::scope(|scope| {
            let runs = scope.spawn(|| {
                let all = project.run_all()?;
                let changed = (1..=args.rounds).map(|round| project.change(round));
                Ok::<_, BenchError>((all, changed.collect::<Result<Vec<_>, _>>()?))
            });
            while !runs.is_finished() {
                peak_kib = peak_kib.max(anonymous_kib(coordinator));
                std::thread::sleep(Duration::from_millis(20));
            }
            runs.join().map_err(|_| "the measuring thread panicked")?
        })
    })?;
    let (all, changed) = (summarize("all shards", &[all]), summarize("one changed", &changed));
    let [idle, peak] = [idle_kib, peak_kib].map(|kib| kib as f64 / 1024.0);
    line("coordinator's anonymous memory", &format!("{idle:.1} MiB idle, {peak:.1} MiB at most"));
    Ok([
        ("time of all shards", all.elapsed),
        ("CPU time of all shards", all.cpu),
        ("time of one changed", changed.elapsed),
        ("CPU time of one changed", changed.cpu),
        ("coordinator's memory above idle", peak - idle),
    ])
}

/// Prints the rounds' costs, and returns their medians.
fn summarize(name: &str, rounds: &[Cost]) -> Cost {
    let elapsed: Samples = rounds.iter().map(|cost| cost.elapsed).collect();
    let cpu: Samples = rounds.iter().map(|cost| cost.cpu).collect();
    line(name, &format!("{}, CPU {}", elapsed.spread(2), cpu.spread(2)));
    Cost { elapsed: elapsed.median(), cpu: cpu.median() }
}

/// The pipeline and its data, on a cluster of their own.
struct Project {
    cluster: BenchCluster,
    dir: tempfile::TempDir,
    count: u32,
    run_count: usize,
}

impl Project {
    async fn start(args: &Args, count: u32) -> Result<Self, BenchError> {
        let (dir, cluster) =
            (folder(args)?, BenchCluster::start_with(args, 1, (2, 1), "warn").await?);
        let project = Self { cluster, dir, count, run_count: 0 };
        // Otherwise a repository around the directory would decide what the code is.
        shell(&format!("git init --quiet '{}'", project.code().display()))?;
        fs_err::write(project.code().join("runyard.yaml"), PIPELINE)?;
        Ok(project)
    }

    fn code(&self) -> PathBuf {
        self.dir.path().join("code")
    }

    fn run_all(&mut self) -> Result<Cost, BenchError> {
        let names = write_shards(self.dir.path(), self.count)?;
        self.add_and_run(&names)
    }

    fn change(&mut self, round: usize) -> Result<Cost, BenchError> {
        let name = shard_name(self.count / 2);
        write_shard(self.dir.path(), &name, round)?;
        self.add_and_run(&[name])
    }

    /// Fails unless exactly the `expected` shards ran, and the others came from the cache.
    fn add_and_run(&mut self, expected: &[String]) -> Result<Cost, BenchError> {
        let daemons = [self.cluster.server.id(), self.cluster.agents[0].id()];
        let cost = time(&daemons, || {
            self.cli("datasets add data ../data")?;
            self.cli("run")
        })?;

        self.run_count += 1;
        let ran = self.shards_that_ran(self.run_count)?;
        if ran != expected {
            return Err(format!("of {} shards, Runyard ran {ran:?}", self.count).into());
        }
        Ok(cost)
    }

    /// Returns the shards that a run did not take from the cache.
    fn shards_that_ran(&self, run: usize) -> Result<Vec<String>, BenchError> {
        let shown = self.cli(&format!("describe shards-{run} -o json"))?;
        let run: Value = serde_json::from_str(&shown)?;
        let tasks = run["stages"][0]["tasks"].as_array().ok_or("the run has no tasks")?;
        if tasks.len() != self.count as usize {
            return Err(format!("{} tasks for {} shards", tasks.len(), self.count).into());
        }
        let uncached = tasks.iter().filter(|task| task["cached"] != true);
        Ok(uncached.map(|task| task["label"].as_str().unwrap_or_default().to_owned()).collect())
    }

    fn cli(&self, words: &str) -> Result<String, BenchError> {
        output(self.cluster.cli(&self.code()), words)
    }
}

/// Reaches the state after a first `repro` and `push`. That `repro` would rewrite the lock file after
/// each stage, which takes quadratic time, so the outputs are written here and committed.
fn prepare_dvc(args: &Args, repository: &Path, count: u32) -> Result<(), BenchError> {
    init_dvc(args, repository)?;
    let names = write_shards(repository, count)?.join(", ");
    fs_err::write(repository.join("dvc.yaml"), DVC_PIPELINE.replace("SHARDS", &names))?;
    let sums = "mkdir out && for name in $(ls data); do cksum < data/$name/rows > out/$name; done";
    shell(&format!("cd '{}' && {sums}", repository.display()))?;
    // The `repro` runs nothing, but fills any cache that `commit` leaves empty.
    for words in ["commit --force --quiet", "repro --quiet", "push --quiet"] {
        output(dvc_command(args, repository), words)?;
    }
    Ok(())
}

/// Fails unless exactly the changed shard ran.
fn change_with_dvc(
    args: &Args,
    repository: &Path,
    name: &str,
    round: usize,
) -> Result<Cost, BenchError> {
    write_shard(repository, name, round)?;
    let cost = time(&[], || {
        output(dvc_command(args, repository), "repro --quiet")?;
        output(dvc_command(args, repository), "push --quiet")
    })?;
    let ran = fs_err::read_to_string(repository.join("ran"))?;
    fs_err::remove_file(repository.join("ran"))?;
    if ran.trim() == name { Ok(cost) } else { Err(format!("DVC ran {ran:?}").into()) }
}

fn shard_name(index: u32) -> String {
    format!("shard-{index:04}")
}

/// Returns the shards' names.
pub(super) fn write_shards(dir: &Path, count: u32) -> Result<Vec<String>, BenchError> {
    let names = Vec::from_iter((0..count).map(shard_name));
    names.iter().try_for_each(|name| write_shard(dir, name, 0))?;
    Ok(names)
}

/// Writes a folder below `dir/data`, with one file that differs for each shard and round.
fn write_shard(dir: &Path, name: &str, round: usize) -> Result<(), BenchError> {
    let shard = dir.join("data").join(name);
    fs_err::create_dir_all(&shard)?;
    let rows = format!("{name},{round}\n").into_bytes().into_iter().cycle().take(SHARD_BYTES);
    Ok(fs_err::write(shard.join("rows"), Vec::from_iter(rows))?)
}

/// The CPU time is that of the commands and of the `daemons`, with their reaped children.
fn time(
    daemons: &[u32],
    commands: impl FnOnce() -> Result<String, BenchError>,
) -> Result<Cost, BenchError> {
    let own = std::process::id();
    let used = || {
        let of_daemons: f64 = daemons.iter().copied().map(cpu_seconds).sum();
        cpu_seconds(own) - own_cpu_seconds(own) + of_daemons
    };
    let (before, begun) = (used(), Instant::now());
    commands()?;
    Ok(Cost { elapsed: begun.elapsed().as_secs_f64(), cpu: used() - before })
}

pub(super) fn output(mut command: Command, words: &str) -> Result<String, BenchError> {
    let output = command.args(words.split(' ')).output()?;
    if !output.status.success() {
        let (program, said) = (command.get_program(), String::from_utf8_lossy(&output.stderr));
        return Err(format!("`{} {words}`: {}: {said}", program.display(), output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
