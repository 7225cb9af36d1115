//! The helper process that calls the GPU driver, so that the agent survives driver hangs and
//! crashes.
//!
//! The helper responds to each line on stdin with one line on stdout, reports XIDs as they occur,
//! and exits when its stdin is closed.

use std::collections::BTreeMap;
use std::io::{BufRead as _, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use nix::sys::signal::{Signal, kill};
use nix::unistd::getpid;
use nvml_wrapper::Nvml;
use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::error::NvmlError;
use serde::{Deserialize, Serialize};

use crate::clock::now;
use crate::nvml::{self, NvmlReader};
use crate::{DeviceInfo, DeviceSample};

/// The first command-line argument, which selects helper mode.
pub(crate) const HELPER_ARGUMENT: &str = "__devices";
/// Timeout for each wait for a driver event.
const EVENT_TIMEOUT_MS: u32 = 5_000;

/// One line of the helper's output.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelperMessage {
    /// The current devices and their samples, in the driver's order.
    Devices(Vec<(DeviceInfo, DeviceSample)>),
    /// An error reported by the driver.
    Xid { uuid: String, number: u64 },
    /// The driver has lost a device.
    Lost { uuid: String },
    /// No driver is available, and the helper exits.
    #[serde(rename = "Gone")]
    NoDriver {
        #[serde(rename = "why")]
        reason: String,
        /// Whether the library itself could not be loaded.
        #[serde(rename = "library")]
        is_library_error: bool,
    },
}

/// Kills this process with SIGKILL, the only reliable way to exit while other threads are inside
/// the driver.
pub(crate) fn kill_self() {
    let _ = kill(getpid(), Signal::SIGKILL);
}

/// Responds to poll requests until stdin is closed or the driver is gone.
pub(crate) fn serve(library: Option<PathBuf>) {
    let (request_sender, requests) = mpsc::channel();
    // Read stdin on a separate thread, so that EOF is noticed even while the driver hangs.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            if line.is_err() || request_sender.send(()).is_err() {
                break;
            }
        }
        kill_self();
    });

    let nvml = match nvml::open(library.as_deref()) {
        Ok(nvml) => nvml,
        Err(error) => {
            // If the first request met a closed pipe, the agent would discard this answer.
            let _ = requests.recv();
            let is_library_error =
                matches!(error, NvmlError::LibloadingError(_) | NvmlError::FailedToLoadSymbol(_));
            return send_message(&HelperMessage::NoDriver {
                reason: error.to_string(),
                is_library_error,
            });
        }
    };

    let mut reader = NvmlReader::new(nvml);
    // For each device UUID, whether its event listener is still running.
    let mut listeners: BTreeMap<String, Arc<AtomicBool>> = BTreeMap::new();
    for () in requests {
        let devices = match reader.poll(now()) {
            Ok(devices) => devices,
            Err(error) => {
                return send_message(&HelperMessage::NoDriver {
                    reason: error.to_string(),
                    is_library_error: false,
                });
            }
        };

        listeners.retain(|uuid, is_listening| {
            let is_present = devices.iter().any(|(info, _)| info.uuid == *uuid);
            // Stop the listener of a device that has disappeared. The device must be registered
            // again when it returns.
            is_listening.fetch_and(is_present, Ordering::Relaxed) && is_present
        });

        // Register listeners before reporting the devices, so that no event on a known device is
        // missed.
        for (info, _) in devices.iter().filter(|(info, _)| info.mig_parent.is_none()) {
            if !listeners.contains_key(&info.uuid)
                && let Some(is_listening) = start_listener(nvml, info)
            {
                listeners.insert(info.uuid.clone(), is_listening);
            }
        }
        send_message(&HelperMessage::Devices(devices));
    }
}

/// Writes one message line. Write errors are ignored: they mean that the parent has exited, which
/// also ends this process.
fn send_message(message: &HelperMessage) {
    let Ok(mut line) = serde_json::to_vec(message) else { return };
    line.push(b'\n');
    let _ = std::io::stdout().lock().write_all(&line);
}

/// Starts reporting a device's XIDs. Each device gets its own thread, because an event does not
/// identify a device that has fallen off the bus.
///
/// Returns a flag that stays set while the listener runs and that either side may clear. Returns
/// `None` if registration should be retried.
fn start_listener(nvml: &'static Nvml, info: &DeviceInfo) -> Option<Arc<AtomicBool>> {
    let register = || {
        let event_set = nvml.create_event_set()?;
        let device = nvml.device_by_index(info.index)?;
        device
            .register_events(EventTypes::CRITICAL_XID_ERROR, event_set)
            .map_err(|failure| failure.error)
    };
    let is_listening = Arc::new(AtomicBool::new(true));
    let event_set = match register() {
        Ok(event_set) => event_set,
        // Old devices do not support events.
        Err(NvmlError::NotSupported) => return Some(is_listening),
        Err(_) => return None,
    };

    let uuid = info.uuid.clone();
    let keep_listening = is_listening.clone();
    std::thread::spawn(move || {
        while keep_listening.load(Ordering::Relaxed) {
            match event_set.wait(EVENT_TIMEOUT_MS) {
                Ok(event) => {
                    if let Some(XidError::Value(number)) = event.event_data {
                        send_message(&HelperMessage::Xid { uuid: uuid.clone(), number });
                    }
                }
                Err(NvmlError::Timeout) => {}
                Err(NvmlError::GpuLost) => {
                    send_message(&HelperMessage::Lost { uuid });
                    break;
                }
                // This happens after a reset, for example. The next poll registers the device
                // again.
                Err(_) => break,
            }
        }
        keep_listening.store(false, Ordering::Relaxed);
    });
    Some(is_listening)
}
