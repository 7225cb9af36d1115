//! Socket options set on every connection.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::limits::{TCP_KEEPALIVE_INTERVAL, TCP_TIMEOUT};

/// Limit on unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). By default the kernel buffers
/// megabytes. At 1 Mbit/s, a ping would wait half a minute behind them and the connection would
/// time out.
const UNSENT_BYTES: u32 = 32 << 10;

/// Disables Nagle's algorithm, limits unsent data so that pings are not delayed, and enables TCP
/// keepalive and a timeout to detect dead peers.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let probes =
        TcpKeepalive::new().with_time(TCP_KEEPALIVE_INTERVAL).with_interval(TCP_KEEPALIVE_INTERVAL);
    let asked = [
        ("TCP_NOTSENT_LOWAT", socket.set_tcp_notsent_lowat(UNSENT_BYTES)),
        ("SO_KEEPALIVE", socket.set_tcp_keepalive(&probes)),
        ("TCP_USER_TIMEOUT", socket.set_tcp_user_timeout(Some(TCP_TIMEOUT))),
    ];
    for (option, answer) in asked {
        if let Err(error) = answer {
            // Some sandbox kernels lack these options. Links are fast there, and HTTP/2 pings cover
            // most cases.
            tracing::debug!(option, %error, "failed to set socket option; continuing without it");
        }
    }
    Ok(())
}
