//! Serves the web UI's static files, which are embedded in the binary.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{LazyLock, OnceLock};

use axum::extract::Request;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::json;

static FILES: LazyLock<BTreeMap<&str, StaticFile>> = LazyLock::new(|| {
    runyard_ui::FILES
        .iter()
        .map(|&(name, bytes)| (name, StaticFile::new(name, bytes.into())))
        .collect()
});

#[derive(Debug)]
struct StaticFile {
    content_type: &'static str,
    bytes: Bytes,
    /// The quoted hash of `bytes`.
    etag: String,
    gzipped: OnceLock<Option<Bytes>>,
}

/// Serves the file that the path names, or `index.html` for `/`.
pub(crate) async fn file(request: Request) -> Response {
    let name = match request.uri().path().trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    let development = from_development_dir(name);
    match development.as_ref().or_else(|| FILES.get(name)) {
        Some(file) => file.respond(request.headers()),
        None => json::unknown_path(request).await,
    }
}

/// In a debug build, reads a file from `RUNYARD_UI_DIR`, so that work on the UI needs no rebuild.
fn from_development_dir(name: &str) -> Option<StaticFile> {
    if !cfg!(debug_assertions) || name.starts_with('.') || name.contains('/') {
        return None;
    }
    let path = std::path::Path::new(&std::env::var_os("RUNYARD_UI_DIR")?).join(name);
    Some(StaticFile::new(name, fs_err::read(path).ok()?.into()))
}

impl StaticFile {
    fn new(name: &str, bytes: Bytes) -> Self {
        let content_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        };
        let etag = format!("\"{}\"", &blake3::hash(&bytes).to_hex()[..16]);
        Self { content_type, bytes, etag, gzipped: OnceLock::new() }
    }

    /// Browsers revalidate the file on every request, so an upgrade needs no manual reload. The ETag
    /// is weak because both encodings share it.
    fn respond(&self, headers: &HeaderMap) -> Response {
        let caching = [
            (CACHE_CONTROL, "no-cache".to_owned()),
            (ETAG, format!("W/{}", self.etag)),
            (VARY, ACCEPT_ENCODING.to_string()),
        ];
        if header_items(headers, &IF_NONE_MATCH)
            .any(|etag| etag.trim_start_matches("W/") == self.etag)
        {
            return (StatusCode::NOT_MODIFIED, caching).into_response();
        }

        let content_type = [(CONTENT_TYPE, self.content_type)];
        match accepts_gzip(headers).then(|| self.gzipped()).flatten() {
            Some(bytes) => {
                (caching, content_type, [(CONTENT_ENCODING, "gzip")], bytes).into_response()
            }
            None => (caching, content_type, self.bytes.clone()).into_response(),
        }
    }

    fn gzipped(&self) -> Option<Bytes> {
        let compress = || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&self.bytes).and_then(|()| encoder.finish()).ok().map(Bytes::from)
        };
        self.gzipped.get_or_init(compress).clone()
    }
}

/// Iterates over the items of a header that is a comma-separated list.
fn header_items<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name.clone()).into_iter();
    values.filter_map(|value| value.to_str().ok()).flat_map(|line| line.split(',')).map(str::trim)
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    header_items(headers, &ACCEPT_ENCODING).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse::<f32>();
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
    })
}
