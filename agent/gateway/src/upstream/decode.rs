//! Decodes HTTP/1 responses (RFC 9112). Each function consumes what it returns from the input, and
//! returns `None` if it needs more.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version, header};
use httparse::Status;
use hyper::body::Frame;

use crate::body::BoxError;
use crate::headers;

/// Maximum size of a head, of trailers, or of a chunk's size line.
const METADATA_MAX: usize = 400 * 1024;
const HEADERS_MAX: usize = 100;
/// Spare capacity for the headers that the gateway adds. Hyper reuses the map for the next request.
const ADDED_HEADERS: usize = 8;

/// Decodes the head of a response. Skips interim responses such as `100 Continue`.
pub(super) fn head(input: &mut BytesMut) -> Result<Option<Response<()>>, BoxError> {
    loop {
        let mut fields = [const { MaybeUninit::uninit() }; HEADERS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let progress = httparse::ParserConfig::default()
            .allow_spaces_after_header_name_in_responses(true)
            .parse_response_with_uninit_headers(&mut parsed, input, &mut fields)
            .map_err(|error| format!("the response is not valid HTTP/1: {error}"))?;
        let Status::Complete(length) = progress else { return incomplete(input) };

        let status = StatusCode::from_u16(parsed.code.unwrap_or_default())?;
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = header_map(parsed.headers)?;
        if parsed.version == Some(0) {
            *response.version_mut() = Version::HTTP_10;
        }

        input.advance(length);
        if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Some(response));
        }
    }
}

fn incomplete<T>(input: &[u8]) -> Result<Option<T>, BoxError> {
    if input.len() > METADATA_MAX {
        return Err(format!("the response's headers exceed {METADATA_MAX} bytes").into());
    }
    Ok(None)
}

fn header_map(fields: &[httparse::Header<'_>]) -> Result<HeaderMap, BoxError> {
    let mut headers = HeaderMap::with_capacity(fields.len() + ADDED_HEADERS);
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes())?;
        headers.append(name, HeaderValue::from_bytes(field.value)?);
    }
    Ok(headers)
}

/// Returns whether the server keeps the connection open after this response.
pub(super) fn is_keep_alive(response: &Response<()>) -> bool {
    let has_option = |option| headers::has_connection_option(response.headers(), option);
    !has_option("close") && (response.version() == Version::HTTP_11 || has_option("keep-alive"))
}

/// What comes next in a response body. Numbers are remaining bytes, and never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyDecoder {
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    ChunkEnd,
    Trailers,
    Done,
}

impl BodyDecoder {
    /// Determines the framing of a response, and removes a `Content-Length` that does not apply.
    pub(super) fn for_response(
        method: &Method,
        response: &mut Response<()>,
    ) -> Result<Self, BoxError> {
        if method == Method::HEAD || matches!(response.status().as_u16(), 101 | 204 | 304) {
            return Ok(Self::Done);
        }

        let headers = response.headers_mut();
        if let Some(coding) = headers::list_items(headers, header::TRANSFER_ENCODING).last() {
            if headers::has_unsupported_coding(headers) {
                return Err(format!("the response has {}", headers::UNSUPPORTED_CODING).into());
            }
            let is_chunked = coding.eq_ignore_ascii_case(b"chunked");
            headers.remove(header::CONTENT_LENGTH);
            return Ok(if is_chunked { Self::ChunkSize } else { Self::UntilClose });
        }

        let mut length = None;
        let mut is_repeated = false;
        for item in headers::list_items(headers, header::CONTENT_LENGTH) {
            let parsed = parse_decimal(item)
                .filter(|parsed| length.is_none_or(|previous| previous == *parsed));
            let parsed = parsed.ok_or("the response has an invalid content-length")?;
            is_repeated = length.replace(parsed).is_some();
        }

        let Some(length) = length else { return Ok(Self::UntilClose) };
        if is_repeated {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        Ok(if length == 0 { Self::Done } else { Self::Length(length) })
    }

    /// Decodes the next frame. Also returns `None` when the decoder is done.
    pub(super) fn frame(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, BoxError> {
        while !input.is_empty() {
            match *self {
                Self::Done => break,
                Self::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Self::Length(remaining) => {
                    let (frame, remaining) = take_data(input, remaining);
                    *self = if remaining == 0 { Self::Done } else { Self::Length(remaining) };
                    return Ok(Some(frame));
                }
                Self::ChunkData(remaining) => {
                    let (frame, remaining) = take_data(input, remaining);
                    *self =
                        if remaining == 0 { Self::ChunkEnd } else { Self::ChunkData(remaining) };
                    return Ok(Some(frame));
                }
                Self::ChunkSize => {
                    let line = match httparse::parse_chunk_size(input) {
                        Ok(line) if input[0].is_ascii_hexdigit() => line,
                        _ => return Err("the response has an invalid chunk size".into()),
                    };
                    let Status::Complete((length, size)) = line else { return incomplete(input) };
                    input.advance(length);
                    *self = if size == 0 { Self::Trailers } else { Self::ChunkData(size) };
                }
                Self::ChunkEnd => match input.first_chunk() {
                    None => break,
                    Some(b"\r\n") => {
                        input.advance(2);
                        *self = Self::ChunkSize;
                    }
                    Some(_) => return Err("a chunk of the response exceeds its size".into()),
                },
                Self::Trailers => return self.trailers(input),
            }
        }
        Ok(None)
    }

    fn trailers(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, BoxError> {
        let mut fields = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let Status::Complete((length, fields)) = httparse::parse_headers(input, &mut fields)?
        else {
            return incomplete(input);
        };

        let trailers = (!fields.is_empty()).then(|| header_map(fields)).transpose()?;
        input.advance(length);
        *self = Self::Done;
        Ok(trailers.map(Frame::trailers))
    }
}

/// Takes up to `limit` bytes. Returns them and the number still missing.
fn take_data(input: &mut BytesMut, limit: u64) -> (Frame<Bytes>, u64) {
    let length = limit.min(input.len() as u64);
    (Frame::data(input.split_to(length as usize).freeze()), limit - length)
}

fn parse_decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunked_body_decodes_the_same_however_it_is_split() {
        let wire = b"3;a=b\r\none\r\nA\r\n0123456789\r\n0\r\nx-sum: 7\r\n\r\nnext";
        for size in 1..=wire.len() {
            let (mut decoder, mut input) = (BodyDecoder::ChunkSize, BytesMut::new());
            let (mut body, mut trailers) = (Vec::new(), HeaderMap::new());
            for piece in wire.chunks(size) {
                input.extend_from_slice(piece);
                while let Some(frame) = decoder.frame(&mut input).expect("a valid body") {
                    match frame.into_data() {
                        Ok(data) => body.extend(data),
                        Err(frame) => trailers = frame.into_trailers().expect("trailers"),
                    }
                }
            }
            assert_eq!(body, b"one0123456789");
            assert_eq!(trailers["x-sum"], "7");
            assert_eq!((decoder, &input[..]), (BodyDecoder::Done, &b"next"[..]));
        }
    }
}
