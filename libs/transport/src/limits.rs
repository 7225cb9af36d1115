//! The limits that hold on every connection, and a server builder that has them.
//!
//! The windows and the frame size come from a measurement: with HTTP/2's defaults a loopback stream
//! moves a tenth of what the machine can, because flow control leaves both ends waiting.

use std::time::Duration;

use tonic::transport::Server;

pub use runyard_proto::MESSAGE_BYTES_MAX;

/// Bytes that one stream may have under way.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Bytes that all streams of a connection may have under way.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The same where bytes may take their time, and where pings must come through however slow the link is.
pub const SLOW_LINK_WINDOW_BYTES: u32 = 128 << 10;
/// The largest frame there.
pub const SLOW_LINK_FRAME_BYTES_MAX: u32 = 16 << 10;
/// How long a ping may take behind long messages to a slow host. One that takes nothing at all has [`TCP_TIMEOUT`].
pub const LONG_MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest HTTP/2 frame taken, in bytes. A ping waits until the frame before it is sent: over a link of 1 Mbit/s this one
/// takes half a second, and after [`KEEPALIVE_TIMEOUT`] the connection would be cut.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// The largest list of headers taken, in bytes; longer ones (CONTINUATION floods) end the stream.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 << 10;
/// What a server may note of its answers' headers for a client, in bytes, so that it can say them in short the next time. Each answer has
/// another date: it would keep some sixty of them, in 9 KiB, to save a few bytes.
pub const HEADER_TABLE_BYTES: u32 = 0;
/// Calls that one connection may have open.
pub const STREAMS_MAX: u32 = 1_024;
/// Resets of streams not yet accepted that are taken before a connection is closed (rapid reset).
pub const PENDING_RESETS_MAX: usize = 20;

/// A client pings an idle connection this often.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A client gives up a connection whose ping was not answered for this long.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A server pings less often: each agent pings already.
pub const SERVER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// A server gives up a connection whose ping was not answered for this long: over a slow link the answer waits behind all that
/// the client is sending.
pub const SERVER_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The kernel gives up a connection whose other end has for so long taken none of the bytes that wait for it, be it gone or only
/// not reading, or has answered no probe. That ends what pings do not: HTTP/1, and a server that finds no room for its last words.
/// gRPC's own libraries wait as long (gRFC A18).
pub const TCP_TIMEOUT: Duration = Duration::from_secs(20);
/// The kernel probes an idle connection this often. Where pings go, it never has to.
pub const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The time a client gives to one address: name resolution, TCP and TLS together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time a client of the listener has from the accepted TCP connection to the end of the TLS
/// handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Within this an honest client is done, also where hundreds come at once.
pub const EXPECTED_HANDSHAKE_TIME: Duration = Duration::from_secs(1);
/// Unfinished handshakes of an address (IPv6: of a /64) that may say nothing for longer than [`EXPECTED_HANDSHAKE_TIME`].
pub const HALF_OPEN_PER_IP_MAX: usize = 64;
/// Unfinished handshakes kept in all; a further one costs another one its place.
pub const HALF_OPEN_MAX: usize = 1_024;

/// What a caller must have said within [`FIRST_BYTES_TIMEOUT`]: HTTP/2's preface has as many bytes, and
/// a request of HTTP/1 hardly fewer. Pings begin only after that.
pub const FIRST_BYTES: usize = 24;
/// From the end of the TLS handshake. Without it one byte would hold a connection for ever.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections without a certificate kept per address (IPv6: per /64); a further one is closed.
pub const ANONYMOUS_PER_IP_MAX: usize = 1_024;
/// Connections without a certificate kept in all; a further one is closed.
pub const ANONYMOUS_MAX: usize = 8_192;

/// What a quiet connection takes, in bytes: buffers of TLS and HTTP/2, and its task.
const CONNECTION_BYTES: u64 = 128 << 10;

/// How many connections a listener keeps, fitted to the process's descriptors and memory: what strangers may hold
/// never takes what logs, blobs and agents need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerLimits {
    pub half_open_per_ip: usize,
    pub half_open: usize,
    pub anonymous_per_ip: usize,
    pub anonymous: usize,
}

impl ListenerLimits {
    /// The room in a process that may open `descriptors`.
    pub fn of(descriptors: u64) -> Self {
        let share = |part: u64, max: usize| {
            usize::try_from(descriptors / part).unwrap_or(usize::MAX).clamp(8, max)
        };
        let (half_open, anonymous) = (share(8, HALF_OPEN_MAX), share(4, ANONYMOUS_MAX));
        Self {
            half_open_per_ip: HALF_OPEN_PER_IP_MAX.min(half_open),
            half_open,
            // One address alone must not fill it.
            anonymous_per_ip: ANONYMOUS_PER_IP_MAX.min(anonymous / 2),
            anonymous,
        }
    }

    /// The same in a process that may have so many bytes of memory: strangers get an eighth.
    #[must_use]
    pub fn within(self, memory: u64) -> Self {
        let fit = usize::try_from(memory / 8 / CONNECTION_BYTES).unwrap_or(usize::MAX).max(16);
        let (half_open, anonymous) = (self.half_open.min(fit / 2), self.anonymous.min(fit));
        Self {
            half_open_per_ip: self.half_open_per_ip.min(half_open),
            half_open,
            anonymous_per_ip: self.anonymous_per_ip.min(anonymous / 2),
            anonymous,
        }
    }
}

/// A tonic server with the limits of this module, for `serve_with_incoming` on a
/// [`Listener`](crate::TlsListener). HTTP/1 is accepted, for browsers and for plain `curl`.
///
/// The size of messages is a setting of each service: give every one
/// `.max_decoding_message_size(MESSAGE_BYTES_MAX)`.
pub fn server() -> Server {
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
    fn a38_strangers_never_get_most_of_the_descriptors() {
        for descriptors in [256, 1_024, 4_096, 20_000, 1 << 20] {
            let room = ListenerLimits::of(descriptors);
            let strangers = (room.half_open + room.anonymous) as u64;
            assert!(strangers * 2 <= descriptors, "{descriptors}: {room:?}");
            assert!(room.anonymous_per_ip * 2 <= room.anonymous, "{room:?}");
            assert!(room.half_open_per_ip <= room.half_open, "{room:?}");
        }
        let plenty = ListenerLimits::of(1 << 20);
        assert_eq!((plenty.half_open, plenty.anonymous), (HALF_OPEN_MAX, ANONYMOUS_MAX));
        assert_eq!(plenty.anonymous_per_ip, ANONYMOUS_PER_IP_MAX);
        assert_eq!(plenty.within(64 << 30), plenty);
        for memory in [0, 64 << 20, 1 << 30] {
            let room = plenty.within(memory);
            let strangers = (room.half_open + room.anonymous) as u64 * CONNECTION_BYTES;
            assert!(strangers <= (memory / 4).max(4 << 20), "{memory}: {room:?}");
            assert!(room.half_open_per_ip <= room.half_open && room.half_open > 0, "{room:?}");
            assert!(room.anonymous_per_ip * 2 <= room.anonymous, "{room:?}");
        }
    }
}
