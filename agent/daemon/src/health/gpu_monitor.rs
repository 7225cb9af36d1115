//! Follows the device readings: publishes the inventory, and reports workers whose device has
//! failed or is idle.

use std::sync::Arc;

use runyard_devices::DeviceManager;
use runyard_devices::health::WorkloadImpact;
use runyard_proto::v1;
use runyard_transport::task::blocking;
use tokio::sync::watch;

use super::idle_gpus::IdleDetector;
use crate::gpus;
use crate::outbox::ReportOutbox;
use crate::worker::WorkerRegistry;

/// Publishes the device inventory in `latest`, and reports workers whose device has failed or is
/// idle.
pub(crate) async fn watch_gpus(
    devices: Arc<DeviceManager>,
    registry: Arc<WorkerRegistry>,
    outbox: Arc<ReportOutbox>,
    latest: watch::Sender<Vec<v1::Device>>,
) {
    let mut seen_generation = 0;
    let mut idle_detector = IdleDetector::default();

    loop {
        let manager = devices.clone();
        // Waiting for new readings blocks, so use a blocking thread.
        let waited = blocking(move || manager.wait_for_change(seen_generation)).await;
        let Ok(generation) = waited else { return };
        if generation == seen_generation {
            continue;
        }
        seen_generation = generation;

        report_device_faults(&devices, &registry, &outbox);
        idle_detector.update(&devices, &registry, &outbox);

        let devices = gpus::inventory(&devices);
        latest.send_if_modified(|published| {
            let has_changed = *published != devices;
            *published = devices;
            has_changed
        });
    }
}

/// Reports workers that cannot continue because of a device fault. The leader stops them and
/// retries their tasks elsewhere.
fn report_device_faults(devices: &DeviceManager, registry: &WorkerRegistry, outbox: &ReportOutbox) {
    for key in registry.device_holders() {
        let Some((WorkloadImpact::Stopped, reason)) = devices.workload_impact(&key) else {
            continue;
        };
        // `struck` is the report's field for the device fault.
        let has_changed = |report: &runyard_proto::agent::WorkerReport| report.struck != reason;
        if outbox.get(&key).as_ref().is_some_and(has_changed) {
            tracing::warn!(worker = %key, words = reason, "worker hit by device fault");
            outbox.update_now(&key, |report| report.struck = reason);
        }
    }
}
