//! What the shim's loop does when the host shuts down.

use std::os::fd::BorrowedFd;

use nix::sys::signalfd::SignalFd;

use super::ShimLoop;
use crate::ExitReason;
use crate::clock::boottime_ms;
use crate::shim::host_shutdown;

impl ShimLoop<'_> {
    /// Records the shutdown and starts the grace period, unless the stage is already being stopped.
    /// The stage gets its own SIGTERM from the host, and a second one could interrupt its handler.
    pub(super) fn on_host_shutdown(&mut self) {
        if self.reason != ExitReason::Exit {
            return;
        }

        self.reason = ExitReason::HostShutdown;
        if self.main_exit.is_none() {
            self.kill_at = Some(boottime_ms().saturating_add(self.spec.grace_ms));
        }
    }

    /// Gives a shutdown that has ended the stage the time to reach the shim.
    pub(super) fn wait_for_late_sigterm(
        &mut self,
        signals: &SignalFd,
        agent_socket: BorrowedFd<'_>,
        buffer: &mut [u8],
    ) {
        let Some((wait_status, _)) = self.main_exit else { return };
        let now = boottime_ms();
        let run_time_ms = now.saturating_sub(self.started_boottime_ms);

        let mut until = now;
        while self.reason == ExitReason::Exit {
            let polled_at = boottime_ms();
            self.poll_once(signals, buffer, Some(until.saturating_sub(polled_at)));
            until = now
                + host_shutdown::wait_ms(wait_status, run_time_ms, self.got_sigcont, agent_socket);
            if polled_at >= until {
                break;
            }
        }
    }
}
