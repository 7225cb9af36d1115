//! Per-worker device usage: saved periodically so that it survives a restart of the agent, and
//! reported with the worker's result.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use runyard_devices::{DeviceManager, WorkerDeviceUsage};
use runyard_proto::v1;
use runyard_transport::task::blocking;
use runyard_types::NodeName;

use super::handle::{AdoptedWorker, DeviceRecord};
use super::{WorkerHandle, WorkerRegistry, directory};
use crate::state_dir::AgentPaths;

/// Interval between saves of device usage. Each save writes one small file per worker.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Saves the device usage of all workers to their directories.
#[derive(Debug, Clone)]
pub(crate) struct DeviceUsageRecorder {
    pub(crate) paths: AgentPaths,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) registry: Arc<WorkerRegistry>,
}

impl DeviceUsageRecorder {
    /// Saves device usage periodically, so that most of it survives if the agent is killed.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            self.save().await;
        }
    }

    /// Saves the current usage.
    pub(crate) async fn save(&self) {
        let Self { paths, devices, registry } = self.clone();
        let saved = blocking(move || {
            for worker in registry.device_holders().iter().filter_map(|key| registry.get(key)) {
                match directory::save_device_usage(
                    &worker.folder(&paths),
                    &current_usage(&devices, &worker),
                ) {
                    // The worker is still being prepared.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => {
                        tracing::warn!(worker = %worker.key, %error, "failed to save device usage; it will be lost if the agent restarts");
                    }
                    Ok(()) => {}
                }
            }
        });

        if let Err(error) = saved.await {
            tracing::error!(%error, "failed to save device usage");
        }
    }
}

fn current_usage(devices: &DeviceManager, worker: &WorkerHandle) -> WorkerDeviceUsage {
    match worker.adopted() {
        // The worker ended while no agent was running, so later activity on its devices is not its
        // own.
        Some(AdoptedWorker { was_running: false, device_usage }) => device_usage,
        _ => devices.worker_usage(&worker.key),
    }
}

/// Returns the usage and faults of a worker's devices until it left them, or until now.
pub(super) fn device_record(devices: &DeviceManager, worker: &WorkerHandle) -> DeviceRecord {
    // Read these first: the worker may be leaving its devices, and sets its record before that.
    let (usage, fault) = (current_usage(devices, worker), devices.workload_impact(&worker.key));
    worker.device_record.get().cloned().unwrap_or(DeviceRecord { usage, fault })
}

/// Returns a worker's device usage as protocol messages.
pub(super) fn to_wire(
    usage: &WorkerDeviceUsage,
    node: &NodeName,
    worker: &WorkerHandle,
) -> Vec<v1::DeviceUse> {
    let messages = usage.summaries().into_iter().map(|usage| v1::DeviceUse {
        worker: worker.key.to_string(),
        node: node.to_string(),
        device: usage.uuid,
        time_ms: usage.held_time.0,
        unread_ms: usage.unsampled_time.0,
        utilization_ratio: usage.utilization_ratio,
        // Consecutive equal intervals of the time held. NaN means unknown.
        utilization_parts: usage
            .utilization_buckets
            .into_iter()
            .map(|part| part.unwrap_or(f64::NAN))
            .collect(),
        memory_peak_bytes: usage.memory_peak.map(|bytes| bytes.get()),
        energy_joules: usage.energy_joules,
        slowed_ms: usage.throttled_time.map(|throttled| throttled.0),
        share_thousandths: worker.spec().gpu_share.map(|share| share.thousandths),
    });
    messages.collect()
}
