//! Detects which frames written by an HTTP/2 client expect a response (RFC 9113, sections 3.4, 4.1
//! and 6).
//!
//! Most do not: data on an open stream, ping acknowledgements and window updates. Silence after
//! those says nothing about the server.

/// Length of the client connection preface, which precedes the first frame.
const PREFACE_BYTES: usize = 24;
/// Size of a frame header: length (3 bytes), type, flags and stream ID (4 bytes).
const HEADER_BYTES: usize = 9;

const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
const SETTINGS: u8 = 0x4;
const PING: u8 = 0x6;
/// Flag on a `DATA` frame that ends the request.
const END_STREAM: u8 = 0x1;
/// Flag that marks a `SETTINGS` or `PING` frame as an acknowledgement.
const ACK: u8 = 0x1;

/// Tracks the frame boundaries of one connection, however the writes are split.
#[derive(Debug)]
pub(super) struct Http2FrameTracker {
    /// Bytes remaining before the next frame header.
    bytes_to_skip: usize,
    header: [u8; HEADER_BYTES],
    /// Number of bytes of `header` seen so far.
    header_len: usize,
}

impl Http2FrameTracker {
    /// Creates a tracker for a connection on which nothing has been written.
    pub(super) fn new() -> Self {
        Self { bytes_to_skip: PREFACE_BYTES, header: [0; HEADER_BYTES], header_len: 0 }
    }

    /// Consumes the next written bytes. Returns whether they complete the header of a frame that
    /// expects a response: the start or end of a request, a ping or settings.
    pub(super) fn completes_request_frame(&mut self, mut written: &[u8]) -> bool {
        let mut expects_response = false;
        while !written.is_empty() {
            let skipped = self.bytes_to_skip.min(written.len());
            self.bytes_to_skip -= skipped;

            let copied = (HEADER_BYTES - self.header_len).min(written.len() - skipped);
            self.header[self.header_len..][..copied].copy_from_slice(&written[skipped..][..copied]);
            self.header_len += copied;
            written = &written[skipped + copied..];

            if self.header_len == HEADER_BYTES {
                let [length_high, length_middle, length_low, kind, flags, ..] = self.header;
                self.bytes_to_skip =
                    u32::from_be_bytes([0, length_high, length_middle, length_low]) as usize;
                self.header_len = 0;
                expects_response |= match kind {
                    HEADERS => true,
                    DATA => flags & END_STREAM != 0,
                    SETTINGS | PING => flags & ACK == 0,
                    _ => false,
                };
            }
        }
        expects_response
    }
}

/// HTTP/2 frames for tests.
#[cfg(test)]
pub(super) mod written {
    use super::*;

    pub(in crate::client) const PREFACE: &[u8; PREFACE_BYTES] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    pub(super) fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length =
            u32::try_from(payload.len()).expect("the payload length fits in a u32").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 0], payload].concat()
    }

    pub(in crate::client) fn ping() -> Vec<u8> {
        frame(PING, 0, &[0; 8])
    }

    /// Returns a `DATA` frame on an open stream, with a payload that looks like pings.
    pub(in crate::client) fn report() -> Vec<u8> {
        frame(DATA, 0, &ping().repeat(20))
    }
}

#[cfg(test)]
mod tests {
    use super::written::{PREFACE, frame, ping, report};
    use super::*;

    #[test]
    fn frame_tracker_detects_frames_needing_a_response_across_split_writes() {
        const WINDOW_UPDATE: u8 = 0x8;
        let parts = [
            (PREFACE.to_vec(), false),
            (frame(SETTINGS, 0, &[]), true),
            (frame(SETTINGS, ACK, &[]), false),
            (frame(HEADERS, 0x5, b"a call"), true),
            (report(), false),
            (frame(DATA, END_STREAM, b"its last words"), true),
            (frame(WINDOW_UPDATE, 0, &[0, 0, 1, 0]), false),
            (frame(PING, ACK, &[0; 8]), false),
            (ping(), true),
        ];
        for piece in [1, 4, 9, 10, 1_000] {
            let mut questions = Http2FrameTracker::new();
            for (part, asks) in &parts {
                let found = part
                    .chunks(piece)
                    .filter(|bytes| questions.completes_request_frame(bytes))
                    .count();
                assert_eq!(found, usize::from(*asks), "{part:?} in pieces of {piece}");
            }
        }
        let mut questions = Http2FrameTracker::new();
        assert!(
            !questions.completes_request_frame(&[PREFACE.to_vec(), report(), report()].concat())
        );
        assert!(questions.completes_request_frame(&[report(), ping(), report()].concat()));
    }
}
