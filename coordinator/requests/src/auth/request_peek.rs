//! Peeks at the first message of a gRPC request, so that the middleware can read its project and
//! subject.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use bytes::{Buf as _, BytesMut};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Frame, SizeHint};
use runyard_transport::limits::MESSAGE_BYTES_MAX;
use tonic::Status;

/// Length of the gRPC message prefix: a compression flag and the message length.
pub(super) const PREFIX_BYTES: usize = 5;

/// Timeout for receiving the request; enough for the largest message on a slow link.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the first message (empty if there is none) and a body that replays the entire request.
pub(super) async fn peek_first_message(body: Body) -> Result<(Bytes, Body), Status> {
    read_message_with_timeout(body, BODY_TIMEOUT).await
}

/// Buffers the entire body of a unary request.
pub(super) async fn buffer_body(body: Body) -> Result<Body, Status> {
    let timed_out = |_| {
        Status::deadline_exceeded(format!(
            "timed out after {BODY_TIMEOUT:?} waiting for the request body"
        ))
    };
    let collect = Limited::new(body, PREFIX_BYTES + MESSAGE_BYTES_MAX).collect();
    let collected = tokio::time::timeout(BODY_TIMEOUT, collect).await.map_err(timed_out)?;

    collected.map(Body::new).map_err(|error| {
        if error.is::<LengthLimitError>() {
            Status::out_of_range(format!(
                "the message exceeds the limit of {MESSAGE_BYTES_MAX} bytes"
            ))
        } else {
            Status::cancelled(format!("failed to read the request body: {error}"))
        }
    })
}

async fn read_message_with_timeout(body: Body, timeout: Duration) -> Result<(Bytes, Body), Status> {
    let timed_out = |_| {
        Status::deadline_exceeded(format!(
            "timed out after {timeout:?} waiting for the first message"
        ))
    };
    tokio::time::timeout(timeout, read_first_message(body)).await.map_err(timed_out)?
}

async fn read_first_message(mut body: Body) -> Result<(Bytes, Body), Status> {
    let mut buffered = BytesMut::new();
    let end = loop {
        let end = message_end(&buffered)?;
        if end.is_some_and(|end| buffered.len() >= end) {
            break end;
        }

        let frame = match body.frame().await {
            Some(frame) => frame.map_err(|error| {
                Status::cancelled(format!("failed to read the request's first message: {error}"))
            })?,
            None => break None,
        };
        // A non-data frame (trailers) ends the body.
        let Ok(data) = frame.into_data() else { break None };
        buffered.extend_from_slice(&data);
    };

    let buffered = buffered.freeze();
    let message = end.map_or_else(Bytes::new, |end| buffered.slice(PREFIX_BYTES..end));
    Ok((message, Body::new(ReplayBody { buffered, rest: body })))
}

/// Returns the end offset of the first message, or `None` if its prefix is incomplete.
fn message_end(buffered: &[u8]) -> Result<Option<usize>, Status> {
    let Some((prefix, _)) = buffered.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let [compressed, length_bytes @ ..] = *prefix;
    if compressed != 0 {
        // No service accepts compressed messages, and a message that cannot be read cannot be
        // authorized.
        return Err(Status::unimplemented("compressed messages are not supported"));
    }

    let length = u32::from_be_bytes(length_bytes) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(Status::out_of_range(format!(
            "the message is {length} bytes, over the limit of {MESSAGE_BYTES_MAX}"
        )));
    }
    Ok(Some(PREFIX_BYTES + length))
}

/// A body that replays the bytes already read, then continues with the rest.
struct ReplayBody {
    buffered: Bytes,
    rest: Body,
}

impl hyper::body::Body for ReplayBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if !this.buffered.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.buffered)))));
        }
        Pin::new(&mut this.rest).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

/// The wire value of a protobuf field.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProtoFieldValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Other,
}

fn decode_error() -> Status {
    Status::invalid_argument("failed to decode the message")
}

/// Returns the value of field `number`. If it occurs more than once, the last value wins, as in
/// protobuf.
pub(super) fn field(
    mut message: &[u8],
    number: u32,
) -> Result<Option<ProtoFieldValue<'_>>, Status> {
    let mut last_value = None;
    while !message.is_empty() {
        let key = varint(&mut message)?;
        let (field_number, wire_type) = (key >> 3, key & 7);
        // The wire types are varint (0), 64-bit (1), length-delimited (2) and 32-bit (5).
        let value = match wire_type {
            0 => ProtoFieldValue::Number(varint(&mut message)?),
            1 => skip(&mut message, 8)?,
            2 => {
                let length = usize::try_from(varint(&mut message)?).map_err(|_| decode_error())?;
                let bytes = message.get(..length).ok_or_else(decode_error)?;
                message.advance(length);
                ProtoFieldValue::Bytes(bytes)
            }
            5 => skip(&mut message, 4)?,
            // Protobuf groups are obsolete and not used in this protocol.
            _ => return Err(decode_error()),
        };
        if field_number == u64::from(number) {
            last_value = Some(value);
        }
    }
    Ok(last_value)
}

fn skip<'a>(message: &mut &'a [u8], length: usize) -> Result<ProtoFieldValue<'a>, Status> {
    if message.len() < length {
        return Err(decode_error());
    }
    message.advance(length);
    Ok(ProtoFieldValue::Other)
}

fn varint(message: &mut &[u8]) -> Result<u64, Status> {
    prost::encoding::decode_varint(message).map_err(|_| decode_error())
}

/// Returns string field `number`, or an empty string if it is absent.
pub(super) fn string_field(message: &[u8], number: u32) -> Result<&str, Status> {
    match field(message, number)? {
        None => Ok(""),
        Some(ProtoFieldValue::Bytes(bytes)) => {
            std::str::from_utf8(bytes).map_err(|_| decode_error())
        }
        Some(_) => Err(decode_error()),
    }
}

/// Returns whether field `number` has a non-default value.
pub(super) fn is_set(message: &[u8], number: u32) -> Result<bool, Status> {
    Ok(match field(message, number)? {
        None => false,
        Some(ProtoFieldValue::Number(number)) => number != 0,
        Some(ProtoFieldValue::Bytes(bytes)) => !bytes.is_empty(),
        Some(ProtoFieldValue::Other) => true,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use runyard_proto::v1::{LogsRequest, SubmitRequest};

    use super::*;

    #[test]
    fn peeked_fields_match_protobuf_decoding() {
        let logs = LogsRequest {
            project: "vision".into(),
            target: "digits-1".into(),
            system: true,
            worker: Some(0),
            since_ms: u64::MAX,
            ..LogsRequest::default()
        };
        let mut bytes = logs.encode_to_vec();
        let read = |bytes: &[u8], number| string_field(bytes, number).expect("a text").to_owned();
        assert_eq!((read(&bytes, 1), read(&bytes, 2)), ("vision".into(), "digits-1".into()));
        let is_set = |number| is_set(&bytes, number).expect("it can be read");
        assert_eq!((is_set(10), is_set(3), is_set(5)), (true, false, true));
        // If the project field occurs twice, the last value wins, both here and in the service.
        let other = LogsRequest { project: "speech".into(), ..LogsRequest::default() };
        bytes.extend(other.encode_to_vec());
        assert_eq!(read(&bytes, 1), "speech");
        assert_eq!(LogsRequest::decode(bytes.as_slice()).expect("it is read").project, "speech");
        assert_eq!(read(&[], 1), "");
    }

    #[test]
    fn peeking_rejects_malformed_protobuf() {
        let valid_request = SubmitRequest { project: "vision".into(), ..SubmitRequest::default() };
        let valid_request = valid_request.encode_to_vec();
        for bytes in [
            &valid_request[..valid_request.len() - 1],
            &[0x0b],
            &[0xff; 11],
            &[0x0a, 2, 0xff, 0xfe],
            &[8, 1],
        ] {
            let status = string_field(bytes, 1).expect_err("garbled");
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
        }
    }

    #[tokio::test]
    async fn peeking_preserves_request_body_for_any_chunking() {
        let mut sent = vec![0, 0, 0, 0, 3, 7, 8, 9];
        sent.extend([0, 0, 0, 0, 1, 5]);
        for piece in [1, 4, 6, 20] {
            let pieces: Vec<_> =
                sent.chunks(piece).map(|part| Ok::<_, std::io::Error>(part.to_vec())).collect();
            let body = Body::from_stream(tokio_stream::iter(pieces));
            let (first, body) = peek_first_message(body).await.expect("a message");
            assert_eq!(first, [7, 8, 9].as_slice());
            assert_eq!(body.collect().await.expect("whole").to_bytes(), sent);
        }
        let (none, body) =
            peek_first_message(Body::from(vec![0, 0])).await.expect("it ended early");
        assert!(none.is_empty());
        assert_eq!(body.collect().await.expect("whole").to_bytes(), [0, 0].as_slice());
        for bad in [vec![1, 0, 0, 0, 0], vec![0, 0xff, 0, 0, 0]] {
            assert!(peek_first_message(Body::from(bad)).await.is_err());
        }
    }

    #[tokio::test]
    async fn peeking_times_out_on_stalled_request_body() {
        use tokio_stream::StreamExt as _;
        let begun = tokio_stream::iter([Ok::<_, std::io::Error>(vec![0, 0, 0])]);
        let body = Body::from_stream(begun.chain(tokio_stream::pending()));
        let late =
            read_message_with_timeout(body, Duration::from_millis(10)).await.expect_err("too late");
        assert_eq!(late.code(), tonic::Code::DeadlineExceeded);
    }
}
