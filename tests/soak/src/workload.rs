//! The soak workloads and their expected outcomes.

use std::time::Duration;

use runyard_harness::{SeededRng, wait_for, write_files};
use serde_json::Value;

use crate::cluster::SoakCluster;

/// The CLI's exit code when no coordinator has responded for 30 seconds.
const UNREACHABLE: i32 = 69;
/// Exceeds the CLI's own timeout, since a cluster starved of CPU can be leaderless for longer.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(300);

/// What a run's stages do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SoakWorkload {
    /// Stages run until they are killed.
    Unkind(Termination),
    /// Stages count, and publish the result as an output.
    Counts,
    /// Stages count on a GPU and save checkpoints to resume from.
    Trains,
    /// Stages count as a gang on two nodes.
    Gang,
    /// Stages fail by themselves.
    Fails,
}

/// How the stages of an `Unkind` workload are terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Termination {
    /// The run is cancelled.
    Cancelled,
    /// The stages time out.
    Overdue,
    /// Their shims are killed repeatedly.
    ShimKilled,
    /// Individual processes of the stages are killed.
    ProcessKilled,
}

/// Number of steps that an ordinary stage counts.
const STEPS: u32 = 100;
/// Timeout for `Unkind` stages, however they are meant to be terminated.
const LIMIT_MS: u64 = 8_000;
/// Number of combinations of the ordinary trait bits of `unkind.sh`. As a bit, it selects the last
/// trait, which makes a stage take ten seconds to be force-killed.
const TRAITS: u64 = 64;

impl SoakWorkload {
    /// Picks a random workload; with `only_unkind`, always an `Unkind` workload.
    pub(crate) fn any(dice: &mut SeededRng, only_unkind: bool) -> Self {
        let last = if only_unkind { 4 } else { 8 };
        match dice.between(0, last) {
            0 => Self::Unkind(Termination::Cancelled),
            1 => Self::Unkind(Termination::Overdue),
            2 => Self::Unkind(Termination::ShimKilled),
            3 => Self::Unkind(Termination::ProcessKilled),
            4 => Self::Counts,
            5 => Self::Trains,
            6 => Self::Gang,
            _ => Self::Fails,
        }
    }

    /// Submits the workload and returns the run's name.
    ///
    /// # Panics
    /// Panics if the submission is rejected.
    pub(crate) fn submit(self, site: &SoakCluster, dice: &mut SeededRng) -> String {
        let folder = site.group.folder("repository");
        let text = format!("version: 3\nname: {}\nstages:\n{}", site.word, self.stages(site, dice));
        write_files(&folder, &[("runyard.yaml", &site.group.hold().named_in(&text))]);
        let key = ulid::Ulid::generate().to_string();
        let said = wait_for("a run to be taken", SUBMIT_TIMEOUT, || {
            let said = site.group.cli(&folder, &["run", "-d", "--idempotency-key", &key]);
            if said.code == Some(UNREACHABLE) { Err(said.to_string()) } else { Ok(said) }
        });
        said.exits(0).stdout.trim().to_owned()
    }

    fn stages(self, site: &SoakCluster, dice: &mut SeededRng) -> String {
        const HELD: &str =
            "    cache: false\n    inputs: { hold: { from: \"mount:HOLD\", at: hold } }\n";
        // Retry after any failure that is not the stage's own fault.
        const AGAIN: &str = "    retry: { max: 100, on: error, backoff: 500ms }\n";
        let count = |run: &str, more: &str| {
            format!("  count:\n    run: {run}\n{HELD}{AGAIN}    outputs: {{ all: out }}\n{more}")
        };
        match self {
            Self::Unkind(death) => unkind(death, site, dice, HELD),
            Self::Counts => count(
                &format!("sh hold/count.sh {STEPS}"),
                "    matrix: { axes: { n: [1, 2, 3, 4] } }\n    resources: { cpu: 0.1 }\n",
            ),
            Self::Trains => count(
                &format!("sh hold/count.sh {STEPS} 20"),
                "    checkpoint: { path: saved }\n    resources: { cpu: 0.1, gpu: 1 }\n",
            ),
            Self::Gang => count(
                &format!("sh hold/count.sh {STEPS}"),
                "    nodes: 2\n    resources: { cpu: 0.1 }\n",
            ),
            Self::Fails => format!("  fail:\n    run: sleep 3; exit 7\n{HELD}{AGAIN}"),
        }
    }

    /// Checks that a finished run had the expected outcome. Returns `Ok(false)` if that cannot be
    /// decided yet.
    pub(crate) fn judge(self, site: &SoakCluster, run: &Value) -> Result<bool, String> {
        let wanted: &[&str] = match self {
            // Stages may time out before they are killed, and a killed shim may use up the last
            // retry.
            Self::Unkind(_) => &["cancelled", "failed", "error"],
            Self::Counts | Self::Trains | Self::Gang => &["succeeded"],
            Self::Fails => &["failed"],
        };
        let state = run["state"].as_str().unwrap_or_default();
        if !wanted.contains(&state) {
            return Err(format!("{self:?} is {state}"));
        }
        match self {
            Self::Unkind(_) => Ok(true),
            Self::Fails => {
                let last = tasks(run).flat_map(attempts).last();
                let reason = last.and_then(|one| one["reason"].as_str()).unwrap_or_default();
                let is_its_own = reason.starts_with("exit status 7");
                if is_its_own { Ok(true) } else { Err(format!("it failed by `{reason}`")) }
            }
            // The end of a log may not be sealed until its agent is back.
            _ if tasks(run).any(|task| task["logs"] != "sealed") => Ok(false),
            Self::Counts | Self::Trains | Self::Gang => {
                for task in tasks(run) {
                    let last = attempts(task).last().map_or(&Value::Null, |one| &one["workers"]);
                    for rank in 0..last.as_array().map_or(0, Vec::len) {
                        if !self.counted(site, task, rank)? {
                            return Ok(false);
                        }
                    }
                }
                Ok(true)
            }
        }
    }

    /// Checks that a worker's log is complete. Returns `Ok(false)` if the log could not be fetched.
    fn counted(self, site: &SoakCluster, task: &Value, rank: usize) -> Result<bool, String> {
        let key = task["key"].as_str().unwrap_or_default();
        let args = ["logs", key, "--no-follow", "--worker", &rank.to_string()];
        let said = site.group.cli(site.group.root(), &args);
        if said.code != Some(0) {
            return Ok(false);
        }
        // A gang's lines are prefixed with their worker's name.
        let text = |line: &str| line.split_once(" │ ").map_or(line, |(_, text)| text).to_owned();
        let lines: Vec<String> = said.stdout.lines().map(text).collect();
        let first = lines.first().and_then(|line| line.strip_prefix("step "));
        let first: u32 = first.and_then(|number| number.parse().ok()).unwrap_or(1);
        let is_whole = lines.into_iter().eq((first..=STEPS).map(|step| format!("step {step}")));
        match is_whole && (first == 1 || self == Self::Trains) {
            true => Ok(true),
            false => Err(format!("worker {rank} of {key} has a log with gaps: {said}")),
        }
    }
}

/// Returns the YAML of several `Unkind` stages, each with tasks that have random traits.
fn unkind(death: Termination, site: &SoakCluster, dice: &mut SeededRng, held: &str) -> String {
    let limit_ms = match death {
        Termination::Overdue => dice.between(100, 3_000),
        _ => LIMIT_MS,
    };
    // These tasks are slow to kill, so use them rarely.
    let deaf = if dice.between(0, 6) == 0 { TRAITS } else { 0 };
    let mut stage = |name: &str, tasks: u64, more: &str| {
        let first = dice.between(0, site.ports.len() as u64);
        let traits = (first..first + tasks).map(|number| {
            let port = site.ports[number as usize % site.ports.len()];
            format!("\"{}-{port}\"", dice.between(0, TRAITS) + deaf)
        });
        let traits: Vec<String> = traits.collect();
        format!(
            "  {name}:\n    run: exec sh hold/unkind.sh {} \"$RUNYARD_MATRIX_N\"\n{held}    timeout: {limit_ms}ms\n    \
             retry: {{ max: 1, on: error, backoff: 100ms }}\n    matrix: {{ axes: {{ n: [{}] }}, fail-fast: false }}\n{more}",
            site.word,
            traits.join(", ")
        )
    };
    let mut all = stage("plain", 30, "    resources: { cpu: 0.01 }\n");
    all += &stage("gpu", 4, "    resources: { cpu: 0.01, gpu: 1 }\n");
    if let Some(containers) = &site.containers {
        let more = format!("    resources: {{ cpu: 0.01 }}\n    image: {}\n", containers.image);
        all += &stage("boxed", 1, &more);
    }
    all
}

/// Iterates over the tasks of a run.
pub(crate) fn tasks(run: &Value) -> impl Iterator<Item = &Value> {
    let stages = run["stages"].as_array().into_iter().flatten();
    stages.flat_map(|stage| stage["tasks"].as_array().into_iter().flatten())
}

/// Iterates over the attempts of a task.
pub(crate) fn attempts(task: &Value) -> impl Iterator<Item = &Value> {
    task["attempts"].as_array().into_iter().flatten()
}
