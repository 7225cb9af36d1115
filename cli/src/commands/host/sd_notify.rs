//! Sends readiness and watchdog notifications to the service manager, using the sd_notify(3)
//! protocol.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use runyard_transport::task;

/// A connection to the service manager. Does nothing if there is none.
#[derive(Debug, Default)]
pub(crate) struct ServiceNotifier {
    socket: Option<UnixDatagram>,
    /// The watchdog timeout: without a ping for this long, the manager considers the process hung.
    watchdog_timeout: Option<Duration>,
}

impl ServiceNotifier {
    /// Connects to `NOTIFY_SOCKET`. An unreachable socket is only logged, because it must not stop
    /// the daemon.
    pub(crate) fn from_environment() -> Self {
        let Some(address) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
        else {
            return Self::default();
        };
        let socket = match connect(&address) {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%error, ?address, "failed to connect to the service manager's notification socket");
                return Self::default();
            }
        };

        let numeric_var = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
        // The variables may be inherited, and meant for another process.
        let is_for_this_process =
            numeric_var("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog_timeout =
            numeric_var("WATCHDOG_USEC").filter(|micros| *micros > 0 && is_for_this_process);
        Self { socket: Some(socket), watchdog_timeout: watchdog_timeout.map(Duration::from_micros) }
    }

    /// Reports that the daemon is ready. `status` is one line of text for operators.
    pub(crate) fn notify_ready(&self, status: &str) {
        notify(self.socket.as_ref(), &format!("READY=1\nSTATUS={status}"));
    }

    /// Starts sending watchdog pings from an async task, if the manager has enabled its watchdog.
    pub(crate) fn start_watchdog_pings(&self) {
        let socket = self.socket.as_ref().and_then(|socket| socket.try_clone().ok());
        let Some((socket, watchdog_timeout)) = socket.zip(self.watchdog_timeout) else { return };

        drop(task::spawn("watchdog", async move {
            let mut tick = tokio::time::interval(watchdog_timeout / 3);
            loop {
                tick.tick().await;
                notify(Some(&socket), "WATCHDOG=1");
            }
        }));
    }
}

/// Sends a notification. Failures are only logged: each message is either repeated or
/// informational.
fn notify(socket: Option<&UnixDatagram>, text: &str) {
    if let Some(Err(error)) = socket.map(|socket| socket.send(text.as_bytes())) {
        tracing::debug!(%error, "failed to notify the service manager");
    }
}

fn connect(address: &OsStr) -> io::Result<UnixDatagram> {
    let address = match address.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(address)?,
    };

    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sd_notify_supports_path_and_abstract_sockets() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("notify");
        let name = format!("runyard-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let listeners = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path).expect("bound")),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&abstract_name).expect("bound")),
        ];
        for (address, listener) in listeners {
            let manager = ServiceNotifier {
                socket: Some(connect(&address).expect("there")),
                watchdog_timeout: None,
            };
            manager.notify_ready("serving");
            let mut text = [0; 64];
            let length = listener.recv(&mut text).expect("told");
            assert_eq!(&text[..length], b"READY=1\nSTATUS=serving", "{}", address.display());
        }
        connect(OsStr::new("/nowhere/notify")).expect_err("nobody listens");
    }
}
