//! What every connection asks of the kernel.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::limits::{TCP_KEEPALIVE_INTERVAL, TCP_TIMEOUT};

/// Bytes that the kernel takes before it has sent those before them. By default it takes megabytes: over a link of 1 Mbit/s a
/// ping would wait behind them for half a minute, and its connection be cut.
const UNSENT_BYTES: u32 = 32 << 10;

/// Sends at once what is small, keeps what waits where a ping can overtake it, and gives up an end that is gone.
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
            // Some kernels for sandboxes lack one or the other; links are fast there, and pings do the most.
            tracing::debug!(option, %error, "the kernel does without");
        }
    }
    Ok(())
}
