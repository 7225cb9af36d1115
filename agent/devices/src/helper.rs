//! The process that calls the driver. Whatever the driver does to it, the agent goes on.
//!
//! It answers each line on stdin with one on stdout, tells of XIDs as they happen, and dies with whoever holds the
//! other end of its stdin.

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

/// The first argument by which the process knows what it is.
pub(crate) const VERB: &str = "__devices";
/// How long the driver is waited for at a time when it has no event to tell of.
const EVENT_TIMEOUT_MS: u32 = 5_000;

/// A line of the helper.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelperMessage {
    /// What there is now, in the driver's order.
    Devices(Vec<(DeviceInfo, DeviceSample)>),
    /// An error that the driver told of.
    Xid { uuid: String, number: u64 },
    /// The driver has lost a device.
    Lost { uuid: String },
    /// There is no driver to ask, and it ends. `library`: not even the library can be opened.
    Gone { why: String, library: bool },
}

/// Becomes a process that calls the driver when the command line says so; returns otherwise.
///
/// It belongs before anything else in `main`, beside the agent's other processes of the same program.
pub fn dispatch() {
    let mut args = std::env::args_os().skip(1);
    let verb = args.next();
    let mut library = || args.next().map(PathBuf::from);
    match verb.as_deref().and_then(OsStr::to_str) {
        Some(VERB) => serve(library()),
        Some(self_test::VERB) => self_test::serve(library().as_deref()),
        _ => return,
    }
    std::process::exit(0);
}

/// Ends this process. Nothing else does for certain whose other threads are in the driver.
pub(crate) fn die() {
    let _ = kill(getpid(), Signal::SIGKILL);
}

fn serve(library: Option<PathBuf>) {
    let (ask, asked) = mpsc::channel();
    // Of its own, so that the end is heard while the driver hangs.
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
    // By uuid, whether its events are still listened to.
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
            // Who listens to one that is gone ends by this: when it is back, it has to be registered anew.
            listens.fetch_and(is_found, Ordering::Relaxed) && is_found
        });
        // Before they are told: what happens to a device that is known is heard.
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

/// Writes a line. Whoever does not want it any more has ended, and this process with him.
fn say(said: &HelperMessage) {
    let Ok(mut line) = serde_json::to_vec(said) else { return };
    line.push(b'\n');
    let _ = std::io::stdout().lock().write_all(&line);
}

/// Tells of a device's XIDs from now on, on a thread of its own: an event names no device that has fallen off the bus.
/// Answers whether that goes on, which either side may end; `None`: it is to be tried again.
fn listen(nvml: &'static Nvml, info: &DeviceInfo) -> Option<Arc<AtomicBool>> {
    let register = || {
        let set = nvml.create_event_set()?;
        let device = nvml.device_by_index(info.index)?;
        device.register_events(EventTypes::CRITICAL_XID_ERROR, set).map_err(|refused| refused.error)
    };
    let listens = Arc::new(AtomicBool::new(true));
    let set = match register() {
        Ok(set) => set,
        // Old devices have none.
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
                // As after a reset: with the next look it is registered anew.
                Err(_) => break,
            }
        }
        goes_on.store(false, Ordering::Relaxed);
    });
    Some(listens)
}
