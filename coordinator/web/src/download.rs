//! Sends a user's file or log so that no browser executes it.

use std::ops::Range;

use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use runyard_requests::auth::authorization::AuthzContext;
use tonic::Status;

use crate::context::WebContext;

/// The characters that are percent-encoded in a file name.
const FILE_NAME_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// Returns the type of the raster image or audio that begins with `start`. These formats cannot hold
/// scripts.
pub(crate) fn media_type(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => Some("image/png"),
        [b'B', b'M', _, _, _, _, 0, 0, 0, 0, ..] => Some("image/bmp"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("image/gif"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("image/webp"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'A', b'V', b'E', ..] => Some("audio/wav"),
        [b'f', b'L', b'a', b'C', ..] => Some("audio/flac"),
        [b'O', b'g', b'g', b'S', 0, ..] => Some("audio/ogg"),
        [_, _, _, _, b'f', b't', b'y', b'p', b'M', b'4', b'A', ..] => Some("audio/mp4"),
        // A tag, or a frame of MPEG layer 3.
        [b'I', b'D', b'3', 2..=4, ..] | [0xff, 0xe2 | 0xe3 | 0xf2 | 0xf3 | 0xfa | 0xfb, ..] => {
            Some("audio/mpeg")
        }
        _ => None,
    }
}

/// Returns the bytes that a `Range` header selects of a file. Returns `None`, for the whole file,
/// unless it has the form that players send: `bytes=FIRST-` or `bytes=FIRST-LAST`.
pub(crate) fn byte_range(header: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let last: u64 = if last.is_empty() { size } else { last.parse().ok()? };
    let range = first.parse().ok()?..last.saturating_add(1).min(size);
    (!range.is_empty()).then_some(range)
}

/// Streams `content`, inline if it has a `media_type` and otherwise as an attachment. The
/// response is aborted if `content` fails or the caller loses access.
pub(crate) fn respond(
    ctx: &WebContext,
    authorization: AuthzContext,
    name: &str,
    media_type: Option<&'static str>,
    content: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Result<Response, Status> {
    let replicated = ctx.replicated.clone();
    let view = ctx.replicated.local_view();
    let user =
        view.state.tokens.get(&authorization.token_id).map_or("", |token| token.name.as_str());
    let permit = ctx.auth.admission.acquire_stream_permit(user)?;
    let content = content.map(move |bytes| {
        let _permit = &permit;
        authorization.authorize(&replicated.local_view().state).and(bytes)
    });

    let disposition = if media_type.is_some() { "inline" } else { "attachment" };
    let headers = [
        (CONTENT_TYPE, media_type.unwrap_or("application/octet-stream").to_owned()),
        (CONTENT_DISPOSITION, format!("{disposition}; {}", file_name_parameters(name))),
    ];
    Ok((headers, Body::from_stream(content)).into_response())
}

/// Formats the file name parameters of RFC 6266. Nothing in `name` can end a parameter or the header.
fn file_name_parameters(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let ascii: String =
        name.bytes().map(|byte| if is_plain(byte) { char::from(byte) } else { '_' }).collect();
    let encoded = utf8_percent_encode(name, FILE_NAME_ESCAPES);
    format!("filename=\"{ascii}\"; filename*=UTF-8''{encoded}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audio_is_recognized_and_documents_are_not() {
        assert_eq!(media_type(b"RIFF\0\0\0\0WAVEfmt "), Some("audio/wav"));
        assert_eq!(media_type(b"ID3\x04\0"), Some("audio/mpeg"));
        for start in [&b"ID3,score"[..], b"<svg>", b"\xff\xfe<\0", b"RIFF", b""] {
            assert_eq!(media_type(start), None);
        }
    }

    #[test]
    fn range_is_cut_to_the_file_or_ignored() {
        assert_eq!(byte_range("bytes=0-1", 9), Some(0..2));
        assert_eq!(byte_range("bytes=4-", 9), Some(4..9));
        assert_eq!(byte_range("bytes=4-18446744073709551615", 9), Some(4..9));
        for header in ["bytes=9-", "bytes=5-4", "bytes=-3", "bytes=0-1,3-4", "lines=0-"] {
            assert_eq!(byte_range(header, 9), None, "{header}");
        }
    }
}
