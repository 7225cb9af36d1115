//! Detects node pressure: conditions that keep new work off this node while they last. These are a
//! disk that is too full, for which the caches are evicted first, a failing disk, and a device
//! fault that affects the whole host.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_devices::DeviceManager;
use runyard_proto::agent::InputSpace;
use runyard_transport::task::{BlockingTask, blocking};
use tokio::sync::watch;

use super::measure_input_space;
use crate::cache::{self, CacheContext};
use crate::host::DiskUsage;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time that cache eviction gets to free space before disk pressure is reported.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Interval between eviction passes while the disk stays full. Entries that were in use may have
/// become evictable.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The conditions that currently keep new work off this node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NodePressure {
    /// Why no new work should run here. Empty if there is no pressure.
    pub(crate) reason: String,
    /// The largest consumers of a full disk. Empty until they are known.
    pub(crate) largest_disk_users: String,
    /// Keeps only the work off this node whose inputs do not fit. `None` if it is unknown.
    pub(crate) input_space: Option<InputSpace>,
}

/// Polls every second and publishes the node's pressure in `latest`. `disk_fault` holds the reason
/// why the disk is failing, or an empty string if it works.
pub(crate) async fn watch_pressure(
    cache: Arc<CacheContext>,
    devices: Arc<DeviceManager>,
    disk_fault: watch::Receiver<String>,
    latest: watch::Sender<NodePressure>,
) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // Says how full the disk is. Empty while it has enough space.
    let mut shortage = String::new();
    let mut largest_users = String::new();
    let mut usage_scan: Option<BlockingTask<String>> = None;
    let mut eviction = EvictionTask::default();

    loop {
        tick.tick().await;
        if let Some(scan) = usage_scan.take_if(|scan| scan.is_finished())
            && let Ok(description) = scan.await
            && !shortage.is_empty()
        {
            largest_users = description;
        }

        let ctx = cache.clone();
        let was_full = !shortage.is_empty();
        // The disk may hang.
        let measured = blocking(move || {
            ctx.stores.files.trim();
            disk_full_reason(&ctx.paths.root, was_full)
        })
        .await;
        // Update only on a transition, so the message keeps the figures from that moment.
        if let Ok(Some(new_shortage)) = measured
            && !eviction.evict_before_reporting(&cache, new_shortage.is_empty(), was_full)
            && new_shortage.is_empty() != shortage.is_empty()
        {
            shortage = new_shortage;
            largest_users = String::new();
            // Walking all directories is slow, so report the pressure first and the largest
            // consumers later.
            let ctx = cache.clone();
            usage_scan =
                (!shortage.is_empty()).then(|| blocking(move || cache::largest_disk_users(&ctx)));
        }

        let ctx = cache.clone();
        let input_space = blocking(move || measure_input_space(&ctx)).await.unwrap_or_default();

        let parts =
            [Some(shortage.clone()), Some(disk_fault.borrow().clone()), devices.drain_reason()];
        let parts: Vec<String> =
            parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
        let (reason, previous) = (parts.join("; "), latest.borrow().clone());
        if reason != previous.reason || largest_users != previous.largest_disk_users {
            tracing::warn!(
                room.trouble = reason,
                room.owners = largest_users,
                "node pressure changed"
            );
        }

        let pressure =
            NodePressure { reason, largest_disk_users: largest_users.clone(), input_space };
        if pressure != previous {
            latest.send_replace(pressure);
        }
    }
}

/// The background cache eviction for a full disk. It may take long, for example if the container
/// engine hangs.
#[derive(Debug, Default)]
struct EvictionTask(Option<(Instant, BlockingTask<()>)>);

impl EvictionTask {
    /// Starts an eviction pass if the disk is full and one is due. Returns whether to delay
    /// reporting the pressure because the pass may still relieve it.
    fn evict_before_reporting(
        &mut self,
        cache: &Arc<CacheContext>,
        has_space: bool,
        is_reported: bool,
    ) -> bool {
        if has_space {
            self.0.take_if(|(_, work)| work.is_finished());
            return false;
        }

        let is_retry_due = |(started_at, work): &(Instant, BlockingTask<()>)| {
            work.is_finished() && started_at.elapsed() >= EVICTION_RETRY_INTERVAL
        };
        if self.0.as_ref().is_none_or(is_retry_due) {
            let ctx = cache.clone();
            let bytes_to_free = move || DiskUsage::measure(&ctx.paths.root)?.bytes_to_free();
            let ctx = cache.clone();
            let work = blocking(move || cache::free_disk_space(&ctx, bytes_to_free));
            self.0 = Some((Instant::now(), work));
        }

        let is_in_grace_period = |(started_at, work): &(Instant, BlockingTask<()>)| {
            !work.is_finished() && started_at.elapsed() < EVICTION_GRACE_PERIOD
        };
        !is_reported && self.0.as_ref().is_some_and(is_in_grace_period)
    }
}

/// Returns a message if the disk is too full for new work, an empty string if it is not, or `None`
/// if its usage cannot be read.
fn disk_full_reason(root: &Path, was_full: bool) -> Option<String> {
    let Some(shortage) = DiskUsage::measure(root)?.shortage_message(was_full) else {
        return Some(String::new());
    };
    Some(format!("disk full: {shortage} in {}", root.display()))
}
