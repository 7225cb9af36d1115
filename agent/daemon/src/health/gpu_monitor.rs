//! Follows the device readings: publishes the inventory, and reports workers whose device has
//! failed or is idle.

use std::sync::Arc;

use runyard_devices::DeviceManager;
use runyard_devices::health::WorkloadImpact;
use runyard_proto::v1;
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
    let mut seen = 0;
    let mut idleness = IdleDetector::default();
    loop {
        let waiting = devices.clone();
        // Waiting for new readings blocks, so use a blocking thread.
        let waited = tokio::task::spawn_blocking(move || waiting.wait(seen)).await;
        let Ok(news) = waited else { return };
        if news == seen {
            continue;
        }
        seen = news;
        report_device_faults(&devices, &registry, &outbox);
        idleness.update(&devices, &registry, &outbox);
        let devices = gpus::inventory(&devices);
        latest.send_if_modified(|before| {
            let is_news = *before != devices;
            *before = devices;
            is_news
        });
    }
}

/// Reports workers that cannot continue because of a device fault. The leader stops them and
/// retries their tasks elsewhere.
fn report_device_faults(devices: &DeviceManager, registry: &WorkerRegistry, outbox: &ReportOutbox) {
    for key in registry.device_holders() {
        let Some((WorkloadImpact::Stopped, words)) = devices.work(&key) else { continue };
        let is_news = |report: &runyard_proto::agent::WorkerReport| report.struck != words;
        if outbox.get(&key).as_ref().is_some_and(is_news) {
            tracing::warn!(worker = %key, words, "worker hit by device fault");
            outbox.update_now(&key, |report| report.struck = words);
        }
    }
}
