//! What keeps new work away from this node while it lasts: a disk without room to run it, for which all that is kept gives way
//! first, or a device whose fault is the whole host's.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_devices::DeviceManager;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cache::{self, CacheContext};
use crate::host::DiskUsage;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// What is kept may make room within this, and nobody need know.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Between two times that it gives way to a disk that stays full: what was in use may not be any more.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// What keeps new work away.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodePressure {
    /// Why nothing new should run here; empty while there is room.
    pub(crate) trouble: String,
    /// Who has the most of a full disk; empty if that is not known yet.
    pub(crate) owners: String,
}

/// Looks every second and keeps in `latest` what keeps new work away. `disk`: why the disk itself is of no use, empty if it
/// works.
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
        // Disks may hang.
        let looked =
            tokio::task::spawn_blocking(move || disk_full_reason(&one.paths.root, was_short)).await;
        // Its figures are those of the moment in which it changed.
        if let Ok(Some(now)) = looked
            && !eviction.may_help(&cache, now.is_empty(), was_short)
            && now.is_empty() != short.is_empty()
        {
            (short, largest) = (now, String::new());
            // To read all folders takes a while. That nothing new should come here is told before.
            let one = cache.clone();
            owners = (!short.is_empty())
                .then(|| tokio::task::spawn_blocking(move || cache::largest_disk_users(&one)));
        }
        let parts = [Some(short.clone()), Some(disk.borrow().clone()), devices.drains()];
        let parts: Vec<String> =
            parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
        let room = NodePressure { trouble: parts.join("; "), owners: largest.clone() };
        if room != *latest.borrow() {
            tracing::warn!(room.trouble, room.owners, "what keeps new work away changed");
            latest.send_replace(room);
        }
    }
}

/// What is kept, while it gives way to a full disk. That may take long, as with an engine that hangs.
#[derive(Debug, Default)]
struct EvictionTask(Option<(Instant, JoinHandle<()>)>);

impl EvictionTask {
    /// Has it give way unless there is room; whether that may still help before anybody is told.
    fn may_help(&mut self, cache: &Arc<CacheContext>, has_room: bool, is_told: bool) -> bool {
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

/// Why nothing new should run here, empty if there is room; `None` if the disk does not say.
fn disk_full_reason(root: &Path, was_short: bool) -> Option<String> {
    let Some(short) = DiskUsage::of(root)?.shortage(was_short) else { return Some(String::new()) };
    Some(format!("its disk is full: {short} in {}", root.display()))
}
