//! The shim's socket: line commands from its own user, who may read the worker's folder, and root.

use std::fs::Permissions;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::getuid;

use crate::clock::boottime_ms;

/// More callers than this at a time are turned away; the agent is one.
const CALLERS_MAX: usize = 8;
const LINE_MAX: usize = 128;
/// In the worker's folder, which is the shim's working directory.
const SOCKET: &str = "sock";
/// The socket is bound so long after the start, in ms. A worker that ends before never makes one:
/// an inode made and removed for each is what costs most of a short one on a busy disk.
const BIND_AFTER_MS: u64 = 40;
/// Until the next try at binding it.
const BIND_RETRY_MS: u64 = 100;
/// With less room on the disk than this (bytes, inodes) it is bound at once: later it may not be
/// possible any more, and a worker without a socket can't be stopped.
const ROOM: (u64, u64) = (64 << 20, 1_000);

/// What a caller asked for.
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
        let (verb, number) = (words.next().unwrap_or(""), words.next());
        let number = || -> Result<u64, String> {
            let text = number.ok_or(format!("{verb}: a number is missing"))?;
            text.parse().map_err(|_| format!("{verb}: {text} is no number"))
        };
        match verb {
            "ping" => Ok(Self::Ping),
            "stop" => Ok(Self::Stop { grace_ms: number()? }),
            "deadline" => Ok(Self::Deadline { boottime_ms: number()? }),
            "signal" => match number()? {
                n @ 1..=64 => Ok(Self::Signal(n as i32)),
                n => Err(format!("signal: {n} is no signal")),
            },
            other => Err(format!("{other}: not a command of protocol 1")),
        }
    }
}

/// The listener and those who are connected.
#[derive(Debug)]
pub(super) struct ControlSocket {
    listener: Option<UnixListener>,
    /// When to bind it, on the boot-time clock.
    bind_at_ms: u64,
    callers: Vec<ControlConnection>,
}

#[derive(Debug)]
struct ControlConnection {
    stream: UnixStream,
    line: Vec<u8>,
}

impl ControlSocket {
    /// Prepares to listen. Fails when the disk is so full that the socket is bound at once, and
    /// can't be.
    pub(super) fn begin() -> io::Result<Self> {
        let bind_at_ms = boottime_ms() + BIND_AFTER_MS;
        let mut this = Self { listener: None, bind_at_ms, callers: Vec::new() };
        if !has_room() {
            this.listener = Some(bind()?);
        }
        Ok(this)
    }

    /// Milliseconds until [`Self::bind_if_due`] has something to do; `None` once it listens.
    pub(super) fn due_in(&self, now_ms: u64) -> Option<u64> {
        self.listener.is_none().then(|| self.bind_at_ms.saturating_sub(now_ms))
    }

    /// Binds the socket when it is time.
    pub(super) fn bind_if_due(&mut self, now_ms: u64) {
        if self.due_in(now_ms) == Some(0) {
            self.listener = bind().ok();
            self.bind_at_ms = now_ms + BIND_RETRY_MS;
        }
    }

    /// What to poll for reading.
    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let callers = self.callers.iter().map(|c| c.stream.as_fd());
        self.listener.iter().map(AsFd::as_fd).chain(callers)
    }

    /// Accepts and reads what is there; each whole line is handed to `act`, whose answer is sent.
    pub(super) fn serve(&mut self, mut act: impl FnMut(ShimCommand) -> String) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            let is_taken = self.callers.len() < CALLERS_MAX && is_own(&stream);
            if is_taken && stream.set_nonblocking(true).is_ok() {
                self.callers.push(ControlConnection { stream, line: Vec::new() });
            }
        }
        self.callers.retain_mut(|caller| caller.serve(&mut act));
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if self.listener.is_some() {
            let _ = std::fs::remove_file(SOCKET);
        }
    }
}

/// Whether the caller belongs to this shim's user, or is root: others have no say, whatever the folder's rights have become.
fn is_own(stream: &UnixStream) -> bool {
    let caller = getsockopt(stream, PeerCredentials).map(|caller| caller.uid());
    caller.is_ok_and(|uid| uid == 0 || uid == getuid().as_raw())
}

/// The name appears only when the socket listens: whoever finds it need not try twice.
fn bind() -> io::Result<UnixListener> {
    let aside = "sock.new";
    let _ = std::fs::remove_file(aside);
    let listener = UnixListener::bind(aside)?;
    std::fs::set_permissions(aside, Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    std::fs::rename(aside, SOCKET)?;
    Ok(listener)
}

fn has_room() -> bool {
    let (bytes, inodes) = ROOM;
    nix::sys::statvfs::statvfs(".").is_ok_and(|disk| {
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        // File systems that make inodes as they need them say 0 of 0.
        let counts = disk.files() > 0;
        free >= bytes && (!counts || disk.files_available() >= inodes)
    })
}

impl ControlConnection {
    /// False when the caller is gone or misbehaves.
    fn serve(&mut self, act: &mut impl FnMut(ShimCommand) -> String) -> bool {
        let mut bytes = [0; LINE_MAX];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return false,
                Ok(n) => self.line.extend_from_slice(&bytes[..n]),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return true,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return false,
            }
            while let Some(eol) = self.line.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.line.drain(..=eol).collect();
                let answer = match ShimCommand::parse(&String::from_utf8_lossy(&line)) {
                    Ok(command) => act(command),
                    Err(why) => format!("error {why}"),
                };
                if self.stream.write_all(format!("{answer}\n").as_bytes()).is_err() {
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
