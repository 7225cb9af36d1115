//! Socket options set on every connection.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::limits::{TCP_KEEPALIVE_INTERVAL, TCP_TIMEOUT};

/// Limit on unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). By default the kernel buffers
/// megabytes. At 1 Mbit/s, a ping would wait half a minute behind them and the connection would
/// time out.
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// Disables Nagle's algorithm, limits unsent data so that pings are not delayed, and enables TCP
/// keepalive and a timeout to detect dead peers.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;

    let socket = SockRef::from(stream);
    let keepalive =
        TcpKeepalive::new().with_time(TCP_KEEPALIVE_INTERVAL).with_interval(TCP_KEEPALIVE_INTERVAL);
    let results = [
        ("TCP_NOTSENT_LOWAT", socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)),
        ("SO_KEEPALIVE", socket.set_tcp_keepalive(&keepalive)),
        ("TCP_USER_TIMEOUT", socket.set_tcp_user_timeout(Some(TCP_TIMEOUT))),
    ];

    for (option, result) in results {
        if let Err(error) = result {
            // Some sandbox kernels lack these options. Links are fast there, and HTTP/2 pings cover
            // most cases.
            tracing::debug!(option, %error, "failed to set socket option; continuing without it");
        }
    }
    Ok(())
}
