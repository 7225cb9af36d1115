//! The shim's control socket. It accepts line commands from root and from the shim's own user, who
//! can read the worker's directory.

use std::fs::Permissions;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::getuid;

use crate::clock::boottime_ms;

/// Maximum number of concurrent connections; further ones are rejected. The agent uses one.
const CONNECTIONS_MAX: usize = 8;
const LINE_MAX: usize = 128;
/// The socket's name in the worker's directory, which is the shim's working directory.
const SOCKET: &str = "sock";
/// Delay in milliseconds before the socket is bound. A worker that ends sooner never creates one,
/// because creating and removing an inode dominates the cost of a short worker on a busy disk.
const BIND_AFTER_MS: u64 = 40;
/// Delay before retrying a failed bind.
const BIND_RETRY_MS: u64 = 100;
/// Free space (bytes, inodes) below which the socket is bound immediately. Binding may fail later,
/// and a worker without a socket cannot be stopped.
const FREE_SPACE_MIN: (u64, u64) = (64 << 20, 1_000);

/// A command received on the control socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShimCommand {
    Ping,
    Stop { grace_ms: u64 },
    Deadline { boottime_ms: u64 },
    Signal(i32),
}

impl ShimCommand {
    fn parse(line: &str) -> Result<Self, String> {
        let mut words = line.split_ascii_whitespace();
        let verb = words.next().unwrap_or("");
        let argument = words.next();
        let number = || -> Result<u64, String> {
            let text = argument.ok_or(format!("{verb}: missing numeric argument"))?;
            text.parse().map_err(|_| format!("{verb}: {text} is not a number"))
        };

        match verb {
            "ping" => Ok(Self::Ping),
            "stop" => Ok(Self::Stop { grace_ms: number()? }),
            "deadline" => Ok(Self::Deadline { boottime_ms: number()? }),
            "signal" => match number()? {
                signal @ 1..=64 => Ok(Self::Signal(signal as i32)),
                signal => Err(format!("signal: {signal} is not a valid signal")),
            },
            other => Err(format!("{other}: unknown command in protocol 1")),
        }
    }
}

/// The control socket's listener and open connections.
#[derive(Debug)]
pub(super) struct ControlSocket {
    listener: Option<UnixListener>,
    /// When to bind the socket, on the boot-time clock.
    bind_at_ms: u64,
    connections: Vec<ControlConnection>,
}

#[derive(Debug)]
struct ControlConnection {
    stream: UnixStream,
    line: Vec<u8>,
}

impl ControlSocket {
    /// Prepares to listen. Fails only if free space is low enough to bind immediately and that bind
    /// fails.
    pub(super) fn new() -> io::Result<Self> {
        let bind_at_ms = boottime_ms() + BIND_AFTER_MS;
        let mut socket = Self { listener: None, bind_at_ms, connections: Vec::new() };
        if !has_free_space() {
            socket.listener = Some(bind()?);
        }
        Ok(socket)
    }

    /// Returns the milliseconds until [`Self::bind_if_due`] must be called, or `None` once the
    /// socket is listening.
    pub(super) fn ms_until_bind(&self, now_ms: u64) -> Option<u64> {
        self.listener.is_none().then(|| self.bind_at_ms.saturating_sub(now_ms))
    }

    /// Binds the socket if the delay has passed.
    pub(super) fn bind_if_due(&mut self, now_ms: u64) {
        if self.ms_until_bind(now_ms) == Some(0) {
            self.listener = bind().ok();
            self.bind_at_ms = now_ms + BIND_RETRY_MS;
        }
    }

    /// Returns the descriptors to poll for reading.
    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.iter().map(|connection| connection.stream.as_fd());
        self.listener.iter().map(AsFd::as_fd).chain(connections)
    }

    /// Accepts pending connections and reads available input. Passes each complete command to `handle`
    /// and sends back its response.
    pub(super) fn serve(&mut self, mut handle: impl FnMut(ShimCommand) -> String) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            let is_accepted = self.connections.len() < CONNECTIONS_MAX && is_authorized(&stream);
            if is_accepted && stream.set_nonblocking(true).is_ok() {
                self.connections.push(ControlConnection { stream, line: Vec::new() });
            }
        }

        self.connections.retain_mut(|connection| connection.serve(&mut handle));
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if self.listener.is_some() {
            let _ = std::fs::remove_file(SOCKET);
        }
    }
}

/// Returns whether the peer is the shim's own user or root. Others are rejected regardless of the
/// directory's permissions.
fn is_authorized(stream: &UnixStream) -> bool {
    let peer = getsockopt(stream, PeerCredentials).map(|peer| peer.uid());
    peer.is_ok_and(|uid| uid == 0 || uid == getuid().as_raw())
}

/// Binds under a temporary name and renames, so that the socket is already listening when a client
/// finds it.
fn bind() -> io::Result<UnixListener> {
    let temporary = "sock.new";
    let _ = std::fs::remove_file(temporary);
    let listener = UnixListener::bind(temporary)?;
    std::fs::set_permissions(temporary, Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    std::fs::rename(temporary, SOCKET)?;
    Ok(listener)
}

fn has_free_space() -> bool {
    let (bytes, inodes) = FREE_SPACE_MIN;
    nix::sys::statvfs::statvfs(".").is_ok_and(|disk| {
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        // File systems that allocate inodes dynamically report 0 free of 0.
        let has_inode_limit = disk.files() > 0;
        free >= bytes && (!has_inode_limit || disk.files_available() >= inodes)
    })
}

impl ControlConnection {
    /// Handles the available input. Returns `false` if the client has disconnected or violates the
    /// protocol.
    fn serve(&mut self, handle: &mut impl FnMut(ShimCommand) -> String) -> bool {
        let mut bytes = [0; LINE_MAX];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return false,
                Ok(len) => self.line.extend_from_slice(&bytes[..len]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return false,
            }

            while let Some(eol) = self.line.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.line.drain(..=eol).collect();
                let response = match ShimCommand::parse(&String::from_utf8_lossy(&line)) {
                    Ok(command) => handle(command),
                    Err(reason) => format!("error {reason}"),
                };
                if self.stream.write_all(format!("{response}\n").as_bytes()).is_err() {
                    return false;
                }
            }

            if self.line.len() > LINE_MAX {
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v1_commands_are_frozen() {
        assert_eq!(ShimCommand::parse("ping\n"), Ok(ShimCommand::Ping));
        assert_eq!(ShimCommand::parse("stop 5"), Ok(ShimCommand::Stop { grace_ms: 5 }));
        assert_eq!(ShimCommand::parse("deadline 7"), Ok(ShimCommand::Deadline { boottime_ms: 7 }));
        assert_eq!(ShimCommand::parse("signal 10"), Ok(ShimCommand::Signal(10)));
        for bad in ["", "stop", "stop x", "signal 0", "signal 65", "exec rm"] {
            assert!(ShimCommand::parse(bad).is_err(), "{bad}");
        }
    }
}
