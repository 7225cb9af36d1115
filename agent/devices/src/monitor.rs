//! The monitor thread, which polls the devices every second and on request, and handles errors
//! reported by the driver.
//!
//! Driver calls run in a *helper* process, which is killed if it hangs. A device's *holders* are
//! the workers that it is assigned to; its *occupants* are the processes or leftover memory on it.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::clock::now;
use crate::driver::DriverClient;
use crate::helper::HelperMessage;
use crate::monitor_event::MonitorEvent;
use crate::monitor_state::MonitorShared;
use crate::occupancy::{DeviceOccupants, OccupancyTracker};
use crate::simulated::SimulatedDevices;

/// The source of device data: the real driver or a simulation.
#[derive(Debug)]
pub(crate) enum DeviceSource {
    Driver(Box<DriverClient>),
    Simulated(SimulatedDevices),
}

/// Runs the monitor loop until the `DeviceManager` is dropped.
pub(crate) fn run(
    shared: &MonitorShared,
    mut source: DeviceSource,
    inbox: &Receiver<MonitorEvent>,
    poll_interval: Duration,
) {
    let mut next_poll = Instant::now();
    // The response deadline of the poll in flight, if any.
    let mut response_deadline: Option<Instant> = None;
    let mut occupancy = OccupancyTracker::default();
    let policy = shared.lock().registry.policy.clone();

    loop {
        let wake_at = response_deadline.unwrap_or(next_poll);
        let event = inbox.recv_timeout(wake_at.saturating_duration_since(Instant::now()));
        match (event, &mut source) {
            (Ok(MonitorEvent::Stop) | Err(RecvTimeoutError::Disconnected), _) => return,
            (Ok(MonitorEvent::PollNow), _) => next_poll = Instant::now(),
            (Ok(MonitorEvent::HelperMessage(helper_id, message)), DeviceSource::Driver(driver))
                if driver.is_current_helper(helper_id) =>
            {
                match message {
                    HelperMessage::Devices(polled) => {
                        driver.record_response();
                        response_deadline = None;
                        let occupants = occupancy.find_occupants(&policy, &polled);
                        shared
                            .finish_poll(|registry| registry.apply_poll(polled, occupants, now()));
                        shared.persist();
                    }
                    HelperMessage::Xid { uuid, number } => {
                        tracing::warn!(uuid, xid = number, "GPU driver reported an XID error");
                        shared.apply_event(|registry| registry.record_xid(&uuid, number, now()));
                        shared.persist();
                    }
                    HelperMessage::Lost { uuid } => {
                        tracing::warn!(uuid, "GPU driver lost a device");
                        shared.apply_event(|registry| registry.record_lost(&uuid, now()));
                        shared.persist();
                    }
                    HelperMessage::NoDriver { reason, is_library_error } => {
                        driver.kill_helper();
                        response_deadline = None;
                        shared.record_driver_missing(&reason, is_library_error);
                    }
                }
            }
            (Ok(MonitorEvent::HelperExited(helper_id)), DeviceSource::Driver(driver))
                if driver.is_current_helper(helper_id) =>
            {
                driver.kill_helper();
                response_deadline = None;
                shared.record_unresponsive("the driver helper process died");
            }
            (Err(RecvTimeoutError::Timeout), DeviceSource::Driver(driver))
                if response_deadline.is_some() =>
            {
                driver.kill_helper();
                response_deadline = None;
                shared.record_unresponsive("the request timed out");
            }
            // A stale message from an earlier helper, or the next poll is due.
            (
                Ok(MonitorEvent::HelperMessage(..) | MonitorEvent::HelperExited(_))
                | Err(RecvTimeoutError::Timeout),
                _,
            ) => {}
        }

        if response_deadline.is_some() || Instant::now() < next_poll {
            continue;
        }

        next_poll = Instant::now() + poll_interval;
        shared.begin_poll();
        match &mut source {
            DeviceSource::Simulated(devices) => {
                shared.finish_poll(|registry| {
                    let polled = devices.poll(now(), &registry.holders);
                    registry.apply_poll(polled, DeviceOccupants::new(), now());
                });
            }
            DeviceSource::Driver(driver) => {
                // Read the log before polling, so that the poll shows whether a reset has since
                // cleared these errors.
                let errors = driver.read_kernel_errors();
                if !errors.is_empty() {
                    shared.apply_event(|registry| registry.record_logged_errors(&errors, now()));
                    shared.persist();
                }

                response_deadline = driver.request_poll();
                if response_deadline.is_none() {
                    // Back off rather than poll a host without a driver every second.
                    next_poll = next_poll.max(driver.restart_at());
                    // There are no results, but callers may be waiting for this poll to end.
                    shared.finish_poll(|_| {});
                }
            }
        }
    }
}
