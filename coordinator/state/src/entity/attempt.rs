//! The attempts of a task, and the workers of each attempt.

use std::collections::BTreeMap;

use runyard_types::{
    AttemptKey, ByteSize, Cause, Digest, DurationMs, ExitReport, NodeName, Outcome, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::{CheckpointProgress, HangDiagnosis, HangRecord, HangStatus, KeptFiles, ResourceUsage};
use crate::clock::StateClock;

/// One try of a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// The attempt's number, starting at 1.
    pub number: u32,
    pub workers: Vec<Worker>,
    /// When the attempt received its allocation.
    pub placed_at: TimestampMs,
    pub started_at: Option<TimestampMs>,
    /// When the processes of all workers had exited. Recorded only for an attempt with GPUs whose
    /// result came later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exited_at: Option<TimestampMs>,
    /// When the exited attempt gave up its allocation. Its workers stay on their nodes to upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freed_at: Option<TimestampMs>,
    /// `freed_at` on the elapsed clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freed_at_elapsed: Option<DurationMs>,
    pub ended_at: Option<TimestampMs>,
    /// Whether the workers may start the stage, because the whole gang is prepared or there is only
    /// one worker.
    #[serde(rename = "go")]
    pub may_start: bool,
    /// Set once by `FinishAttempt`.
    pub outcome: Option<Outcome>,
    pub exit: Option<ExitReport>,
    /// The rank of the worker whose exit determined the attempt's outcome, if known.
    #[serde(rename = "decisive", default)]
    pub decisive_rank: Option<u32>,
    /// The request to stop the attempt, if there is one.
    pub stop: Option<StopRequest>,
    /// A number that external systems can compare to reject an older attempt.
    pub fencing_token: u64,
    /// For a prefetched attempt, the attempt on the same node whose allocation it waits for.
    /// Remains set if this attempt ends before inheriting it.
    #[serde(rename = "after", default)]
    pub predecessor: Option<AttemptKey>,
    /// The time by which the outcome was known, all workers were released and all logs were
    /// complete.
    #[serde(default)]
    pub settled_at: Option<TimestampMs>,
    /// `placed_at` on the elapsed clock, which wall clock jumps do not affect. `None` before state
    /// version 3.
    #[serde(rename = "placed", default)]
    pub placed_at_elapsed: Option<DurationMs>,
    /// `settled_at` on the elapsed clock.
    #[serde(rename = "settled", default)]
    pub settled_at_elapsed: Option<DurationMs>,
    /// For an exclusive attempt on a lost node, whether its lease has expired. It has then stopped
    /// itself, although its node cannot confirm that.
    #[serde(rename = "lease_over", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lease_expired: bool,
    /// Device utilization, recorded when the attempt ends.
    #[serde(rename = "used", default, skip_serializing_if = "Vec::is_empty")]
    pub device_usage: Vec<DeviceUse>,
    /// The hourly cost of all the attempt's devices at placement time, in millionths of each
    /// currency.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hour_costs: BTreeMap<String, u64>,
    /// The checkpoint state. Present only if the stage saves checkpoints and there is something to
    /// record.
    #[serde(rename = "progress", default, skip_serializing_if = "Option::is_none")]
    pub checkpoints: Option<Box<CheckpointProgress>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hang: Option<Box<HangRecord>>,
    /// Whether it is a replica that is told to listen only on loopback. That never changes, so gateways
    /// know how to reach it without asking its agent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listens_on_loopback: bool,
}

impl Attempt {
    /// Returns the diagnosis if the attempt hangs now.
    pub fn ongoing_hang(&self) -> Option<&HangDiagnosis> {
        let hang = self.hang.as_ref()?;
        let is_ongoing = self.outcome.is_none() && hang.status != HangStatus::Resumed;
        is_ongoing.then_some(&hang.diagnosis)
    }

    /// Returns the diagnosis if the attempt was asked to stop because it hung.
    pub fn hang_that_caused_stop(&self) -> Option<&HangDiagnosis> {
        let hang = self.hang.as_ref()?;
        (hang.status == HangStatus::Stopped).then_some(&hang.diagnosis)
    }

    /// Returns whether the attempt is prefetched and still waiting for another attempt's
    /// allocation. It holds no resources and may not run.
    pub fn is_prefetched(&self) -> bool {
        self.predecessor.is_some() && self.outcome.is_none() && !self.is_released()
    }

    /// Returns whether the attempt gave up its GPUs, CPUs and memory before its workers' release.
    pub fn is_freed(&self) -> bool {
        self.freed_at.is_some()
    }

    /// Returns whether the attempt's unreleased workers hold resources on their nodes.
    pub fn has_allocation(&self) -> bool {
        !self.is_prefetched() && !self.is_freed()
    }

    /// Returns whether all workers have released their devices, or are known to have lost them with
    /// their node.
    pub fn is_released(&self) -> bool {
        self.workers.iter().all(|worker| worker.phase == WorkerPhase::Released)
    }

    /// Returns how long the attempt has held its allocation at elapsed time `now`. `clock` is the
    /// state's clock as of the last entry.
    pub fn allocation_time(&self, clock: StateClock, now: DurationMs) -> DurationMs {
        let since_last_entry = now.0.saturating_sub(clock.elapsed.0);
        match self.placed_at_elapsed {
            Some(placed) => DurationMs(now.0.saturating_sub(placed.0)),
            None => DurationMs(clock.wall.since(self.placed_at).0.saturating_add(since_last_entry)),
        }
    }

    /// Returns the resources used until `now`, or until the attempt exited. CPU time and energy are
    /// known only after the end.
    pub fn resource_usage(&self, now: TimestampMs) -> ResourceUsage {
        let end = self.exited_at.or(self.ended_at).unwrap_or(now);
        let thousandths: u64 = self.workers.iter().map(Worker::gpu_thousandths).sum();
        let ran_ms = end.since(self.started_at.unwrap_or(end)).0;

        ResourceUsage {
            device_ms: u64::try_from(u128::from(ran_ms) * u128::from(thousandths) / 1_000)
                .unwrap_or(u64::MAX),
            cpu_ms: self.exit.as_ref().map_or(0, |exit| exit.cpu.0),
            energy_joules: self
                .device_usage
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
    #[serde(rename = "unread", default)]
    pub unsampled: DurationMs,
    /// The fraction of the time that the device was busy, in thousandths.
    pub busy_permille: Option<u16>,
    /// The busy percentage in each of several equal intervals, or `None` for an interval without
    /// samples.
    #[serde(rename = "parts_percent")]
    pub busy_percent_by_interval: Vec<Option<u8>>,
    pub memory_peak: Option<ByteSize>,
    pub energy_joules: Option<u64>,
    /// How long the device's clocks were throttled.
    #[serde(rename = "slowed")]
    pub throttled: Option<DurationMs>,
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
    #[serde(rename = "given_back", default)]
    pub is_requeued: bool,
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
    #[serde(rename = "share", default, skip_serializing_if = "Option::is_none")]
    pub gpu_share: Option<u32>,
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
    /// The files that the worker left for its user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptFiles>,
}

impl Worker {
    /// Returns the thousandths of a GPU that the worker holds, summed over its devices.
    pub fn gpu_thousandths(&self) -> u64 {
        self.devices.len() as u64 * u64::from(self.gpu_share.unwrap_or(runyard_types::WHOLE_GPU))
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
    /// The offset up to which the stream is sealed.
    #[serde(rename = "to")]
    pub sealed_to: u64,
    /// The manifest that lists the segments.
    pub manifest: Option<Digest>,
    /// Whether the stream has ended.
    pub complete: bool,
}
