//! Files and sockets whose closing must take effect at once.
//!
//! A child that another test is starting has a copy of every descriptor of the test binary until it
//! executes its program. Dropping a file or socket therefore does not always close it.

use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;

use nix::sys::socket::{Shutdown, shutdown};

/// Closes a TCP or Unix listener, so that its address refuses the very next connection.
///
/// # Panics
/// Panics if it is not a listening socket.
#[track_caller]
pub fn close_listener(listener: impl AsRawFd) {
    shutdown(listener.as_raw_fd(), Shutdown::Both).expect("a listening socket");
    drop(listener);
}

/// Writes a script that every user can execute, and creates its directory.
///
/// Another process writes it, because executing a file that is open for writing fails with `ETXTBSY`.
///
/// # Panics
/// Panics if the file cannot be written.
#[track_caller]
pub fn write_script(path: &Path, text: &str) {
    const WRITE: &str = r#"umask 022; mkdir -p "$1" && printf %s "$2" >"$0" && chmod 755 "$0""#;
    let dir = path.parent().expect("a directory");
    let output = Command::new("/bin/sh").args(["-c", WRITE]).args([path, dir]).arg(text).output();
    let output = output.expect("sh starts");
    assert!(output.status.success(), "failed to write {}: {output:?}", path.display());
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

    use super::*;

    #[test]
    fn closed_listener_refuses_while_a_copy_of_it_is_open() {
        let name = format!("runyard-testkit-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(name).expect("a short name");
        let listener = UnixListener::bind_addr(&address).expect("bound");
        let _copy = listener.try_clone().expect("copied");

        close_listener(listener);
        let error = UnixStream::connect_addr(&address).expect_err("nobody listens");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
}
