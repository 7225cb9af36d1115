//! Encodes HTTP/1.1 requests.
//!
//! The framing comes from the body and never from the client's headers, so the gateway and the
//! replica agree on where a request ends.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, header};
use hyper::body::Frame;

use crate::headers;

/// Writes the head of a request. The body is chunked unless it has a `length`.
pub(super) fn head(output: &mut BytesMut, request: &Parts, address: &str, length: Option<u64>) {
    let Parts { method, uri, headers, .. } = request;
    let (separator, query) = uri.query().map_or(("", ""), |query| ("?", query));
    for part in [method.as_str(), " ", uri.path(), separator, query, " HTTP/1.1\r\n"] {
        output.extend_from_slice(part.as_bytes());
    }

    write_fields(output, headers);
    if !headers::contains(headers, &header::HOST) {
        write_field(output, &header::HOST, address.as_bytes());
    }

    let expects_body = matches!(*method, Method::POST | Method::PUT | Method::PATCH);
    match length {
        Some(0) if !expects_body && !headers::contains(headers, &header::CONTENT_LENGTH) => {}
        Some(length) => write!(output, "content-length: {length}\r\n").expect("the buffer grows"),
        None => write_field(output, &header::TRANSFER_ENCODING, b"chunked"),
    }
    output.extend_from_slice(b"\r\n");
}

/// Writes a frame of a chunked body. Trailers or `None` end the body.
pub(super) fn chunk(output: &mut BytesMut, frame: Option<&Frame<Bytes>>) {
    match frame.and_then(Frame::data_ref) {
        // An empty chunk would end the body.
        Some(data) if data.is_empty() => return,
        Some(data) => {
            write!(output, "{:x}\r\n", data.len()).expect("the buffer grows");
            output.extend_from_slice(data);
        }
        None => {
            output.extend_from_slice(b"0\r\n");
            if let Some(trailers) = frame.and_then(Frame::trailers_ref) {
                write_fields(output, trailers);
            }
        }
    }
    output.extend_from_slice(b"\r\n");
}

fn write_fields(output: &mut BytesMut, headers: &HeaderMap) {
    for (name, value) in headers {
        if name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING {
            write_field(output, name, value.as_bytes());
        }
    }
}

fn write_field(output: &mut BytesMut, name: &HeaderName, value: &[u8]) {
    output.extend_from_slice(name.as_ref());
    output.extend_from_slice(b": ");
    output.extend_from_slice(value);
    output.extend_from_slice(b"\r\n");
}
