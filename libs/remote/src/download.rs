//! Streams one pinned file to disk, resuming after failures, and verifies it.
//!
//! A file's *pin* is the ETag or hash, and the size if known, that its content must have.

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use reqwest::header::{CONTENT_RANGE, ETAG, HeaderMap, HeaderValue, RANGE};
use reqwest::{Response, StatusCode};
use ring::digest::Context;
use runyard_s3::describe_http_error;
use runyard_transport::task::blocking;
use tokio::sync::Semaphore;

use crate::error::{RemoteError, RemoteErrorKind, RetryBudget};
use crate::partial_file::PartialFile;

/// Requests at once, of all files of a fetch.
pub(crate) const CONCURRENT_REQUESTS_MAX: usize = 16;
/// The size of the ranges in which a large object is fetched.
const PART_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 32 << 20 };
/// The size of the ranges of a file that is hashed, and so fetched in order. The Hugging Face Hub
/// refuses to send a very large file whole, but counts each range against its rate limit.
const ORDERED_PART_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 1 << 30 };
/// Bytes that are collected for one write.
const WRITE_BYTES: usize = 1 << 20;
/// A JSON or XML page of 1,000 entries is far smaller.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;

/// Sends one GET with the given headers, and returns a successful response.
pub(crate) type SendRequest<'a> =
    Box<dyn Fn(HeaderMap) -> BoxFuture<'a, Result<Response, RemoteError>> + Send + Sync + 'a>;

/// What identifies a file's content.
pub(crate) enum ContentCheck {
    /// Every response must have this ETag.
    Etag(String),
    /// The content, fed to this hasher, must give this hexadecimal digest.
    Hash(Box<Context>, String),
}

pub(crate) struct FileDownload<'a> {
    /// The file's full name, for messages.
    pub(crate) name: String,
    pub(crate) size: Option<u64>,
    pub(crate) check: ContentCheck,
    /// Whether the server is known to serve ranges, so that a large file is fetched in parts.
    pub(crate) supports_range_requests: bool,
    pub(crate) send: SendRequest<'a>,
}

/// What all files of a fetch share.
pub(crate) struct FetchContext<'a> {
    pub(crate) root: &'a Path,
    pub(crate) request_permits: Semaphore,
    /// Called with the number of bytes of each write.
    pub(crate) progress: &'a (dyn Fn(u64) + Send + Sync),
}

/// The part of a file that is still to be written.
struct PendingRange {
    offset: u64,
    end: Option<u64>,
    hasher: Option<Box<Context>>,
}

impl FileDownload<'_> {
    pub(crate) async fn save(
        &self,
        path: &str,
        context: &FetchContext<'_>,
    ) -> Result<(), RemoteError> {
        let (root, path) = (context.root.to_owned(), path.to_owned());
        let creating = blocking(move || PartialFile::create(&root, &path));
        let file = Arc::new(creating.propagate_panic().await?);

        match (&self.check, self.size) {
            (ContentCheck::Hash(hasher, expected), end) => {
                let range = PendingRange { offset: 0, end, hasher: Some(hasher.clone()) };
                let hasher = self.save_range(range, &file, context).await?;
                let actual = hasher.map(|hasher| hex::encode(hasher.finish())).unwrap_or_default();
                if actual != *expected {
                    return Err(RemoteError::new(
                        RemoteErrorKind::Changed,
                        format!(
                            "{} has changed or is damaged: its hash is {actual}, not {expected}",
                            self.name
                        ),
                        "check the file on the server, and the `sha256` if one was given",
                    ));
                }
            }
            (ContentCheck::Etag(_), Some(size))
                if self.supports_range_requests && size > PART_BYTES =>
            {
                let file = &file;
                let parts = stream::iter(0..size.div_ceil(PART_BYTES)).map(Ok);
                let save = |part: u64| async move {
                    let offset = part * PART_BYTES;
                    let end = Some(size.min(offset.saturating_add(PART_BYTES)));
                    let range = PendingRange { offset, end, hasher: None };
                    self.save_range(range, file, context).await.map(drop)
                };
                parts.try_for_each_concurrent(CONCURRENT_REQUESTS_MAX / 2, save).await?;
            }
            (ContentCheck::Etag(_), end) => {
                self.save_range(PendingRange { offset: 0, end, hasher: None }, &file, context)
                    .await?;
            }
        }

        blocking(move || file.finish()).propagate_panic().await
    }

    async fn save_range(
        &self,
        mut range: PendingRange,
        file: &Arc<PartialFile>,
        context: &FetchContext<'_>,
    ) -> Result<Option<Box<Context>>, RemoteError> {
        let _permit = context.request_permits.acquire().await;
        let mut budget = RetryBudget::default();
        loop {
            let offset_before = range.offset;
            let attempt = self.attempt(&mut range, file, context).await;
            // A long download may be interrupted any number of times if it advances.
            if range.offset > offset_before {
                budget = RetryBudget::default();
            }
            match attempt {
                Ok(()) if range.end.is_some_and(|end| range.offset < end) => {}
                Ok(()) => return Ok(range.hasher),
                Err(error) => budget.back_off_or_fail(error).await?,
            }
        }
    }

    /// Sends one request, for all of `range` or for its next part.
    async fn attempt(
        &self,
        range: &mut PendingRange,
        file: &Arc<PartialFile>,
        context: &FetchContext<'_>,
    ) -> Result<(), RemoteError> {
        let mut headers = HeaderMap::new();
        let part_bytes = if self.supports_range_requests { ORDERED_PART_BYTES } else { u64::MAX };
        let request_end = range.end.map(|end| end.min(range.offset.saturating_add(part_bytes)));
        if range.offset > 0 || request_end != self.size {
            let last_byte = request_end.map(|end| (end - 1).to_string()).unwrap_or_default();
            let value = HeaderValue::try_from(format!("bytes={}-{last_byte}", range.offset));
            headers.insert(RANGE, value.expect("digits are valid in a header"));
        }
        let mut response = (self.send)(headers).await?;

        // A server that ignores the range repeats what is already written.
        let mut bytes_to_skip = range.offset - self.check_response(&response, range.offset)?;
        let mut buffer = Vec::new();
        loop {
            let next_chunk = response.chunk().await;
            if let Ok(Some(data)) = &next_chunk {
                let skipped = bytes_to_skip.min(data.len() as u64);
                bytes_to_skip -= skipped;
                buffer.extend_from_slice(&data[skipped as usize..]);
            }

            let received = range.offset + buffer.len() as u64;
            if self.size.is_some_and(|size| received > size) {
                return Err(RemoteError::changed(&self.name, "it has grown"));
            }

            let is_complete = range.end.is_some_and(|end| received >= end);
            if is_complete || buffer.len() >= WRITE_BYTES || !matches!(next_chunk, Ok(Some(_))) {
                buffer.truncate(range.end.map_or(usize::MAX, |end| (end - range.offset) as usize));
                buffer = write(range, buffer, file, context).await?;
            }

            let reason = match next_chunk {
                _ if is_complete => {
                    // Reaching the end of the body lets the connection be used again.
                    let _ = response.chunk().await;
                    return Ok(());
                }
                Ok(Some(_)) => continue,
                Ok(None) if request_end == Some(received) => return Ok(()),
                Ok(None) if range.end.is_none() && bytes_to_skip == 0 => return Ok(()),
                Ok(None) => "the response ended early".to_owned(),
                Err(error) => describe_http_error(&error),
            };
            return Err(RemoteError::truncated(&self.name, received, &reason));
        }
    }

    /// Compares a response's headers with the pin, because not every server honours `If-Match`.
    /// Returns the offset at which its body starts.
    fn check_response(&self, response: &Response, offset: u64) -> Result<u64, RemoteError> {
        if let ContentCheck::Etag(expected) = &self.check {
            let actual = strong_etag(response).unwrap_or("missing");
            if actual != expected {
                let change = format!("its ETag is {actual}, not {expected}");
                return Err(RemoteError::changed(&self.name, &change));
            }
        }

        // Some servers send a range with status 200.
        let (start, total) = match header(response, CONTENT_RANGE.as_str()) {
            Some(value) => parse_content_range(value),
            None if response.status() == StatusCode::OK => Some((0, response.content_length())),
            None => None,
        }
        .filter(|(start, _)| *start <= offset)
        .ok_or_else(|| {
            RemoteError::invalid_response(&self.name, "it is not the requested range")
        })?;

        match (total, self.size) {
            (Some(actual), Some(size)) if actual != size => {
                Err(RemoteError::changed(&self.name, &format!("it has {actual} bytes, not {size}")))
            }
            _ => Ok(start),
        }
    }
}

/// Writes and hashes `buffer`, and returns it empty.
async fn write(
    range: &mut PendingRange,
    mut buffer: Vec<u8>,
    file: &Arc<PartialFile>,
    context: &FetchContext<'_>,
) -> Result<Vec<u8>, RemoteError> {
    let file = file.clone();
    let offset = range.offset;
    let mut hasher = range.hasher.take();
    let bytes = buffer.len() as u64;

    let (buffer, hasher) = blocking(move || {
        file.write_at(&buffer, offset)?;
        if let Some(hasher) = &mut hasher {
            hasher.update(&buffer);
        }
        buffer.clear();
        Ok::<_, RemoteError>((buffer, hasher))
    })
    .propagate_panic()
    .await?;

    range.offset = offset + bytes;
    range.hasher = hasher;
    (context.progress)(bytes);
    Ok(buffer)
}

/// Returns the first offset and the total size from `bytes FIRST-LAST/TOTAL`.
fn parse_content_range(value: &str) -> Option<(u64, Option<u64>)> {
    let (range, total) = value.strip_prefix("bytes ")?.split_once('/')?;
    Some((range.split_once('-')?.0.parse().ok()?, total.parse().ok()))
}

pub(crate) fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the ETag without its quotes, unless it is weak and so does not identify the bytes.
pub(crate) fn strong_etag(response: &Response) -> Option<&str> {
    let etag = header(response, ETAG.as_str()).filter(|etag| !etag.starts_with("W/"))?;
    Some(etag.trim_matches('"')).filter(|etag| !etag.is_empty())
}

/// Reads a listing or another document of bounded size.
pub(crate) async fn read_document(
    mut response: Response,
    name: &str,
) -> Result<String, RemoteError> {
    let mut body = Vec::new();
    loop {
        match response.chunk().await {
            Ok(Some(data)) if body.len() + data.len() > DOCUMENT_BYTES_MAX => {
                return Err(RemoteError::invalid_response(name, "it is larger than 64 MiB"));
            }
            Ok(Some(data)) => body.extend_from_slice(&data),
            Ok(None) => break,
            Err(error) => {
                let reason = describe_http_error(&error);
                return Err(RemoteError::truncated(name, body.len() as u64, &reason));
            }
        }
    }
    String::from_utf8(body).map_err(|_| RemoteError::invalid_response(name, "it is not UTF-8"))
}
