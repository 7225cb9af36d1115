//! The thread that looks at the devices: every second, when somebody asks, and when the driver tells of an error.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::devices::{MonitorShared, now};
use crate::driver::DriverClient;
use crate::helper::HelperMessage;
use crate::occupancy::{DeviceOccupants, OccupancyTracker};
use crate::simulated::SimulatedDevices;

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the thread hears.
#[derive(Debug)]
pub(crate) enum MonitorEvent {
    /// Somebody wants a look now.
    Look,
    /// A helper says something, by its number.
    Said(u32, HelperMessage),
    /// A helper has ended.
    Over(u32),
    /// The devices are closed.
    Stop,
}

/// Where devices come from.
#[derive(Debug)]
pub(crate) enum DeviceSource {
    Driver(Box<DriverClient>),
    Simulated(SimulatedDevices),
}

/// Looks until the devices are closed.
pub(crate) fn run(inner: &MonitorShared, mut source: DeviceSource, inbox: &Receiver<MonitorEvent>) {
    let mut next = Instant::now();
    // Until when the answer to the look that is under way must be there.
    let mut asked: Option<Instant> = None;
    let mut users = OccupancyTracker::default();
    loop {
        let wake = asked.unwrap_or(next);
        let heard = inbox.recv_timeout(wake.saturating_duration_since(Instant::now()));
        match (heard, &mut source) {
            (Ok(MonitorEvent::Stop) | Err(RecvTimeoutError::Disconnected), _) => return,
            (Ok(MonitorEvent::Look), _) => next = Instant::now(),
            (Ok(MonitorEvent::Said(number, said)), DeviceSource::Driver(driver))
                if driver.is_from(number) =>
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
                        tracing::warn!(uuid, xid = number, "the GPU driver tells of an error");
                        inner.told(|known| known.xid(&uuid, number, now()));
                        inner.keep();
                    }
                    HelperMessage::Lost { uuid } => {
                        tracing::warn!(uuid, "the GPU driver has lost a device");
                        inner.told(|known| known.lost(&uuid, now()));
                        inner.keep();
                    }
                    HelperMessage::Gone { why, library } => {
                        driver.drop_helper();
                        asked = None;
                        inner.no_driver(&why, library);
                    }
                }
            }
            (Ok(MonitorEvent::Over(number)), DeviceSource::Driver(driver))
                if driver.is_from(number) =>
            {
                driver.drop_helper();
                asked = None;
                inner.silent("the process that asks it died");
            }
            (Err(RecvTimeoutError::Timeout), DeviceSource::Driver(driver)) if asked.is_some() => {
                driver.drop_helper();
                asked = None;
                inner.silent("it hangs");
            }
            // Of a helper before the present one, or it is time to look.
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
                // Before the devices are read: they tell whether a reset has ended it since.
                let logged = driver.logged();
                if !logged.is_empty() {
                    inner.told(|known| known.logged(&logged, now()));
                    inner.keep();
                }
                asked = driver.ask();
                if asked.is_none() {
                    // A host without a driver is not looked at every second.
                    next = next.max(driver.again_at());
                    inner.looked(|_| {});
                }
            }
        }
    }
}
