//! Builds an agent's reports on its host and workers, using the real protocol messages.

use runyard_agent_core::{ReportedPhase, WorkerStatus};
use runyard_proto::agent::{Exit, Hello, Inventory, SavedCheckpoint, WorkerReport, WorkerSpec};
use runyard_proto::v1::{Device, Output};
use runyard_types::{Digest, WorkerKey};

use crate::agent::SimAgent;
use crate::clock::START_MS;
use crate::gpu_shares::DEVICE_BYTES;
use crate::node::{ProcessExit, SimProcess};
use crate::random::SimRng;

/// Checkpoints are named after the time in steps of this many ms, so that the workers of a gang
/// agree on the names.
const STEP_MS: u64 = 5_000;

impl SimAgent {
    /// Returns whether this is the one agent that is a version behind.
    fn is_older(&self) -> bool {
        self.name.as_str() == "n4"
    }

    /// Returns the end time that the host announces, or 0. In three of eight sessions, `n4` is a job: a long
    /// one, one in which it is time to save, and one that is over. Every run can finish without it.
    fn until_ms(&self) -> u64 {
        match (self.name.as_str(), self.disk.session % 8) {
            ("n4", 2) => self.wall_ms + 3_600_000,
            ("n4", 3) => self.wall_ms + runyard_types::CHECKPOINT_GRACE.0,
            ("n4", 4) => self.wall_ms,
            _ => 0,
        }
    }

    pub(crate) fn hello(&self) -> Hello {
        let device = |index| Device {
            index,
            uuid: format!("GPU-{}-{index}", self.name),
            model: "H100".into(),
            memory_bytes: DEVICE_BYTES,
            simulated: true,
            ..Device::default()
        };
        let inventory = Inventory {
            cpu_milli: 4_000,
            memory_bytes: 64 << 30,
            devices: (0..self.devices).map(device).collect(),
            gateway: self
                .gateway
                .as_ref()
                .map(|_| format!("{}:7445", self.name))
                .unwrap_or_default(),
            until_ms: self.until_ms(),
            ..Inventory::default()
        };
        Hello {
            node: self.name.to_string(),
            session_counter: self.disk.session,
            generation: self.disk.seen.generation,
            index: self.disk.seen.index,
            inventory: Some(inventory),
            workers: self.reports(),
            protocol: 1,
            chains: !self.is_older(),
            cache_scopes: true,
            pipeline_version: 2,
            ..Hello::default()
        }
    }

    /// Returns reports for all workers that the agent knows.
    pub(crate) fn reports(&self) -> Vec<WorkerReport> {
        let known = self.core().into_iter().flat_map(|core| core.workers());
        known.map(|(key, status)| self.report(key, &status)).collect()
    }

    pub(crate) fn report(&self, key: &WorkerKey, status: &WorkerStatus) -> WorkerReport {
        let mut report = WorkerReport {
            project: key.attempt.task.project.to_string(),
            key: key.to_string(),
            lost_checkpoint: self.lost_checkpoint(key),
            ..WorkerReport::default()
        };
        runyard_agent_core::write_status(&mut report, status);
        let Some(process) = self.processes.get(key).filter(|process| !process.wiped) else {
            return report;
        };
        report.log_end = process.bytes;
        report.has_exited = status.phase == ReportedPhase::Publishing && !self.is_older();
        report.checkpoints.clone_from(&process.saved);
        if let Some(training) = &process.training {
            let is_complete = !process.alive && process.end == ProcessExit::Success;
            training.write(&mut report, !process.alive, is_complete);
        }
        if !process.alive {
            report.exit = Some(Exit {
                started_ms: START_MS + process.began_at,
                ended_ms: START_MS + process.ended_at,
                ..Exit::default()
            });
            let files = runyard_types::OpenedFiles([format!("{}.py", self.name)].into());
            let reads = runyard_types::TaskReads { files: Some(files), ..Default::default() };
            report.reads = (!self.is_older()).then(|| (&reads).into());
        }
        if report.result.as_ref().is_some_and(|result| result.succeeded) {
            report.outputs.clone_from(&process.outputs);
        }
        report
    }
}

impl SimProcess {
    /// Advances the training of a running trial.
    pub(crate) fn train(&mut self, now: u64) {
        if let Some(training) = self.training.as_mut().filter(|_| self.alive) {
            training.ran_ms = now - self.began_at;
        }
    }

    /// Occasionally saves a checkpoint if the process is running.
    pub(crate) fn save(&mut self, key: &WorkerKey, now: u64, random: &mut SimRng) {
        if !self.alive || self.keeps == 0 || !random.chance(200) {
            return;
        }
        let step = format!("step-{}", now / STEP_MS);
        if self.saved.last().is_some_and(|last| last.step == step) {
            return;
        }
        let root = Digest::of(format!("{key} {step}").as_bytes()).to_string();
        self.saved.push(SavedCheckpoint { step, root, bytes: 1, saved_ms: START_MS + now });
        if self.saved.len() > self.keeps as usize {
            self.saved.remove(0);
        }
    }
}

/// Returns the outputs that a worker produces, as declared by its stage.
pub(crate) fn outputs(key: &WorkerKey, spec: &WorkerSpec) -> Vec<Output> {
    let declared = spec.outputs.iter().filter(|_| spec.collect_outputs);
    let left = declared.map(|output| Output {
        name: output.name.clone(),
        kind: output.kind.clone(),
        root: Digest::of(format!("{key} {}", output.name).as_bytes()).to_string(),
        bytes: 1,
        files: 1,
        expired: None,
    });
    left.collect()
}
