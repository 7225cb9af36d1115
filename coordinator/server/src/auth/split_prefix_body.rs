//! Messages of calls that stay open for long, in pieces that cost their reader less.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use hyper::body::Frame;

use super::request_peek::PREFIX;

/// A body in whose frames the prefix of a message stands by itself.
///
/// With the prefix tonic makes room for as many bytes as the message has, behind those that came with it. Of one that came in one piece
/// that is twice its length, which is kept until the call ends: for months, of each agent.
pub(super) struct SplitPrefixBody {
    rest: Body,
    /// What came, and was not passed on yet.
    held: Bytes,
    is_prefix: bool,
    /// Bytes until the prefix, or the message, is over.
    left: usize,
    /// Of the message, as far as its prefix was seen.
    length: u32,
}

impl SplitPrefixBody {
    pub(super) fn new(rest: Body) -> Self {
        Self { rest, held: Bytes::new(), is_prefix: true, left: PREFIX, length: 0 }
    }

    /// What is held, up to the end of the prefix or of the message.
    fn piece(&mut self) -> Bytes {
        let piece = self.held.split_to(self.left.min(self.held.len()));
        self.left -= piece.len();
        if self.is_prefix {
            // Its last four bytes say it; what was there before falls out.
            let more = |length: u32, byte: &u8| (length << 8) | u32::from(*byte);
            self.length = piece.iter().fold(self.length, more);
        }
        if self.left == 0 {
            self.is_prefix = !self.is_prefix || self.length == 0;
            self.left = if self.is_prefix { PREFIX } else { self.length as usize };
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
        while this.held.is_empty() {
            match ready!(Pin::new(&mut this.rest).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.held = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                ended => return Poll::Ready(ended),
            }
        }
        Poll::Ready(Some(Ok(Frame::data(this.piece()))))
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_empty() && self.rest.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn each_prefix_comes_by_itself_however_the_bytes_were_sent() {
        let mut sent = Vec::new();
        // Where prefixes and messages end.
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
