//! Splits request bodies at gRPC message prefixes, to reduce the memory that long-lived streams
//! hold.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use hyper::body::Frame;

use super::request_peek::PREFIX_BYTES;

/// A body that yields each message's prefix in a separate frame.
///
/// On reading a prefix, tonic reserves the message's length in addition to the bytes that arrived
/// with the prefix. For a message in a single frame that is twice its length. The buffer is kept
/// until the stream ends, which for each agent can be months.
pub(super) struct SplitPrefixBody {
    inner: Body,
    /// Bytes received but not yet yielded.
    buffered: Bytes,
    is_prefix: bool,
    /// Bytes left in the current prefix or message.
    remaining_bytes: usize,
    /// The message length, accumulated from the prefix bytes seen so far.
    length: u32,
}

impl SplitPrefixBody {
    pub(super) fn new(inner: Body) -> Self {
        Self {
            inner,
            buffered: Bytes::new(),
            is_prefix: true,
            remaining_bytes: PREFIX_BYTES,
            length: 0,
        }
    }

    /// Takes the buffered bytes up to the end of the current prefix or message.
    fn take_piece(&mut self) -> Bytes {
        let piece = self.buffered.split_to(self.remaining_bytes.min(self.buffered.len()));
        self.remaining_bytes -= piece.len();

        if self.is_prefix {
            // The length is the prefix's last four bytes; earlier bytes are shifted out.
            let append_byte = |length: u32, byte: &u8| (length << 8) | u32::from(*byte);
            self.length = piece.iter().fold(self.length, append_byte);
        }
        if self.remaining_bytes == 0 {
            self.is_prefix = !self.is_prefix || self.length == 0;
            self.remaining_bytes = if self.is_prefix { PREFIX_BYTES } else { self.length as usize };
        }
        piece
    }
}

impl hyper::body::Body for SplitPrefixBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        while this.buffered.is_empty() {
            match ready!(Pin::new(&mut this.inner).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.buffered = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end_or_error => return Poll::Ready(end_or_error),
            }
        }
        Poll::Ready(Some(Ok(Frame::data(this.take_piece()))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.inner.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn grpc_length_prefix_gets_its_own_frame_for_any_chunking() {
        let mut sent = Vec::new();
        // End offsets of all prefixes and messages.
        let mut ends = Vec::new();
        for length in [300_u32, 0, 2] {
            sent.push(0);
            sent.extend(length.to_be_bytes());
            ends.push(sent.len());
            sent.extend(vec![7; length as usize]);
            ends.push(sent.len());
        }
        for piece in [1, 4, 7, 305, sent.len()] {
            let pieces: Vec<_> =
                sent.chunks(piece).map(|part| Ok::<_, std::io::Error>(part.to_vec())).collect();
            let mut body = SplitPrefixBody::new(Body::from_stream(tokio_stream::iter(pieces)));
            let mut came = Vec::new();
            while let Some(frame) = body.frame().await {
                let data = frame.expect("nothing fails").into_data().expect("there is only data");
                let (from, to) = (came.len(), came.len() + data.len());
                assert!(
                    !ends.iter().any(|end| from < *end && *end < to),
                    "{piece}: {from} to {to}"
                );
                came.extend(data);
            }
            assert_eq!(came, sent, "in pieces of {piece}");
        }
    }
}
