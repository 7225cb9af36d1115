//! Recognizes that the host's shutdown has stopped a stage.
//!
//! A shutdown sends SIGTERM to every process, and some trainers then exit with status 0. The evidence
//! is that the shim gets the signal too, which may be just after the stage has ended.

use std::os::fd::BorrowedFd;

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;

use super::namespaces::NamespaceLevel;
use crate::processes;

/// The longest wait for the shim's SIGTERM after the stage has ended.
const WAIT_MS_MAX: u64 = 500;
/// Without a sign of a shutdown, the wait is the stage's run time divided by this.
const RUN_TIME_DIVISOR: u64 = 1_000;

/// The signals that the shim reads. It ignores SIGTERM, but a blocked signal is queued regardless.
pub(super) const WATCHED_SIGNALS: [Signal; 3] = [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGCONT];

/// Consumes the pending signals, and returns those from outside the stage. Call it before reaping,
/// which would hide the sender's parent.
pub(super) fn read_outside_signals(signals: &SignalFd, level: NamespaceLevel) -> SigSet {
    // At most one of each is pending.
    let pending = WATCHED_SIGNALS.map(|_| signals.read_signal()).into_iter().flatten().flatten();
    pending
        .filter(|signal| signal.ssi_signo.cast_signed() != libc::SIGCHLD)
        .filter(|signal| is_outside_stage(signal.ssi_pid.cast_signed(), level))
        .filter_map(|signal| Signal::try_from(signal.ssi_signo.cast_signed()).ok())
        .collect()
}

fn is_outside_stage(sender: i32, level: NamespaceLevel) -> bool {
    match level {
        // A process outside the PID namespace has no PID in it.
        NamespaceLevel::Root | NamespaceLevel::User => sender == 0,
        NamespaceLevel::Bare => {
            let shim = std::process::id().cast_signed();
            std::iter::successors(Some(sender), |pid| processes::parent(*pid))
                .all(|pid| pid != shim)
        }
    }
}

/// Returns how many milliseconds to wait for SIGTERM after a stage has ended by itself.
///
/// The wait is in full only after a sign of a shutdown:
/// * The stage died of SIGTERM.
/// * The agent has closed `agent_socket`. A service manager stops the agent before the stages.
/// * The shim got SIGCONT. Slurm sends it first, and may then send SIGTERM to children before parents.
pub(super) fn wait_ms(
    wait_status: i32,
    run_time_ms: u64,
    got_sigcont: bool,
    agent_socket: BorrowedFd<'_>,
) -> u64 {
    // A shell or an engine's client reports a fatal signal as 128 + N.
    let signal = if libc::WIFEXITED(wait_status) {
        libc::WEXITSTATUS(wait_status) - 128
    } else {
        libc::WTERMSIG(wait_status)
    };
    // `poll` always reports a hangup.
    let mut hangup = [PollFd::new(agent_socket, PollFlags::empty())];

    if got_sigcont || signal == libc::SIGTERM || poll(&mut hangup, PollTimeout::ZERO) == Ok(1) {
        WAIT_MS_MAX
    } else {
        (run_time_ms / RUN_TIME_DIVISOR).min(WAIT_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn short_stage_waits_only_after_a_sign_of_a_shutdown() {
        let (socket, agent) = UnixStream::pair().expect("a pair");
        let wait = |status, run_time_ms| wait_ms(status, run_time_ms, false, socket.as_fd());
        assert_eq!([999, 60_000, 86_400_000].map(|ms| wait(0, ms)), [0, 60, WAIT_MS_MAX]);
        assert_eq!([1 << 8, libc::SIGKILL].map(|status| wait(status, 1)), [0; 2]);
        assert_eq!([143 << 8, libc::SIGTERM].map(|status| wait(status, 1)), [WAIT_MS_MAX; 2]);
        assert_eq!(wait_ms(0, 1, true, socket.as_fd()), WAIT_MS_MAX);

        agent.shutdown(std::net::Shutdown::Both).expect("closed");
        assert_eq!(wait(0, 1), WAIT_MS_MAX);
    }
}
