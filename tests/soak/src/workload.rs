//! What is submitted, and how each must end.

use std::time::Duration;

use runyard_harness::{SeededRng, wait_for, write_files};
use serde_json::Value;

use crate::cluster::SoakCluster;

/// What the command line ends with when no coordinator has answered for half a minute.
const UNREACHABLE: i32 = 69;
/// A group that others leave no processor goes without a leader for longer.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(300);

/// What stages of a run do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SoakWorkload {
    /// They go on until they are killed.
    Unkind(Termination),
    /// They count, and hand over what they counted.
    Counts,
    /// The same with a GPU, from checkpoint to checkpoint.
    Trains,
    /// The same on two nodes together.
    Gang,
    /// They fail by themselves.
    Fails,
}

/// How unkind stages end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Termination {
    /// Their run is cancelled.
    Cancelled,
    /// They have a time limit.
    Overdue,
    /// Shims are killed, again and again.
    ShimKilled,
    /// Single processes of theirs are killed.
    ProcessKilled,
}

/// Steps that an ordinary stage counts.
const STEPS: u32 = 100;
/// Whatever was meant for them, unkind stages don't last longer.
const LIMIT_MS: u64 = 8_000;
/// Traits that `unkind.sh` knows; the last one takes ten seconds to be killed by force.
const TRAITS: u64 = 64;

impl SoakWorkload {
    /// One of all, or of those that are killed.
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

    /// Submits it; the run's name.
    ///
    /// # Panics
    /// When it is refused.
    pub(crate) fn submit(self, site: &SoakCluster, dice: &mut SeededRng) -> String {
        let folder = site.group.folder("repository");
        let text = format!("version: 1\nname: {}\nstages:\n{}", site.word, self.stages(site, dice));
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
        // Whatever befalls it that is no fault of its own, it is tried again.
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

    /// Whether a run that is over ended as it had to. False: it can't be said yet.
    pub(crate) fn judge(self, site: &SoakCluster, run: &Value) -> Result<bool, String> {
        let wanted: &[&str] = match self {
            // Before somebody kills them they may be overdue, and a killed shim may be the last that is tried.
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
            // The end of a log may wait for its agent.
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

    /// Whether the log of a worker has all that it said. False: nobody has answered.
    fn counted(self, site: &SoakCluster, task: &Value, rank: usize) -> Result<bool, String> {
        let key = task["key"].as_str().unwrap_or_default();
        let args = ["logs", key, "--no-follow", "--worker", &rank.to_string()];
        let said = site.group.cli(site.group.root(), &args);
        if said.code != Some(0) {
            return Ok(false);
        }
        // Before the lines of a gang stands whose they are.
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

/// Several stages, each of many tasks with traits of their own.
fn unkind(death: Termination, site: &SoakCluster, dice: &mut SeededRng, held: &str) -> String {
    let limit_ms = match death {
        Termination::Overdue => dice.between(100, 3_000),
        _ => LIMIT_MS,
    };
    // It takes its time to kill those.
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

/// All tasks of a run.
pub(crate) fn tasks(run: &Value) -> impl Iterator<Item = &Value> {
    let stages = run["stages"].as_array().into_iter().flatten();
    stages.flat_map(|stage| stage["tasks"].as_array().into_iter().flatten())
}

/// All attempts of a task.
pub(crate) fn attempts(task: &Value) -> impl Iterator<Item = &Value> {
    task["attempts"].as_array().into_iter().flatten()
}
