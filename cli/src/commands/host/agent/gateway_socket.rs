//! Passes the gateway's listening socket across a re-exec, so that no connection is refused.
//!
//! The socket travels as standard input, as with inetd. The agent has no other use for that.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::dup2_stdin;

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the socket that the previous agent has passed, if it listens on `address`. Call this
/// before starting any child, which would inherit it.
pub(super) fn take_inherited(address: Option<SocketAddr>) -> Option<TcpListener> {
    let stdin = std::io::stdin();
    if getsockopt(&stdin, sockopt::AcceptConn) != Ok(true) {
        return None;
    }
    let listener = TcpListener::from(stdin.as_fd().try_clone_to_owned().ok()?);
    dup2_stdin(File::open("/dev/null").ok()?).ok()?;

    let (wanted, bound) = (address?, listener.local_addr().ok()?);
    (wanted.ip() == bound.ip() && [0, bound.port()].contains(&wanted.port())).then_some(listener)
}

/// Leaves `listener` for `program`, which is about to replace this process. Closes it instead if
/// `program` is a release before 0.6.0, which would find its address in use.
pub(super) async fn pass_on(listener: TcpListener, program: &Path) {
    let mut check = tokio::process::Command::new(program);
    check.args(["agent", "--check-socket-handover"]).kill_on_drop(true);
    check.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());

    let status = tokio::time::timeout(CHECK_TIMEOUT, check.status()).await;
    if !matches!(status, Ok(Ok(status)) if status.success()) {
        tracing::warn!("the next binary cannot take over the gateway's socket; closing it");
    } else if let Err(error) = dup2_stdin(&listener) {
        tracing::warn!(%error, "failed to pass on the gateway's socket");
    }
}
