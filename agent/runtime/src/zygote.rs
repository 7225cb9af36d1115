//! The zygote: a small single-threaded process that forks keepers on request. A keeper runs shims
//! one after another, as their parent.
//!
//! Forking it costs half as much as executing the binary again, and the multi-threaded agent never
//! has to fork. The zygote holds only a socket and exits with its agent. That does not affect
//! keepers while they have a worker.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::sys::signal::Signal;

use crate::shim::{self, LaunchRequest, PACKET_MAX};
use crate::sys::{self, SingleThreaded, exit_now};

/// The hidden first argument that selects zygote mode.
pub(crate) const ZYGOTE_ARGUMENT: &str = "__zygote";

/// Runs the zygote and exits if the command line selects it. Otherwise returns.
pub(crate) fn dispatch() {
    if std::env::args_os().nth(1).as_deref() == Some(OsStr::new(ZYGOTE_ARGUMENT)) {
        match SingleThreaded::check() {
            Ok(single_threaded) => exit_now(serve(single_threaded).map_or(1, |()| 0)),
            Err(_) => exit_now(2),
        }
    }
}

/// Serves requests on descriptor 0 until the agent closes its end.
fn serve(single_threaded: SingleThreaded) -> io::Result<()> {
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"runyard-zygote");
    // Prevent other processes of the same user from tracing this one or reading its memory (A29 in
    // `docs/reference/faults.md`). Keepers and shims inherit this, which also protects the
    // descriptors through which they receive secrets.
    nix::sys::prctl::set_dumpable(false)?;
    sys::ignore_signals();

    let socket = take_socket()?;
    warm_up();

    loop {
        let (packet, fds) = match sys::recv_with_fds(socket.as_fd(), PACKET_MAX) {
            Ok((packet, _)) if packet.is_empty() => return Ok(()),
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };

        // The first descriptor is the new keeper's socket to the agent.
        let mut fds = fds.into_iter();
        let Some(keeper_socket) = fds.next() else { continue };
        match sys::fork(single_threaded) {
            // In the child, which becomes the keeper.
            Ok(true) => {
                drop(socket);
                // A keeper waits for its children; the zygote does not.
                sys::restore_default_signal(Signal::SIGCHLD);
                shim::run_keeper(single_threaded, &keeper_socket, LaunchRequest::new(&packet, fds));
                exit_now(0);
            }
            Ok(false) => {}
            Err(error) => {
                if let Some(request) = LaunchRequest::new(&packet, fds) {
                    request.refuse(&error);
                }
            }
        }
    }
}

/// Takes the socket from descriptor 0 and replaces it with `/dev/null`, which becomes the stdin of
/// all stages.
fn take_socket() -> io::Result<OwnedFd> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    Ok(socket)
}

/// Initializes values that every shim would otherwise compute again. On a virtual machine, each CPU
/// feature query traps into the hypervisor and takes about 20 microseconds.
fn warm_up() {
    let _ = crc32c::crc32c(b"runyard");
    let _ = crate::clock::boot_id();
    let _ = crate::processes::is_oom_protected();
}
