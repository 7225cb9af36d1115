//! Sends a user's file or log so that no browser executes it.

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

/// Returns the type of a raster image that begins with `start`. These formats cannot hold scripts.
pub(crate) fn image_type(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("image/gif"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("image/webp"),
        _ => None,
    }
}

/// Streams `content`, inline if it is an image of `image_type` and otherwise as an attachment. The
/// response is aborted if `content` fails or the caller loses access.
pub(crate) fn respond(
    ctx: &WebContext,
    authorization: AuthzContext,
    name: &str,
    image_type: Option<&'static str>,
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

    let disposition = if image_type.is_some() { "inline" } else { "attachment" };
    let headers = [
        (CONTENT_TYPE, image_type.unwrap_or("application/octet-stream").to_owned()),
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
