//! Socket options set on every connection.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::limits::{TCP_KEEPALIVE_INTERVAL, TCP_TIMEOUT};

/// Limit on unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). By default the kernel buffers
/// megabytes. At 1 Mbit/s, a ping would wait half a minute behind them and the connection would
/// time out.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// Disables Nagle's algorithm, limits unsent data so that pings are not delayed, and enables TCP
/// keepalive and a timeout to detect dead peers.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;

    #[cfg(target_os = "linux")]
    let results = set_linux_options(&SockRef::from(stream));
    #[cfg(not(target_os = "linux"))]
    let results = set_portable_options(&SockRef::from(stream));

    for (option, result) in results {
        if let Err(error) = result {
            // Some sandbox kernels lack these options. Links are fast there, and HTTP/2 pings cover
            // most cases.
            tracing::debug!(option, %error, "failed to set socket option; continuing without it");
        }
    }
    Ok(())
}

fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(TCP_KEEPALIVE_INTERVAL).with_interval(TCP_KEEPALIVE_INTERVAL)
}

#[cfg(target_os = "linux")]
fn set_linux_options(socket: &SockRef<'_>) -> [(&'static str, io::Result<()>); 3] {
    [
        ("TCP_NOTSENT_LOWAT", socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)),
        ("SO_KEEPALIVE", socket.set_tcp_keepalive(&keepalive())),
        ("TCP_USER_TIMEOUT", socket.set_tcp_user_timeout(Some(TCP_TIMEOUT))),
    ]
}

/// An idle connection fails after as many probes as fit into the timeout. HTTP/2 pings end one whose
/// data is not acknowledged. Unsent bytes are not limited: macOS starts with a small send buffer, and
/// a fixed size would keep it from growing on a fast link.
#[cfg(any(test, not(target_os = "linux")))]
fn set_portable_options(socket: &SockRef<'_>) -> [(&'static str, io::Result<()>); 1] {
    let probes = TCP_TIMEOUT.div_duration_f32(TCP_KEEPALIVE_INTERVAL) as u32 - 1;
    [("SO_KEEPALIVE", socket.set_tcp_keepalive(&keepalive().with_retries(probes)))]
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn portable_options_give_up_on_a_silent_peer_after_the_same_timeout() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        for (option, result) in set_portable_options(&SockRef::from(&socket)) {
            result.expect(option);
        }

        let probing = socket.tcp_keepalive_interval().expect("reads")
            * socket.tcp_keepalive_retries().expect("reads");
        assert_eq!(socket.tcp_keepalive_time().expect("reads") + probing, TCP_TIMEOUT);
    }
}
