//! A keeper: the parent of a shim, and of the next one.
//!
//! Most of what a short worker costs is memory: a fork copies its tables, the first touch of each page
//! is a fault, and an end takes it all down. So a shim lives in the memory of its keeper, which does
//! nothing meanwhile but wait; when the shim has ended, the keeper starts another, which waits for the next worker of
//! its agent. Processes and namespaces are each worker's own.
//!
//! The two have the same descriptors as well, so that a killed shim's lock stays taken: the kernel would
//! close it before it ends the rest of the namespace. The keeper lets go of it by its own end, when nothing
//! of the stage is left.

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

use super::event_loop::BUFFER;
use super::{namespaces, start};
use crate::spec::IsolationMode;
use crate::sys::{self, SingleThreaded};
use crate::zygote::PACKET_MAX;

/// What a keeper says when it can take another worker.
pub(crate) const FREE: &[u8] = b"f";
/// Without work for so long it leaves.
const IDLE_SECONDS: i64 = 10;
/// Each start of a program leaves a few hundred bytes in the memory that it was started from. After so
/// many workers there is another keeper.
const WORKERS_MAX: u32 = 250;
/// Bytes of a shim's stack: as much as any program has. Only what is touched is taken.
const STACK: usize = 8 << 20;

/// A worker to run.
#[derive(Debug)]
pub(crate) struct LaunchRequest {
    isolate: IsolationMode,
    dir: PathBuf,
    reply: File,
    secrets: Option<File>,
}

impl LaunchRequest {
    /// From a packet (how much isolation to try, a blank, the worker's folder) and its descriptors
    /// (for the answer, and for secrets if there are any).
    pub(crate) fn new(packet: &[u8], fds: impl IntoIterator<Item = OwnedFd>) -> Option<Self> {
        let blank = packet.iter().position(|b| *b == b' ')?;
        let mut fds = fds.into_iter().map(File::from);
        Some(Self {
            isolate: IsolationMode::parse(&packet[..blank])?,
            dir: OsString::from_vec(packet[blank + 1..].to_vec()).into(),
            reply: fds.next()?,
            secrets: fds.next(),
        })
    }

    /// Answers that nothing was started.
    pub(crate) fn refuse(&self, why: &io::Error) {
        let _ = writeln!(&self.reply, "error cannot fork a shim: {why}");
    }
}

/// Runs this worker, and then those that come by `line`.
pub(crate) fn keep(proof: SingleThreaded, line: &OwnedFd, first: Option<LaunchRequest>) {
    let _ = prctl::set_name(c"runyard-keeper");
    let _ = prctl::set_child_subreaper(true);
    // Not a session: the scheduler makes a group of its own for each.
    let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
    umask(Mode::from_bits_truncate(0o077));
    let _ = setsockopt(line, ReceiveTimeout, &TimeVal::seconds(IDLE_SECONDS));
    let (mut stack, mut buffer) = (vec![0; STACK], vec![0; BUFFER]);
    let mut isolate = first.as_ref().map_or(IsolationMode::Auto, |request| request.isolate);
    let mut request = first;
    for _ in 0..WORKERS_MAX {
        let mut is_served = false;
        let host = File::open("/proc/self/mountinfo").ok();
        // Without a worker yet, the shim waits for one: its namespaces are a good part of what a short one costs, and
        // are made while another has the cores.
        let shim = |footing| {
            let mut is_stale = false;
            if request.is_none() {
                request = receive(line);
                is_stale = host.as_ref().is_none_or(has_changed);
            }
            // It only borrows what came with the request: that is ours to close.
            if let Some(LaunchRequest { dir, reply, secrets, .. }) =
                request.as_ref().filter(|request| request.isolate == isolate && !is_stale)
            {
                is_served = true;
                start::run(proof, footing, dir, reply, secrets.as_ref(), &mut buffer);
            }
        };
        let ended = namespaces::run(proof, isolate, &mut stack, shim);
        // False when our memory can't be trusted any more.
        let is_whole = !matches!(ended, Ok(false));
        namespaces::sweep(!is_whole);
        let Some(came) = request.take() else { return };
        if let Err(e) = &ended {
            came.refuse(e);
        }
        // Secrets are wiped, but copies may be left, and the next worker may be somebody else's.
        if !is_whole || (is_served && came.secrets.is_some()) {
            return;
        }
        if !is_served && ended.is_ok() {
            // It wants other namespaces than were ready, or the host's mounts are others by now.
            isolate = came.isolate;
            request = Some(came);
        }
    }
}

/// Whether the host has mounted or unmounted anything since this was opened (proc_pid_mountinfo(5)). Not everywhere does a
/// namespace that was made before hear of it.
fn has_changed(mounts: &File) -> bool {
    let mut mounts = [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)];
    !matches!(poll(&mut mounts, PollTimeout::ZERO), Ok(0))
}

/// Waits, as a shim, for its worker. `None`: there is none for long, or the agent is gone.
fn receive(line: &OwnedFd) -> Option<LaunchRequest> {
    // Without its keeper a shim takes up nothing: nobody would hold its worker's lock after it.
    prctl::set_pdeathsig(Signal::SIGKILL).ok()?;
    send(line.as_raw_fd(), FREE, MsgFlags::MSG_NOSIGNAL).ok()?;
    let (packet, fds) = sys::recv_with_fds(line.as_fd(), PACKET_MAX).ok()?;
    prctl::set_pdeathsig(None).ok()?;
    LaunchRequest::new(&packet, fds)
}
