//! The monitor thread, which polls the devices every second and on request, and handles errors
//! reported by the driver.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::devices::{MonitorShared, now};
use crate::driver::DriverClient;
use crate::helper::HelperMessage;
use crate::occupancy::{DeviceOccupants, OccupancyTracker};
use crate::simulated::SimulatedDevices;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A message to the monitor thread.
#[derive(Debug)]
pub(crate) enum MonitorEvent {
    /// Requests an immediate poll.
    Look,
    /// A message from the helper with the given number.
    Said(u32, HelperMessage),
    /// The helper with the given number has exited.
    Over(u32),
    /// The `DeviceManager` was dropped.
    Stop,
}

/// The source of device data: the real driver or a simulation.
#[derive(Debug)]
pub(crate) enum DeviceSource {
    Driver(Box<DriverClient>),
    Simulated(SimulatedDevices),
}

/// Runs the monitor loop until the `DeviceManager` is dropped.
pub(crate) fn run(inner: &MonitorShared, mut source: DeviceSource, inbox: &Receiver<MonitorEvent>) {
    let mut next = Instant::now();
    // The response deadline of the poll in flight, if any.
    let mut asked: Option<Instant> = None;
    let mut users = OccupancyTracker::default();
    loop {
        let wake = asked.unwrap_or(next);
        let heard = inbox.recv_timeout(wake.saturating_duration_since(Instant::now()));
        match (heard, &mut source) {
            (Ok(MonitorEvent::Stop) | Err(RecvTimeoutError::Disconnected), _) => return,
            (Ok(MonitorEvent::Look), _) => next = Instant::now(),
            (Ok(MonitorEvent::Said(number, said)), DeviceSource::Driver(driver))
                if driver.is_current_helper(number) =>
            {
                match said {
                    HelperMessage::Devices(found) => {
                        driver.answered();
                        asked = None;
                        let in_use = users.on(number, &found);
                        inner.looked(|known| known.take(found, in_use, now()));
                        inner.keep();
                    }
                    HelperMessage::Xid { uuid, number } => {
                        tracing::warn!(uuid, xid = number, "GPU driver reported an XID error");
                        inner.told(|known| known.xid(&uuid, number, now()));
                        inner.keep();
                    }
                    HelperMessage::Lost { uuid } => {
                        tracing::warn!(uuid, "GPU driver lost a device");
                        inner.told(|known| known.lost(&uuid, now()));
                        inner.keep();
                    }
                    HelperMessage::Gone { why, library } => {
                        driver.drop_helper();
                        asked = None;
                        inner.record_driver_missing(&why, library);
                    }
                }
            }
            (Ok(MonitorEvent::Over(number)), DeviceSource::Driver(driver))
                if driver.is_current_helper(number) =>
            {
                driver.drop_helper();
                asked = None;
                inner.silent("the driver helper process died");
            }
            (Err(RecvTimeoutError::Timeout), DeviceSource::Driver(driver)) if asked.is_some() => {
                driver.drop_helper();
                asked = None;
                inner.silent("the request timed out");
            }
            // A stale message from an earlier helper, or the next poll is due.
            (
                Ok(MonitorEvent::Said(..) | MonitorEvent::Over(_)) | Err(RecvTimeoutError::Timeout),
                _,
            ) => {}
        }
        if asked.is_some() || Instant::now() < next {
            continue;
        }
        next = Instant::now() + POLL_INTERVAL;
        inner.begin();
        match &mut source {
            DeviceSource::Simulated(devices) => {
                inner.looked(|known| {
                    let found = devices.look(now(), &known.holders);
                    known.take(found, DeviceOccupants::new(), now());
                });
            }
            DeviceSource::Driver(driver) => {
                // Read the log before polling, so that the poll shows whether a reset has since
                // cleared these errors.
                let logged = driver.logged();
                if !logged.is_empty() {
                    inner.told(|known| known.logged(&logged, now()));
                    inner.keep();
                }
                asked = driver.ask();
                if asked.is_none() {
                    // Back off rather than poll a host without a driver every second.
                    next = next.max(driver.again_at());
                    inner.looked(|_| {});
                }
            }
        }
    }
}
