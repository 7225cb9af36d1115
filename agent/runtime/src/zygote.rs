//! The zygote: a small process with one thread that forks keepers on request, and these run shims.
//!
//! Forking it costs half of starting the binary anew, and spares the agent, which has many
//! threads, from forking at all. It holds nothing but a socket; when its agent goes, it goes. Its
//! keepers don't notice while they have a worker.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::sys::signal::Signal;

use crate::shim::{self, LaunchRequest};
use crate::sys::{self, SingleThreaded, exit_now};

/// The hidden first argument that makes the binary a zygote.
pub(crate) const ZYGOTE: &str = "__zygote";
/// The longest path of a worker's folder.
pub(crate) const PATH_MAX: usize = 4096;
/// And of a request.
pub(crate) const PACKET_MAX: usize = PATH_MAX + 16;

/// Becomes a zygote when the command line says so; returns otherwise.
pub(crate) fn dispatch() {
    if std::env::args_os().nth(1).as_deref() == Some(OsStr::new(ZYGOTE)) {
        match SingleThreaded::check() {
            Ok(proof) => exit_now(serve(proof).map_or(1, |()| 0)),
            Err(_) => exit_now(2),
        }
    }
}

/// Serves requests on descriptor 0 until the agent closes its end.
fn serve(proof: SingleThreaded) -> io::Result<()> {
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"runyard-zygote");
    // Nobody of the same user may trace this process or read its memory (A29), nor its keepers' and shims', which
    // have this from it: secrets come to them by descriptors that could be read as well.
    nix::sys::prctl::set_dumpable(false)?;
    sys::ignore_signals();
    let socket = take_socket()?;
    warm_up();
    loop {
        let (packet, fds) = match sys::recv_with_fds(socket.as_fd(), PACKET_MAX) {
            Ok((packet, _)) if packet.is_empty() => return Ok(()),
            Ok(got) => got,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(e),
        };
        // The first is the keeper's own line to the agent.
        let mut fds = fds.into_iter();
        let Some(line) = fds.next() else { continue };
        match sys::fork(proof) {
            Ok(true) => {
                drop(socket);
                // A keeper waits for its children; the zygote does not.
                sys::default_signal(Signal::SIGCHLD);
                shim::keep(proof, &line, LaunchRequest::new(&packet, fds));
                exit_now(0);
            }
            Ok(false) => {}
            Err(e) => {
                if let Some(request) = LaunchRequest::new(&packet, fds) {
                    request.refuse(&e);
                }
            }
        }
    }
}

/// The socket from descriptor 0, which becomes `/dev/null`: the standard input of all stages.
fn take_socket() -> io::Result<OwnedFd> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    Ok(socket)
}

/// Has done once what each shim would else do again: asking the processor what it can is a trap
/// into the hypervisor on a virtual machine, some twenty microseconds each.
fn warm_up() {
    let _ = crc32c::crc32c(b"runyard");
    let _ = crate::clock::boot_id();
    let _ = crate::processes::is_oom_protected();
}
