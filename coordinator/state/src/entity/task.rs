//! Tasks, their attempts and the workers of these.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    Arch, AttemptKey, ByteSize, Cause, Digest, DurationMs, ExitReport, ImageRef, NodeName, Outcome,
    Resources, StageName, TaskKey, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::checkpoint::CheckpointProgress;
use super::run::ResourceUsage;
use crate::clock::StateClock;
use crate::compact_serde::is_default;
use crate::compact_types::{BoxedDefault, CompactMap, DefaultRef};

/// One instance of a stage, or a replica of a revision.
///
/// Of the many that wait most fields say nothing yet: these are not written, and the large ones lie apart.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub key: TaskKey,
    /// The stage of the pipeline that defines it; another than the key's where a gate asked for the task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stage: Option<StageName>,
    /// Matrix label such as `seed=0,suite=ood`; empty without a matrix.
    #[serde(default, skip_serializing_if = "is_default")]
    pub label: String,
    /// The matrix values of this task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values_in: CompactMap,
    pub state: TaskState,
    pub resources: Resources,
    /// Workers of an attempt, each on a node of its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Vec<Attempt>,
    /// Attempts that ended by the user's code, and by the machine; each has its own limit of retries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub errors: u32,
    /// On the state's elapsed clock: not placed before this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_before: DurationMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub queued_at: Option<TimestampMs>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_at: Option<TimestampMs>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub content_key: Option<Digest>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub inputs: Vec<ResolvedInput>,
    /// Variables of the stage with their `${{ }}` filled in.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
    /// An input that is swapped for another model, by a gate that judges the champion anew.
    #[serde(default, skip_serializing_if = "is_default")]
    pub variant: Option<Box<(String, Digest)>>,
    /// Restored from the cache rather than run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cached: bool,
    /// Why it was restored, or why it had to run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache_reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub result: BoxedDefault<TaskResult>,
    /// Why it ended as it did, or what it waits for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gate: Option<Box<GateOutcome>>,
    /// The revision that a deploy stage made.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u32>,
    /// Attempts that left the state before their task did: those of a replica that is often started anew.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier: Option<Box<ArchivedAttempts>>,
}

/// The first attempts of a task, in the archive of its project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedAttempts {
    /// The number of the last of them.
    pub attempts: u32,
    /// Where the archive's log has the last of them. What is there names those before.
    pub offset: u64,
}

impl Task {
    /// The number of the newest attempt; 0 before the first.
    pub fn newest(&self) -> u32 {
        let gone = self.earlier.as_ref().map_or(0, |earlier| earlier.attempts);
        self.attempts.last().map_or(gone, |attempt| attempt.number)
    }

    /// An attempt by its number, unless it left the state.
    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.get(self.position(number)?)
    }

    /// The container image that it runs in, by its digest; `None`: it is a process of its host.
    pub fn image(&self) -> Option<&ImageRef> {
        self.inputs.iter().find_map(|input| match &input.source {
            ResolvedSource::Image(image) => Some(image),
            ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } => None,
        })
    }

    pub(crate) fn attempt_mut(&mut self, number: u32) -> Option<&mut Attempt> {
        let at = self.position(number)?;
        self.attempts.get_mut(at)
    }

    /// Numbers only rise, but a group that began anew leaves out some.
    fn position(&self, number: u32) -> Option<usize> {
        self.attempts.binary_search_by_key(&number, |attempt| attempt.number).ok()
    }
}

/// What a task left.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskResult {
    pub outputs: BTreeMap<String, OutputRoot>,
    /// The last value of each metric.
    pub metrics: BTreeMap<String, f64>,
    /// What the stage wrote to `$RUNYARD_OUTPUT`.
    pub values: BTreeMap<String, String>,
    /// What the stage wrote to `$RUNYARD_SUMMARY`, in Markdown.
    pub summary: String,
    /// What its node did not give as asked, though it ran; empty as a rule.
    #[serde(default)]
    pub warning: String,
    /// Mounted inputs of which it is not known what was read: they held something else at the end than when equal work
    /// was looked for, or were not looked at again.
    #[serde(default)]
    pub mounts_unsure: BTreeSet<String>,
}

impl DefaultRef for TaskResult {
    fn plain() -> &'static Self {
        static NOTHING: TaskResult = TaskResult {
            outputs: BTreeMap::new(),
            metrics: BTreeMap::new(),
            values: BTreeMap::new(),
            summary: String::new(),
            warning: String::new(),
            mounts_unsure: BTreeSet::new(),
        };
        &NOTHING
    }
}

/// An artifact of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputRoot {
    pub root: Digest,
    pub kind: String,
    pub bytes: u64,
    pub files: u64,
}

/// An input as the task will get it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedInput {
    pub name: String,
    /// Where the pipeline file says it comes from, e.g. `train.model` or `file:data/rows.csv`.
    pub from: String,
    pub source: ResolvedSource,
    pub at: Option<String>,
    /// The folder that the stage's variable names, where the outputs of a matrix share one.
    #[serde(default)]
    pub folder: Option<String>,
    /// Of an image that a tag named: the architecture of the node that was asked. It may be for no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arch: Option<Arch>,
}

impl ResolvedInput {
    /// The container image that a task runs in, which its file calls `named`.
    pub fn image(image: ImageRef, named: &ImageRef) -> Self {
        Self {
            // No input of a pipeline file can be called so.
            name: "container image".to_owned(),
            from: named.to_string(),
            source: ResolvedSource::Image(image),
            at: None,
            folder: None,
            arch: None,
        }
    }
}

/// The bytes of an input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvedSource {
    Tree(Digest),
    /// A host path.
    Mount {
        path: String,
        /// It counts by its content, not by a listing.
        digest: bool,
        /// What it held by that when the task was resolved; `None` if nobody could tell, or it was no matter.
        #[serde(default)]
        found: Option<Digest>,
    },
    /// The container image that the stage runs in, by the digest that its tag had when the run asked.
    Image(ImageRef),
}

/// Where a task stands. What an attempt is doing meanwhile is told by its workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Its needs are not met, or its inputs not resolved.
    Waiting,
    /// Ready to be placed.
    Queued,
    /// An attempt lives, a gate decides, or a deployment rolls out.
    Active,
    Succeeded,
    Failed,
    Error,
    Cancelled,
    Skipped,
}

impl TaskState {
    /// Whether the task is at its end.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Waiting | Self::Queued | Self::Active)
    }
    /// The state that an attempt's end gives its task.
    pub fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Succeeded => Self::Succeeded,
            Outcome::Ended { cause: Cause::Failure, .. } => Self::Failed,
            Outcome::Ended { cause: Cause::Error, .. } => Self::Error,
            Outcome::Ended { cause: Cause::Cancelled, .. } => Self::Cancelled,
        }
    }
    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Queued => "queued",
            Self::Active => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Error => "error",
            Self::Cancelled => "cancelled",
            Self::Skipped => "skipped",
        }
    }
}

/// One try of a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// From 1.
    pub number: u32,
    pub workers: Vec<Worker>,
    /// When it got its room.
    pub placed_at: TimestampMs,
    pub started_at: Option<TimestampMs>,
    pub ended_at: Option<TimestampMs>,
    /// Every worker may start its stage: the gang is prepared, or there is only one.
    pub go: bool,
    /// Set once by `FinishAttempt`.
    pub outcome: Option<Outcome>,
    pub exit: Option<ExitReport>,
    /// The rank of the worker whose end was the attempt's, where one is known.
    #[serde(default)]
    pub decisive: Option<u32>,
    /// Somebody wants it to end.
    pub stop: Option<StopRequest>,
    /// Number that outside systems can check to refuse an older attempt.
    pub fencing_token: u64,
    /// The attempt on its node for whose room it waits. It stays where this one ended before its turn.
    #[serde(default)]
    pub after: Option<AttemptKey>,
    /// When its outcome was known, its workers were released and their logs complete, whichever came last.
    #[serde(default)]
    pub settled_at: Option<TimestampMs>,
    /// When it got its room, by the state's summed clock: no jump of a wall clock makes it older. `None` of a time before
    /// that was noted.
    #[serde(default)]
    pub placed: Option<DurationMs>,
    /// The same of `settled_at`.
    #[serde(default)]
    pub settled: Option<DurationMs>,
    /// Of an exclusive stage, on a lost node: it has stopped by itself by now, though nobody could say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_over: bool,
    /// What it made of its devices, noted with its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used: Vec<DeviceUse>,
    /// What an hour of all its devices together costs, as their nodes said when it got them: by currency, in millionths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hour_costs: BTreeMap<String, u64>,
    /// Only where its stage saves checkpoints, and there is something to say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<CheckpointProgress>>,
}

impl Attempt {
    /// Whether it waits on its node for another's room: it holds none, and may not run.
    pub fn is_behind(&self) -> bool {
        self.after.is_some() && self.outcome.is_none() && !self.is_released()
    }

    /// Whether every worker's devices are back, or can be known to be lost with their node.
    pub fn is_released(&self) -> bool {
        self.workers.iter().all(|worker| worker.phase == WorkerPhase::Released)
    }

    /// For how long it has had its room when the state's summed clock, which stood at `clock`, is at `now`.
    pub fn had_room(&self, clock: StateClock, now: DurationMs) -> DurationMs {
        let since = now.0.saturating_sub(clock.elapsed.0);
        match self.placed {
            Some(at) => DurationMs(now.0.saturating_sub(at.0)),
            None => DurationMs(clock.wall.since(self.placed_at).0.saturating_add(since)),
        }
    }

    /// What it has used until `now`, or its end. Processor time and energy are known at the end only.
    pub fn spent(&self, now: TimestampMs) -> ResourceUsage {
        let end = self.ended_at.unwrap_or(now);
        let devices: u64 = self.workers.iter().map(|worker| worker.devices.len() as u64).sum();
        let ran_ms = end.since(self.started_at.unwrap_or(end)).0;
        ResourceUsage {
            device_ms: ran_ms * devices,
            cpu_ms: self.exit.as_ref().map_or(0, |exit| exit.cpu.0),
            energy_joules: self
                .used
                .iter()
                .filter_map(|one| one.energy_joules)
                .fold(0, u64::saturating_add),
            cost: self
                .hour_costs
                .iter()
                .map(|(currency, hour)| (currency.clone(), part_of_hour(*hour, ran_ms)))
                .filter(|(_, micros)| *micros > 0)
                .collect(),
        }
    }
}

/// What a time costs of which an hour costs so much.
fn part_of_hour(micros: u64, ms: u64) -> u64 {
    let cost = u128::from(micros) * u128::from(ms) / 3_600_000;
    u64::try_from(cost).unwrap_or(u64::MAX)
}

/// What a worker of an attempt made of a device. What its driver did not tell is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceUse {
    pub rank: u32,
    /// The device.
    pub uuid: String,
    pub time: DurationMs,
    /// The part of that over which nobody read it.
    #[serde(default)]
    pub unread: DurationMs,
    /// How busy it was, in thousandths of the time.
    pub busy_permille: Option<u16>,
    /// The same of equal parts of the time, in hundredths; `None` where nobody read it.
    pub parts_percent: Vec<Option<u8>>,
    pub memory_peak: Option<ByteSize>,
    pub energy_joules: Option<u64>,
    /// For how long its clocks were held down.
    pub slowed: Option<DurationMs>,
}

/// A wish that an attempt ends. It reaches the agents as tombstones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    pub cause: Cause,
    pub reason: String,
    /// Log index of the command that asked for it.
    pub index: u64,
    /// It is no fault of the task's, as before its turn had come: another attempt follows, and this one does not count.
    /// Whoever saves checkpoints may save one first.
    #[serde(default)]
    pub given_back: bool,
    /// It gives its place to a task that goes first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempted: bool,
}

/// The part of an attempt on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Worker {
    pub node: NodeName,
    /// UUIDs.
    pub devices: Vec<String>,
    pub phase: WorkerPhase,
    /// Of a replica's server, or of the rendezvous on rank 0.
    pub port: u16,
    /// Why it can't be killed.
    pub wedged: Option<String>,
    /// Which devices it leaves idle for longer than its stage's rule allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<String>,
    pub log: SealProgress,
    pub metrics: SealProgress,
}

/// Forward-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerPhase {
    Placed,
    Prepared,
    Running,
    Finished,
    /// No process, mount or device memory of it is left.
    Released,
}

/// How far a worker's bytes are in the blob store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealProgress {
    pub to: u64,
    /// The blob that lists the segments.
    pub manifest: Option<Digest>,
    /// Nothing will follow.
    pub complete: bool,
}

/// The verdict of a gate's statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateVerdict {
    Pass,
    Fail,
    Inconclusive,
    CannotTest,
}

impl GateVerdict {
    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Inconclusive => "inconclusive",
            Self::CannotTest => "cannot_test",
        }
    }
}

/// What became of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateDecision {
    Passed,
    Rejected,
    /// Inconclusive, and an approver is asked.
    Waiting,
    Approved,
    Refused,
}

/// A gate's decision and what it stands on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateOutcome {
    pub verdict: GateVerdict,
    pub decision: GateDecision,
    /// The blob with the decision record.
    pub record: Digest,
    /// One line for people.
    pub summary: String,
    pub approver: Option<String>,
    pub reason: String,
    /// The model that the candidate was compared with.
    #[serde(default)]
    pub champion: Option<Digest>,
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;

    #[test]
    fn a_task_that_waits_is_small() {
        // A hundred thousand of them may wait, each behind a count of its holders.
        let bytes = size_of::<Task>() + 2 * size_of::<usize>();
        assert!(bytes <= 512, "{bytes} bytes: let what few tasks say lie apart");
    }

    #[test]
    fn a_mount_of_a_version_that_surveyed_none_is_still_read() {
        #[derive(Serialize)]
        enum LegacySource {
            Mount { path: String, digest: bool },
        }
        let before = encode(&LegacySource::Mount { path: "/data".into(), digest: false });
        let now: ResolvedSource = decode("a source", &before).expect("it is read");
        let path = "/data".to_owned();
        assert_eq!(now, ResolvedSource::Mount { path, digest: false, found: None });
    }
}
