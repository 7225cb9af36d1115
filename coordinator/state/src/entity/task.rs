//! Tasks, their attempts, and the workers of each attempt.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::git_requirements::without_credentials;
use runyard_types::{
    Arch, AttemptKey, ByteSize, Cause, Digest, DurationMs, ExitReport, ImageRef, NodeName, Outcome,
    Resources, StageName, TaskKey, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::checkpoint::CheckpointProgress;
use super::diagnosis::{HangDiagnosis, HangRecord, HangStatus, RankError};
use super::release::Objection;
use super::run::ResourceUsage;
use super::sweep::{MetricRungs, SweepRole};
use crate::clock::StateClock;
use crate::compact_serde::is_default;
use crate::compact_types::{BoxedDefault, CompactMap, DefaultRef};

/// One instance of a stage, or one replica of a revision.
///
/// Most fields of a waiting task are still empty, and there can be many such tasks. Default values
/// are therefore not serialized, and large fields are boxed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub key: TaskKey,
    /// The pipeline stage that defines the task. It differs from the stage in `key` if a gate added
    /// the task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stage: Option<StageName>,
    /// Matrix label such as `seed=0,suite=ood`; empty without a matrix.
    #[serde(default, skip_serializing_if = "is_default")]
    pub label: String,
    /// The matrix values of this task, or the hyperparameter values of a trial.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values_in: CompactMap,
    pub state: TaskState,
    pub resources: Resources,
    /// The number of workers per attempt, each on a different node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Option<Box<str>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Vec<Attempt>,
    /// The number of attempts that failed in user code. `errors` counts infrastructure errors, and
    /// each count has its own retry limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub errors: u32,
    /// The earliest time at which the task may be placed, on the elapsed clock.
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
    /// The stage's environment variables, with `${{ }}` expressions expanded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BoxedDefault<BTreeMap<String, String>>,
    /// The name of an input and the model to substitute for it, if a gate added this task to
    /// evaluate the champion or the anchor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub variant: Option<Box<(String, Digest)>>,
    /// Whether the result was restored from the cache rather than computed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cached: bool,
    /// Why the task was restored from the cache, or why it had to run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache_reason: BoxedDefault<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub result: BoxedDefault<TaskResult>,
    /// Why the task ended as it did, or what it is waiting for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gate: Option<Box<GateOutcome>>,
    /// For a deploy task, the revision that it created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u32>,
    /// Attempts that were archived before the task itself, which happens to replicas that restart
    /// often.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier: Option<Box<ArchivedAttempts>>,
    /// Set for the tasks of a stage with `tune:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep_role: Option<Box<SweepRole>>,
}

/// Locates a task's oldest attempts in its project's archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedAttempts {
    /// The number of the last archived attempt.
    pub attempts: u32,
    /// The offset of the last archived attempts in the archive log. That record links to the
    /// earlier ones.
    pub offset: u64,
}

impl Task {
    /// Returns the number of the newest attempt, or 0 if there has been none.
    pub fn newest(&self) -> u32 {
        let last_archived = self.earlier.as_ref().map_or(0, |archived| archived.attempts);
        self.attempts.last().map_or(last_archived, |attempt| attempt.number)
    }

    /// Returns the attempt with this number, unless it was archived.
    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.get(self.position(number)?)
    }

    /// Returns the task's container image, pinned by digest, or `None` if the task runs as a host
    /// process.
    pub fn image(&self) -> Option<&ImageRef> {
        self.inputs.iter().find_map(|input| match &input.source {
            ResolvedSource::Image(image) => Some(image),
            ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } | ResolvedSource::Git { .. } => {
                None
            }
        })
    }

    /// Returns the task's git requirements, each as its `URL@REF` and its commit.
    pub fn git_commits(&self) -> impl Iterator<Item = (&String, &String)> {
        self.inputs.iter().filter_map(|input| match &input.source {
            ResolvedSource::Git { requirement, commit } => Some((requirement, commit)),
            ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } | ResolvedSource::Image(_) => {
                None
            }
        })
    }

    pub(crate) fn attempt_mut(&mut self, number: u32) -> Option<&mut Attempt> {
        let index = self.position(number)?;
        self.attempts.get_mut(index)
    }

    /// Returns the index of an attempt in `attempts`. Numbers are increasing, but may have gaps
    /// after a re-bootstrap.
    fn position(&self, number: u32) -> Option<usize> {
        self.attempts.binary_search_by_key(&number, |attempt| attempt.number).ok()
    }
}

/// The outputs, metrics and values that a task produced.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskResult {
    pub outputs: BTreeMap<String, OutputRoot>,
    /// The last value of each metric.
    pub metrics: BTreeMap<String, f64>,
    /// What the stage wrote to `$RUNYARD_OUTPUT`.
    pub values: BTreeMap<String, String>,
    /// What the stage wrote to `$RUNYARD_SUMMARY`, in Markdown.
    pub summary: String,
    /// Describes anything that the node could not provide as requested, although the task ran.
    /// Usually empty.
    #[serde(default)]
    pub warning: String,
    /// Mounted inputs whose content during the run is uncertain, because they changed between the
    /// cache lookup and the end of the task or were not checked again.
    #[serde(default)]
    pub mounts_unsure: BTreeSet<String>,
    /// For a trial of a sweep with early stopping, its values at the rungs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rungs: Option<Box<MetricRungs>>,
    /// For a distributed task that failed, the error of the rank that failed first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank_error: Option<Box<RankError>>,
}

impl DefaultRef for TaskResult {
    fn default_ref() -> &'static Self {
        static EMPTY: TaskResult = TaskResult {
            outputs: BTreeMap::new(),
            metrics: BTreeMap::new(),
            values: BTreeMap::new(),
            summary: String::new(),
            warning: String::new(),
            mounts_unsure: BTreeSet::new(),
            rungs: None,
            rank_error: None,
        };
        &EMPTY
    }
}

/// An output artifact of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputRoot {
    pub root: Digest,
    pub kind: String,
    pub bytes: u64,
    pub files: u64,
}

/// An input of a task, resolved to its actual source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedInput {
    pub name: String,
    /// The source as written in the pipeline file, for example `train.model` or
    /// `file:data/rows.csv`.
    pub from: String,
    pub source: ResolvedSource,
    /// The path in the workspace at which the input appears, if the stage names one.
    pub at: Option<String>,
    /// The directory that the stage's variable points to, if the outputs of a matrix share one.
    #[serde(default)]
    pub folder: Option<String>,
    /// For an image given by tag, the architecture of the node that resolved it. The image may not
    /// support any other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arch: Option<Arch>,
}

impl ResolvedInput {
    /// Creates the input for a task's container image. `reference` is the reference as written in the
    /// pipeline file.
    pub fn image(image: ImageRef, reference: &ImageRef) -> Self {
        Self {
            // This name cannot collide with an input in a pipeline file.
            name: "container image".to_owned(),
            from: reference.to_string(),
            source: ResolvedSource::Image(image),
            at: None,
            folder: None,
            arch: None,
        }
    }

    /// Creates the input for the git requirement `URL@REF` of a task's Python environment.
    pub fn git(requirement: String, commit: String) -> Self {
        Self {
            name: "git requirement".to_owned(),
            from: without_credentials(&requirement),
            source: ResolvedSource::Git { requirement, commit },
            at: None,
            folder: None,
            arch: None,
        }
    }
}

/// Where the content of an input comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvedSource {
    Tree(Digest),
    /// A host path.
    Mount {
        path: String,
        /// Whether the mount is fingerprinted by its content rather than by a directory listing.
        digest: bool,
        /// The fingerprint when the task was resolved, or `None` if it was unavailable or not
        /// needed.
        #[serde(default)]
        found: Option<Digest>,
    },
    /// The stage's container image, pinned to the digest that its tag had when the run resolved it.
    Image(ImageRef),
    /// A Python requirement on a git branch or tag, given as `URL@REF`, and the commit that the run
    /// resolved it to.
    Git {
        requirement: String,
        commit: String,
    },
}

/// The lifecycle state of a task. The progress of an active attempt is tracked by its workers'
/// phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task's dependencies have not finished, or its inputs are not resolved yet.
    Waiting,
    /// Ready to be placed.
    Queued,
    /// An attempt is live, a gate is being decided, a sweep is running, or a deployment is rolling
    /// out.
    Active,
    Succeeded,
    Failed,
    Error,
    Cancelled,
    Skipped,
}

impl TaskState {
    /// Returns whether the task has finished.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Waiting | Self::Queued | Self::Active)
    }

    /// Returns the task state that corresponds to an attempt's outcome.
    pub fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Succeeded => Self::Succeeded,
            Outcome::Ended { cause: Cause::Failure, .. } => Self::Failed,
            Outcome::Ended { cause: Cause::Error, .. } => Self::Error,
            Outcome::Ended { cause: Cause::Cancelled, .. } => Self::Cancelled,
        }
    }

    /// Returns the name shown to users.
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
    /// The attempt's number, starting at 1.
    pub number: u32,
    pub workers: Vec<Worker>,
    /// When the attempt received its allocation.
    pub placed_at: TimestampMs,
    pub started_at: Option<TimestampMs>,
    pub ended_at: Option<TimestampMs>,
    /// Whether the workers may start the stage, because the whole gang is prepared or there is only
    /// one worker.
    pub go: bool,
    /// Set once by `FinishAttempt`.
    pub outcome: Option<Outcome>,
    pub exit: Option<ExitReport>,
    /// The rank of the worker whose exit determined the attempt's outcome, if known.
    #[serde(default)]
    pub decisive: Option<u32>,
    /// The request to stop the attempt, if there is one.
    pub stop: Option<StopRequest>,
    /// A number that external systems can compare to reject an older attempt.
    pub fencing_token: u64,
    /// For a prefetched attempt, the attempt on the same node whose allocation it waits for.
    /// Remains set if this attempt ends before inheriting it.
    #[serde(default)]
    pub after: Option<AttemptKey>,
    /// The time by which the outcome was known, all workers were released and all logs were
    /// complete.
    #[serde(default)]
    pub settled_at: Option<TimestampMs>,
    /// `placed_at` on the elapsed clock, which wall clock jumps do not affect. `None` before state
    /// version 3.
    #[serde(default)]
    pub placed: Option<DurationMs>,
    /// `settled_at` on the elapsed clock.
    #[serde(default)]
    pub settled: Option<DurationMs>,
    /// For an exclusive attempt on a lost node, whether its lease has expired. It has then stopped
    /// itself, although its node cannot confirm that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_over: bool,
    /// Device utilization, recorded when the attempt ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used: Vec<DeviceUse>,
    /// The hourly cost of all the attempt's devices at placement time, in millionths of each
    /// currency.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hour_costs: BTreeMap<String, u64>,
    /// The checkpoint state. Present only if the stage saves checkpoints and there is something to
    /// record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<CheckpointProgress>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hang: Option<Box<HangRecord>>,
}

impl Attempt {
    /// Returns the diagnosis if the attempt hangs now.
    pub fn ongoing_hang(&self) -> Option<&HangDiagnosis> {
        let hang = self.hang.as_ref()?;
        let is_ongoing = self.outcome.is_none() && hang.status != HangStatus::Resumed;
        is_ongoing.then_some(&hang.diagnosis)
    }

    /// Returns the diagnosis if the attempt was asked to stop because it hung.
    pub fn stopping_hang(&self) -> Option<&HangDiagnosis> {
        let hang = self.hang.as_ref()?;
        (hang.status == HangStatus::Stopped).then_some(&hang.diagnosis)
    }

    /// Returns whether the attempt is prefetched and still waiting for another attempt's
    /// allocation. It holds no resources and may not run.
    pub fn is_behind(&self) -> bool {
        self.after.is_some() && self.outcome.is_none() && !self.is_released()
    }

    /// Returns whether all workers have released their devices, or are known to have lost them with
    /// their node.
    pub fn is_released(&self) -> bool {
        self.workers.iter().all(|worker| worker.phase == WorkerPhase::Released)
    }

    /// Returns how long the attempt has held its allocation at elapsed time `now`. `clock` is the
    /// state's clock as of the last entry.
    pub fn had_room(&self, clock: StateClock, now: DurationMs) -> DurationMs {
        let since_last_entry = now.0.saturating_sub(clock.elapsed.0);
        match self.placed {
            Some(placed) => DurationMs(now.0.saturating_sub(placed.0)),
            None => DurationMs(clock.wall.since(self.placed_at).0.saturating_add(since_last_entry)),
        }
    }

    /// Returns the resources used until `now`, or until the attempt ended. CPU time and energy are
    /// known only after the end.
    pub fn spent(&self, now: TimestampMs) -> ResourceUsage {
        let end = self.ended_at.unwrap_or(now);
        let thousandths: u64 = self.workers.iter().map(Worker::gpu_thousandths).sum();
        let ran_ms = end.since(self.started_at.unwrap_or(end)).0;

        ResourceUsage {
            device_ms: u64::try_from(u128::from(ran_ms) * u128::from(thousandths) / 1_000)
                .unwrap_or(u64::MAX),
            cpu_ms: self.exit.as_ref().map_or(0, |exit| exit.cpu.0),
            energy_joules: self
                .used
                .iter()
                .filter_map(|device| device.energy_joules)
                .fold(0, u64::saturating_add),
            cost: self
                .hour_costs
                .iter()
                .map(|(currency, hourly)| (currency.clone(), prorated_hourly_cost(*hourly, ran_ms)))
                .filter(|(_, micros)| *micros > 0)
                .collect(),
        }
    }
}

/// Returns the cost of `ms` milliseconds at an hourly rate of `micros`.
fn prorated_hourly_cost(micros: u64, ms: u64) -> u64 {
    let cost = u128::from(micros) * u128::from(ms) / 3_600_000;
    u64::try_from(cost).unwrap_or(u64::MAX)
}

/// A worker's utilization of one device. Values that the driver did not report are `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceUse {
    pub rank: u32,
    /// The device's UUID.
    pub uuid: String,
    pub time: DurationMs,
    /// The part of `time` for which the device was not sampled.
    #[serde(default)]
    pub unread: DurationMs,
    /// The fraction of the time that the device was busy, in thousandths.
    pub busy_permille: Option<u16>,
    /// The busy percentage in each of several equal intervals, or `None` for an interval without
    /// samples.
    pub parts_percent: Vec<Option<u8>>,
    pub memory_peak: Option<ByteSize>,
    pub energy_joules: Option<u64>,
    /// How long the device's clocks were throttled.
    pub slowed: Option<DurationMs>,
}

/// A request to stop an attempt. Agents receive it as tombstones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    pub cause: Cause,
    pub reason: String,
    /// The log index of the command that made the request.
    pub index: u64,
    /// Whether the task is requeued without counting this attempt, because it is not at fault (for
    /// example, it had not started yet). A stage that saves checkpoints may save one first.
    #[serde(default)]
    pub given_back: bool,
    /// Whether the attempt is being preempted by a waiting task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempted: bool,
}

/// The part of an attempt that runs on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Worker {
    pub node: NodeName,
    /// Device UUIDs.
    pub devices: Vec<String>,
    /// The thousandths that the worker holds of its one device, or `None` for whole devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<u32>,
    pub phase: WorkerPhase,
    /// The port of a replica's server, or of the gang's rendezvous on rank 0.
    pub port: u16,
    /// Why the worker cannot be killed, if it is wedged.
    pub wedged: Option<String>,
    /// Describes the devices that the worker has left idle for longer than its stage allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<String>,
    pub log: SealProgress,
    pub metrics: SealProgress,
}

impl Worker {
    /// Returns the thousandths of a GPU that the worker holds, summed over its devices.
    pub fn gpu_thousandths(&self) -> u64 {
        self.devices.len() as u64 * u64::from(self.share.unwrap_or(runyard_types::WHOLE_GPU))
    }
}

/// The lifecycle phase of a worker, which only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerPhase {
    Placed,
    Prepared,
    Running,
    Finished,
    /// None of the worker's processes, mounts or device memory remain.
    Released,
}

/// How much of a worker's log or metrics has been sealed into the blob store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealProgress {
    pub to: u64,
    /// The manifest that lists the segments.
    pub manifest: Option<Digest>,
    /// Whether the stream has ended.
    pub complete: bool,
}

/// The result of a gate's statistical test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateVerdict {
    Pass,
    Fail,
    Inconclusive,
    CannotTest,
}

impl GateVerdict {
    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Inconclusive => "inconclusive",
            Self::CannotTest => "cannot_test",
        }
    }
}

/// The decision that follows from a gate's verdict and any approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateDecision {
    Passed,
    Rejected,
    /// The gate is waiting for an approver: the verdict was inconclusive, or the model was rolled
    /// back earlier.
    Waiting,
    Approved,
    Refused,
}

/// A gate's decision and the evidence for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateOutcome {
    pub verdict: GateVerdict,
    pub decision: GateDecision,
    /// The blob that contains the decision record.
    pub record: Digest,
    /// A one-line summary for users.
    pub summary: String,
    pub approver: Option<String>,
    pub reason: String,
    /// The model that the candidate was compared with.
    #[serde(default)]
    pub champion: Option<Digest>,
    /// Why the release policy asks for an approval. An approval covers only these.
    #[serde(default, skip_serializing_if = "is_default")]
    pub objections: Vec<Objection>,
    /// Why the alias was not moved although the gate passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_promoted: Option<String>,
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;

    #[test]
    fn waiting_task_fits_in_512_bytes() {
        // There may be a hundred thousand waiting tasks. Each also has the two reference counts of
        // its `Arc`.
        let bytes = size_of::<Task>() + 2 * size_of::<usize>();
        assert!(bytes <= 512, "{bytes} bytes: let what few tasks say lie apart");
    }

    #[test]
    fn legacy_mount_source_without_fingerprint_decodes() {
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
