//! Detects node pressure: conditions that keep new work off this node while they last. These are a
//! disk that is too full, for which the caches are evicted first, a failing disk, and a device
//! fault that affects the whole host.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_devices::DeviceManager;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cache::{self, CacheContext};
use crate::host::DiskUsage;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time that cache eviction gets to free space before disk pressure is reported.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Interval between eviction passes while the disk stays full. Entries that were in use may have
/// become evictable.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The conditions that currently keep new work off this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodePressure {
    /// Why no new work should run here. Empty if there is no pressure.
    pub(crate) trouble: String,
    /// The largest consumers of a full disk. Empty until they are known.
    pub(crate) owners: String,
}

/// Polls every second and publishes the node's pressure in `latest`. `disk` holds the reason why
/// the disk is failing, or an empty string if it works.
pub(crate) async fn watch_pressure(
    cache: Arc<CacheContext>,
    devices: Arc<DeviceManager>,
    disk: watch::Receiver<String>,
    latest: watch::Sender<NodePressure>,
) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut short, mut largest) = (String::new(), String::new());
    let mut owners: Option<JoinHandle<String>> = None;
    let mut eviction = EvictionTask::default();
    loop {
        tick.tick().await;
        if let Some(found) = owners.take_if(|owners| owners.is_finished())
            && let Ok(found) = found.await
            && !short.is_empty()
        {
            largest = found;
        }
        let (one, was_short) = (cache.clone(), !short.is_empty());
        // The disk may hang.
        let looked =
            tokio::task::spawn_blocking(move || disk_full_reason(&one.paths.root, was_short)).await;
        // Update only on a transition, so the message keeps the figures from that moment.
        if let Ok(Some(now)) = looked
            && !eviction.evict_before_reporting(&cache, now.is_empty(), was_short)
            && now.is_empty() != short.is_empty()
        {
            (short, largest) = (now, String::new());
            // Walking all directories is slow, so report the pressure first and the largest
            // consumers later.
            let one = cache.clone();
            owners = (!short.is_empty())
                .then(|| tokio::task::spawn_blocking(move || cache::largest_disk_users(&one)));
        }
        let parts = [Some(short.clone()), Some(disk.borrow().clone()), devices.drains()];
        let parts: Vec<String> =
            parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
        let room = NodePressure { trouble: parts.join("; "), owners: largest.clone() };
        if room != *latest.borrow() {
            tracing::warn!(room.trouble, room.owners, "node pressure changed");
            latest.send_replace(room);
        }
    }
}

/// The background cache eviction for a full disk. It may take long, for example if the container
/// engine hangs.
#[derive(Debug, Default)]
struct EvictionTask(Option<(Instant, JoinHandle<()>)>);

impl EvictionTask {
    /// Starts an eviction pass if the disk is full and one is due. Returns whether to delay
    /// reporting the pressure because the pass may still relieve it.
    fn evict_before_reporting(
        &mut self,
        cache: &Arc<CacheContext>,
        has_room: bool,
        is_told: bool,
    ) -> bool {
        if has_room {
            self.0.take_if(|(_, work)| work.is_finished());
            return false;
        }
        let is_over = |(begun, work): &(Instant, JoinHandle<()>)| {
            work.is_finished() && begun.elapsed() >= EVICTION_RETRY_INTERVAL
        };
        if self.0.as_ref().is_none_or(is_over) {
            let one = cache.clone();
            let missing = move || DiskUsage::of(&one.paths.root)?.missing();
            let one = cache.clone();
            let work = tokio::task::spawn_blocking(move || cache::free_disk_space(&one, missing));
            self.0 = Some((Instant::now(), work));
        }
        let is_at_it = |(begun, work): &(Instant, JoinHandle<()>)| {
            !work.is_finished() && begun.elapsed() < EVICTION_GRACE_PERIOD
        };
        !is_told && self.0.as_ref().is_some_and(is_at_it)
    }
}

/// Returns a message if the disk is too full for new work, an empty string if it is not, or `None`
/// if its usage cannot be read.
fn disk_full_reason(root: &Path, was_short: bool) -> Option<String> {
    let Some(short) = DiskUsage::of(root)?.shortage_message(was_short) else {
        return Some(String::new());
    };
    Some(format!("disk full: {short} in {}", root.display()))
}
