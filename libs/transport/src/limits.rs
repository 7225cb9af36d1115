//! Limits and timeouts for every connection, and a server builder that applies them.
//!
//! The window and frame sizes were measured. With the HTTP/2 defaults, a loopback stream reaches a
//! tenth of the machine's throughput because flow control leaves both ends waiting.

use std::time::Duration;

use tonic::transport::Server;

pub use runyard_proto::MESSAGE_BYTES_MAX;

/// Flow-control window of one stream, in bytes.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Flow-control window shared by all streams of a connection, in bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Flow-control window for non-urgent transfers, where pings must get through however slow the link
/// is.
pub const SLOW_LINK_WINDOW_BYTES: u32 = 128 << 10;
/// Maximum frame size for such slow-link transfers, in bytes.
pub const SLOW_LINK_FRAME_BYTES_MAX: u32 = 16 << 10;
/// Keepalive timeout where pings may queue behind large messages to a slow host. A host that
/// accepts no data at all hits [`TCP_TIMEOUT`] instead.
pub const LONG_MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a received HTTP/2 frame, in bytes. A ping waits for the frame before it, and the
/// connection is closed after [`KEEPALIVE_TIMEOUT`]. A frame of this size takes half a second at 1
/// Mbit/s.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// Maximum size of a received header list, in bytes. A larger one (a CONTINUATION flood) ends the
/// stream.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 << 10;
/// Size of the HPACK table that a server may use for its response headers, in bytes. It is disabled
/// because every response has a different date: the server would keep about sixty of them, in 9
/// KiB, to save a few bytes.
pub const HEADER_TABLE_BYTES: u32 = 0;
/// Maximum concurrent requests per connection.
pub const STREAMS_MAX: u32 = 1_024;
/// Maximum resets of not yet accepted streams before the connection is closed (rapid reset
/// protection).
pub const PENDING_RESETS_MAX: usize = 20;

/// Interval at which a client pings an idle connection.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a client closes a connection whose ping is unacknowledged.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between server pings. It is longer than the client's because every agent already pings.
pub const SERVER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Time after which a server closes a connection whose ping is unacknowledged. On a slow link, the
/// acknowledgement queues behind everything that the client is sending.
pub const SERVER_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which the kernel closes a connection whose peer has accepted no pending data, because
/// it is dead or not reading, or has not responded to keepalive probes.
///
/// This covers the cases that pings do not: HTTP/1, and a server whose send buffer is too full for
/// its final frames. The gRPC libraries use the same timeout (gRFC A18).
pub const TCP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between TCP keepalive probes on an idle connection. Connections with HTTP/2 pings never
/// need them.
pub const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A client's timeout for one address, covering name resolution, TCP connection and TLS handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a listener allows from accepting a TCP connection to the end of the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time within which a legitimate client completes its handshake, even when hundreds connect at
/// once.
pub const EXPECTED_HANDSHAKE_TIME: Duration = Duration::from_secs(1);
/// Maximum half-open handshakes per address (per /64 for IPv6) that may stay silent for longer than
/// [`EXPECTED_HANDSHAKE_TIME`].
pub const HALF_OPEN_PER_IP_MAX: usize = 64;
/// Maximum half-open handshakes in total. A further one evicts another.
pub const HALF_OPEN_MAX: usize = 1_024;

/// Bytes that a client must send within [`FIRST_BYTES_TIMEOUT`]. This is the size of the HTTP/2
/// preface, and an HTTP/1 request is hardly shorter. Pings start only after that.
pub const FIRST_BYTES: usize = 24;
/// Timeout for the first bytes, from the end of the TLS handshake. Without it, a single byte could
/// hold a connection open forever.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum connections without a client certificate per address (per /64 for IPv6). Further ones
/// are closed.
pub const ANONYMOUS_PER_IP_MAX: usize = 1_024;
/// Maximum connections without a client certificate in total. Further ones are closed.
pub const ANONYMOUS_MAX: usize = 8_192;

/// Memory used by an idle connection, in bytes: its TLS and HTTP/2 buffers and its task.
const CONNECTION_BYTES: u64 = 128 << 10;

/// A listener's connection limits, scaled to the process's file descriptors and memory, so that
/// unauthenticated clients cannot exhaust what logs, blobs and agents need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerLimits {
    pub half_open_per_ip: usize,
    pub half_open: usize,
    pub anonymous_per_ip: usize,
    pub anonymous: usize,
}

impl ListenerLimits {
    /// Returns the limits for a process that may open `descriptors` file descriptors.
    pub fn for_descriptor_limit(descriptors: u64) -> Self {
        let share = |divisor: u64, max: usize| {
            usize::try_from(descriptors / divisor).unwrap_or(usize::MAX).clamp(8, max)
        };
        let half_open = share(8, HALF_OPEN_MAX);
        let anonymous = share(4, ANONYMOUS_MAX);

        Self {
            half_open_per_ip: HALF_OPEN_PER_IP_MAX.min(half_open),
            half_open,
            // A single address must not be able to use the whole limit.
            anonymous_per_ip: ANONYMOUS_PER_IP_MAX.min(anonymous / 2),
            anonymous,
        }
    }

    /// Lowers the limits for a process with `memory_bytes` of memory. Anonymous connections may use
    /// an eighth of it.
    #[must_use]
    pub fn capped_by_memory(self, memory_bytes: u64) -> Self {
        let connections_max =
            usize::try_from(memory_bytes / 8 / CONNECTION_BYTES).unwrap_or(usize::MAX).max(16);
        let half_open = self.half_open.min(connections_max / 2);
        let anonymous = self.anonymous.min(connections_max);

        Self {
            half_open_per_ip: self.half_open_per_ip.min(half_open),
            half_open,
            anonymous_per_ip: self.anonymous_per_ip.min(anonymous / 2),
            anonymous,
        }
    }
}

/// Returns a tonic server with this module's limits, for `serve_with_incoming` on a `TlsListener`.
/// It also accepts HTTP/1, for browsers and plain `curl`.
///
/// The message size limit is set per service: give each one
/// `.max_decoding_message_size(MESSAGE_BYTES_MAX)`.
pub fn server_builder() -> Server {
    Server::builder()
        .accept_http1(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(SERVER_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(SERVER_KEEPALIVE_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a38_unauthenticated_connections_get_at_most_half_the_descriptors() {
        for descriptors in [256, 1_024, 4_096, 20_000, 1 << 20] {
            let room = ListenerLimits::for_descriptor_limit(descriptors);
            let strangers = (room.half_open + room.anonymous) as u64;
            assert!(strangers * 2 <= descriptors, "{descriptors}: {room:?}");
            assert!(room.anonymous_per_ip * 2 <= room.anonymous, "{room:?}");
            assert!(room.half_open_per_ip <= room.half_open, "{room:?}");
        }
        let plenty = ListenerLimits::for_descriptor_limit(1 << 20);
        assert_eq!((plenty.half_open, plenty.anonymous), (HALF_OPEN_MAX, ANONYMOUS_MAX));
        assert_eq!(plenty.anonymous_per_ip, ANONYMOUS_PER_IP_MAX);
        assert_eq!(plenty.capped_by_memory(64 << 30), plenty);
        for memory in [0, 64 << 20, 1 << 30] {
            let room = plenty.capped_by_memory(memory);
            let strangers = (room.half_open + room.anonymous) as u64 * CONNECTION_BYTES;
            assert!(strangers <= (memory / 4).max(4 << 20), "{memory}: {room:?}");
            assert!(room.half_open_per_ip <= room.half_open && room.half_open > 0, "{room:?}");
            assert!(room.anonymous_per_ip * 2 <= room.anonymous, "{room:?}");
        }
    }
}
