//! The messages that wake the monitor thread.

use crate::helper::HelperMessage;

/// A message to the monitor thread.
#[derive(Debug)]
pub(crate) enum MonitorEvent {
    /// Requests an immediate poll.
    PollNow,
    /// A message from the helper process, which calls the GPU driver, with the helper's ID.
    HelperMessage(u32, HelperMessage),
    /// The helper with the given ID has exited.
    HelperExited(u32),
    /// The `DeviceManager` was dropped.
    Stop,
}
