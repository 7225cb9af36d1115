//! The keeper: a process that runs shims one after another, as their parent.
//!
//! Most of a short worker's cost is memory management: fork copies the page tables, the first touch
//! of each page faults, and exit tears it all down. A shim therefore shares its keeper's memory,
//! while the keeper only waits. When the shim exits, the keeper starts another, which waits for the
//! agent's next worker. Processes and namespaces are never shared between workers.
//!
//! The two also share file descriptors, so that a killed shim's lock stays held. Otherwise the
//! kernel would release the lock before killing the rest of the namespace. The keeper releases it
//! by exiting, once no process of the stage is left.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt::ReceiveTimeout};
use nix::sys::stat::{Mode, umask};
use nix::sys::time::{TimeVal, TimeValLike};
use nix::unistd::{Pid, setpgid};

use super::event_loop::READ_BUFFER_BYTES;
use super::{namespaces, start};
use crate::spec::IsolationMode;
use crate::sys::{self, SingleThreaded};

/// Maximum length of a worker directory's path in a request.
pub(crate) const PATH_MAX: usize = 4096;
/// Maximum size of a request.
pub(crate) const PACKET_MAX: usize = PATH_MAX + 16;
/// The message that a keeper sends when it can take another worker.
pub(crate) const IDLE_MESSAGE: &[u8] = b"f";
/// A keeper exits after being idle for this long.
const IDLE_SECONDS: i64 = 10;
/// A keeper exits after this many workers, because each exec leaks a few hundred bytes in the
/// shared memory.
const WORKERS_MAX: u32 = 250;
/// Size of a shim's stack in bytes, the usual process default. Only touched pages use memory.
const STACK_BYTES: usize = 8 << 20;

/// A request to run a worker.
#[derive(Debug)]
pub(crate) struct LaunchRequest {
    isolation: IsolationMode,
    dir: PathBuf,
    reply: File,
    secrets: Option<File>,
}

impl LaunchRequest {
    /// Parses a request. `packet` holds the isolation mode, a space and the worker's directory.
    /// `fds` holds the reply pipe, followed by the secrets file if there is one.
    pub(crate) fn new(packet: &[u8], fds: impl IntoIterator<Item = OwnedFd>) -> Option<Self> {
        let space = packet.iter().position(|byte| *byte == b' ')?;
        let mut fds = fds.into_iter().map(File::from);
        Some(Self {
            isolation: IsolationMode::parse(&packet[..space])?,
            dir: OsString::from_vec(packet[space + 1..].to_vec()).into(),
            reply: fds.next()?,
            secrets: fds.next(),
        })
    }

    /// Replies that no shim could be started.
    pub(crate) fn refuse(&self, error: &io::Error) {
        let _ = writeln!(&self.reply, "error cannot fork a shim: {error}");
    }
}

/// The keeper's main loop: serves `first_request`, and then the requests that arrive on `socket`.
///
/// Each worker gets a new shim: a stage may have altered the old shim's namespaces, and creating
/// new ones is cheaper than proving them clean.
pub(crate) fn run_keeper(
    single_threaded: SingleThreaded,
    socket: &OwnedFd,
    first_request: Option<LaunchRequest>,
) {
    let _ = prctl::set_name(c"runyard-keeper");
    let _ = prctl::set_child_subreaper(true);
    // A new process group rather than a session, because the kernel's scheduler creates an
    // autogroup for each session.
    let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
    umask(Mode::from_bits_truncate(0o077));
    let _ = setsockopt(socket, ReceiveTimeout, &TimeVal::seconds(IDLE_SECONDS));

    let mut stack = vec![0; STACK_BYTES];
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    let mut isolation =
        first_request.as_ref().map_or(IsolationMode::Auto, |request| request.isolation);
    let mut request = first_request;

    for _ in 0..WORKERS_MAX {
        let mut has_run_worker = false;
        let host_mounts = File::open("/proc/self/mountinfo").ok();
        // If there is no request yet, start the shim anyway and let it wait. Creating namespaces is
        // a large part of a short worker's cost, and can overlap with other work this way.
        let shim = |setup| {
            let mut has_stale_mounts = false;
            if request.is_none() {
                request = receive(socket);
                has_stale_mounts = host_mounts.as_ref().is_none_or(has_changed);
            }
            // The shim only borrows the request's descriptors. The keeper closes them.
            if let Some(LaunchRequest { dir, reply, secrets, .. }) = request
                .as_ref()
                .filter(|request| request.isolation == isolation && !has_stale_mounts)
            {
                has_run_worker = true;
                start::run_worker(
                    single_threaded,
                    setup,
                    dir,
                    reply,
                    secrets.as_ref(),
                    socket.as_fd(),
                    &mut buffer,
                );
            }
        };

        let outcome = namespaces::run_isolated(single_threaded, isolation, &mut stack, shim);
        // After a shim was killed, the shared memory cannot be trusted.
        let was_killed = outcome.as_ref().is_ok_and(|has_returned| !has_returned);
        namespaces::reap_and_kill_leftovers(was_killed);

        let Some(received) = request.take() else { return };
        if let Err(error) = &outcome {
            received.refuse(error);
        }
        // Exit after a worker with secrets. They are zeroed, but copies may remain and the next
        // worker may belong to another user.
        if was_killed || (has_run_worker && received.secrets.is_some()) {
            return;
        }
        if !has_run_worker && outcome.is_ok() {
            // The request needs different namespaces than were prepared, or the host's mounts have
            // changed.
            isolation = received.isolation;
            request = Some(received);
        }
    }
}

/// Returns whether the host has mounted or unmounted anything since `mounts` was opened
/// (proc_pid_mountinfo(5)). Such changes do not always propagate to an existing namespace.
fn has_changed(mounts: &File) -> bool {
    let mut mounts = [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)];
    !matches!(poll(&mut mounts, PollTimeout::ZERO), Ok(0))
}

/// Waits in the shim for the next request. Returns `None` on idle timeout or if the agent is gone.
fn receive(socket: &OwnedFd) -> Option<LaunchRequest> {
    // An idle shim must die with its keeper, because nothing would hold the worker's lock if the
    // shim were later killed.
    prctl::set_pdeathsig(Signal::SIGKILL).ok()?;
    send(socket.as_raw_fd(), IDLE_MESSAGE, MsgFlags::MSG_NOSIGNAL).ok()?;
    let (packet, fds) = sys::recv_with_fds(socket.as_fd(), PACKET_MAX).ok()?;
    prctl::set_pdeathsig(None).ok()?;
    LaunchRequest::new(&packet, fds)
}
