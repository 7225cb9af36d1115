//! The helper process that calls the GPU driver, so that the agent survives driver hangs and
//! crashes.
//!
//! The helper responds to each line on stdin with one line on stdout, reports XIDs as they occur,
//! and exits when its stdin is closed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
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

use crate::devices::now;
use crate::nvml::{self, NvmlReader};
use crate::{DeviceInfo, DeviceSample, self_test};

/// The first command-line argument, which selects helper mode.
pub(crate) const VERB: &str = "__devices";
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
    /// No driver is available, and the helper exits. `library` is set if the library itself could
    /// not be loaded.
    Gone { why: String, library: bool },
}

/// Runs the driver helper or a self-test and exits if the command line selects one. Otherwise
/// returns.
///
/// Call this at the start of `main`, along with the dispatch for the agent's other subprocesses.
pub fn dispatch() {
    let mut args = std::env::args_os().skip(1);
    let verb = args.next();
    let mut library = || args.next().map(PathBuf::from);
    match verb.as_deref().and_then(OsStr::to_str) {
        Some(VERB) => serve(library()),
        Some(self_test::VERB) => self_test::serve(library().as_deref(), false),
        Some(self_test::PROBE_VERB) => self_test::serve(library().as_deref(), true),
        _ => return,
    }
    std::process::exit(0);
}

/// Kills this process with SIGKILL, the only reliable way to exit while other threads are inside
/// the driver.
pub(crate) fn die() {
    let _ = kill(getpid(), Signal::SIGKILL);
}

fn serve(library: Option<PathBuf>) {
    let (ask, asked) = mpsc::channel();
    // Read stdin on a separate thread, so that EOF is noticed even while the driver hangs.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            if line.is_err() || ask.send(()).is_err() {
                break;
            }
        }
        die();
    });
    let nvml = match nvml::open(library.as_deref()) {
        Ok(nvml) => nvml,
        Err(error) => {
            let library =
                matches!(error, NvmlError::LibloadingError(_) | NvmlError::FailedToLoadSymbol(_));
            return say(&HelperMessage::Gone { why: error.to_string(), library });
        }
    };
    let mut reader = NvmlReader::new(nvml);
    // For each device UUID, whether its event listener is still running.
    let mut heard: BTreeMap<String, Arc<AtomicBool>> = BTreeMap::new();
    for () in asked {
        let devices = match reader.look(now()) {
            Ok(devices) => devices,
            Err(error) => {
                return say(&HelperMessage::Gone { why: error.to_string(), library: false });
            }
        };
        heard.retain(|uuid, listens| {
            let is_found = devices.iter().any(|(info, _)| info.uuid == *uuid);
            // Stop the listener of a device that has disappeared. The device must be registered
            // again when it returns.
            listens.fetch_and(is_found, Ordering::Relaxed) && is_found
        });
        // Register listeners before reporting the devices, so that no event on a known device is
        // missed.
        for (info, _) in devices.iter().filter(|(info, _)| info.slice_of.is_none()) {
            if !heard.contains_key(&info.uuid)
                && let Some(listens) = listen(nvml, info)
            {
                heard.insert(info.uuid.clone(), listens);
            }
        }
        say(&HelperMessage::Devices(devices));
    }
}

/// Writes one message line. Write errors are ignored: they mean that the parent has exited, which
/// also ends this process.
fn say(said: &HelperMessage) {
    let Ok(mut line) = serde_json::to_vec(said) else { return };
    line.push(b'\n');
    let _ = std::io::stdout().lock().write_all(&line);
}

/// Starts reporting a device's XIDs. Each device gets its own thread, because an event does not
/// identify a device that has fallen off the bus.
///
/// Returns a flag that stays set while the listener runs and that either side may clear. Returns
/// `None` if registration should be retried.
fn listen(nvml: &'static Nvml, info: &DeviceInfo) -> Option<Arc<AtomicBool>> {
    let register = || {
        let set = nvml.create_event_set()?;
        let device = nvml.device_by_index(info.index)?;
        device.register_events(EventTypes::CRITICAL_XID_ERROR, set).map_err(|refused| refused.error)
    };
    let listens = Arc::new(AtomicBool::new(true));
    let set = match register() {
        Ok(set) => set,
        // Old devices do not support events.
        Err(NvmlError::NotSupported) => return Some(listens),
        Err(_) => return None,
    };
    let (uuid, goes_on) = (info.uuid.clone(), listens.clone());
    std::thread::spawn(move || {
        while goes_on.load(Ordering::Relaxed) {
            match set.wait(EVENT_TIMEOUT_MS) {
                Ok(event) => {
                    if let Some(XidError::Value(number)) = event.event_data {
                        say(&HelperMessage::Xid { uuid: uuid.clone(), number });
                    }
                }
                Err(NvmlError::Timeout) => {}
                Err(NvmlError::GpuLost) => {
                    say(&HelperMessage::Lost { uuid });
                    break;
                }
                // This happens after a reset, for example. The next poll registers the device
                // again.
                Err(_) => break,
            }
        }
        goes_on.store(false, Ordering::Relaxed);
    });
    Some(listens)
}
