//! Follows the frames of a tunnelled WebSocket (RFC 6455) to learn how it ends, and whether the
//! replica makes progress.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::dial::ReplicaStream;
use crate::health::Activity;
use crate::outcome::RequestEnding;
use crate::replica::ReplicaState;

/// Lower opcodes belong to data frames.
const CLOSE_OPCODE: u8 = 8;
const NORMAL_CLOSURE: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const INTERNAL_ERROR: u16 = 1011;
const SERVICE_RESTART: u16 = 1012;
const TRY_AGAIN_LATER: u16 = 1013;
const BAD_GATEWAY: u16 = 1014;

/// The connection to a replica. The first side that closes decides the ending.
#[derive(Debug)]
pub(crate) struct ReplicaSocket<'a> {
    stream: ReplicaStream,
    replica: &'a ReplicaState,
    from_replica: FrameScanner,
    from_client: FrameScanner,
    ending: Option<RequestEnding>,
}

impl<'a> ReplicaSocket<'a> {
    /// `received` holds the bytes that have already been read from `stream`.
    pub(crate) fn new(stream: ReplicaStream, received: &[u8], replica: &'a ReplicaState) -> Self {
        let (from_replica, from_client) = Default::default();
        let mut socket = Self { stream, replica, from_replica, from_client, ending: None };
        socket.scan_replica(received);
        socket
    }

    /// Returns the ending. If neither side has closed, the client has disconnected.
    pub(crate) fn ending(&self) -> RequestEnding {
        self.ending.unwrap_or(if self.from_replica.has_data {
            RequestEnding::Cancelled
        } else {
            RequestEnding::Abandoned
        })
    }

    fn scan_replica(&mut self, bytes: &[u8]) {
        if self.ending.is_none() {
            self.ending = self.from_replica.find_close(bytes).map(|code| match code {
                NORMAL_CLOSURE | GOING_AWAY => RequestEnding::Success,
                SERVICE_RESTART => RequestEnding::Disconnected,
                INTERNAL_ERROR | TRY_AGAIN_LATER | BAD_GATEWAY => RequestEnding::ServerError,
                _ => RequestEnding::ClientError,
            });
        }

        // A server sends pings and pongs even if its model is dead.
        if std::mem::take(&mut self.from_replica.has_new_data) {
            self.replica.record_activity(Activity::PROGRESS);
        }
    }

    fn scan_client(&mut self, bytes: &[u8]) {
        if self.ending.is_none()
            && let Some(code) = self.from_client.find_close(bytes)
        {
            // A client that gives up on a silent server closes normally too.
            let is_unanswered = self.from_client.has_data && !self.from_replica.has_data;
            let is_success = matches!(code, NORMAL_CLOSURE | GOING_AWAY) && !is_unanswered;
            self.ending = Some(if is_success { RequestEnding::Success } else { self.ending() });
        }
    }
}

impl AsyncRead for ReplicaSocket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));

        let read = &buffer.filled()[start..];
        if read.is_empty() && buffer.remaining() > 0 {
            self.ending.get_or_insert(RequestEnding::Disconnected);
        }
        self.scan_replica(read);
        Poll::Ready(result)
    }
}

impl AsyncWrite for ReplicaSocket<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        match result {
            Ok(written) => self.scan_client(&bytes[..written]),
            Err(_) => self.ending = self.ending.or(Some(RequestEnding::Disconnected)),
        }
        Poll::Ready(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The client has disconnected, so the replica is not at fault for doing the same.
        self.ending = Some(self.ending());
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Finds the frames in one direction of the connection.
#[derive(Debug, Default)]
struct FrameScanner {
    /// The start of the current frame: at most its header and a close code.
    start: Vec<u8>,
    payload_left: u64,
    is_payload_data: bool,
    has_data: bool,
    /// A part of a data frame has passed since this was last reset.
    has_new_data: bool,
}

enum Frame {
    Close { code: u16 },
    Other { is_data: bool, length: u64 },
}

impl FrameScanner {
    /// Consumes the next bytes. Returns the code of a close frame among them.
    fn find_close(&mut self, mut bytes: &[u8]) -> Option<u16> {
        loop {
            let skipped = self.payload_left.min(bytes.len() as u64);
            self.payload_left -= skipped;
            self.has_new_data |= self.is_payload_data && skipped > 0;
            let (byte, rest) = bytes[skipped as usize..].split_first()?;
            bytes = rest;

            self.start.push(*byte);
            match parse_frame(&self.start) {
                Some(Frame::Close { code }) => return Some(code),
                Some(Frame::Other { is_data, length }) => {
                    self.has_data |= is_data;
                    (self.payload_left, self.is_payload_data) = (length, is_data);
                    self.start.clear();
                }
                None => {}
            }
        }
    }
}

/// Returns `None` if it needs more bytes. A close frame without a code is a normal closure.
fn parse_frame(start: &[u8]) -> Option<Frame> {
    let ([first, second], rest) = start.split_first_chunk::<2>()?;
    let (length, rest) = match second & 0x7f {
        126 => {
            rest.split_first_chunk().map(|(n, rest)| (u64::from(u16::from_be_bytes(*n)), rest))?
        }
        127 => rest.split_first_chunk().map(|(n, rest)| (u64::from_be_bytes(*n), rest))?,
        length => (u64::from(length), rest),
    };
    let is_masked = second & 0x80 != 0;
    let (mask, payload) =
        if is_masked { rest.split_first_chunk::<4>()? } else { (&[0_u8; 4], rest) };

    let opcode = first & 0x0f;
    if opcode != CLOSE_OPCODE {
        return Some(Frame::Other { is_data: opcode < CLOSE_OPCODE, length });
    }
    if length < 2 {
        return Some(Frame::Close { code: NORMAL_CLOSURE });
    }
    let [high, low] = *payload.first_chunk::<2>()?;
    Some(Frame::Close { code: u16::from_be_bytes([high ^ mask[0], low ^ mask[1]]) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_code_is_found_however_the_frames_are_split() {
        // The payloads look like close frames.
        let medium = [&[0x82, 126, 1, 0][..], &[0x88; 256]].concat();
        let long = [0x82, 127, 0, 0, 0, 0, 0, 0, 0, 2, 0x88, 0];
        let (ping, masked_close) = ([0x89, 0], [0x88, 0x82, 1, 2, 3, 4, 0x03 ^ 1, 0xf3 ^ 2]);
        let wire = [&medium[..], &long, &ping, &masked_close].concat();

        for size in 1..=wire.len() {
            let mut scanner = FrameScanner::default();
            let code = wire.chunks(size).find_map(|piece| scanner.find_close(piece));
            assert_eq!((code, scanner.has_data), (Some(INTERNAL_ERROR), true));
        }
    }

    #[test]
    fn only_the_payload_of_data_frames_is_new_data() {
        let mut scanner = FrameScanner::default();
        let pieces: [&[u8]; 4] = [&[0x89, 1, 0], &[0x81, 2, b'a'], b"b", &[0x8a, 0]];
        let has_new_data = pieces.map(|piece| {
            scanner.find_close(piece);
            std::mem::take(&mut scanner.has_new_data)
        });
        assert_eq!(has_new_data, [false, true, true, false]);
    }
}
