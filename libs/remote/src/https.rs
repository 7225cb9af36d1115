//! One file at a URL.

use percent_encoding::percent_decode_str;
use reqwest::header::HeaderMap;
use ring::digest::{Context, SHA256};
use runyard_s3::{describe_http_error, is_loopback};
use url::Url;

use crate::download::{ContentCheck, FileDownload, strong_etag};
use crate::error::{RemoteError, RemoteErrorKind, retrying};
use crate::manifest::{RemoteFile, path_fault};
use crate::web::{WebClient, WebServer};

pub(crate) const TOKEN_VARIABLE_PREFIX: &str = "HTTPS_TOKEN_";

pub(crate) struct UrlSource {
    server: WebServer,
    url: Url,
    /// The URL without its query.
    name: String,
}

/// Returns the variable with the bearer token for `url`. Each host has its own, so that a token
/// never goes to the server of another input. A URL without TLS has none, except on loopback.
pub(crate) fn token_variable(url: &Url) -> Option<String> {
    if url.scheme() != "https" && !is_loopback(url) {
        return None;
    }
    let host = url.host_str()?;

    // These rules keep two hosts from sharing a variable.
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let name = host.to_ascii_uppercase().replace('-', "__").replace('.', "_");
    host.split('.').all(is_label).then(|| format!("{TOKEN_VARIABLE_PREFIX}{name}"))
}

impl UrlSource {
    pub(crate) fn new(
        web: &WebClient,
        url: &str,
        read_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, RemoteError> {
        let name = url.split('?').next().unwrap_or_default().to_owned();
        let url = Url::parse(url).map_err(|error| {
            let cause = format!("{name} is not a valid URL: {error}");
            RemoteError::new(RemoteErrorKind::Invalid, cause, "correct it")
        })?;

        let token_name = token_variable(&url);
        let remedy = match &token_name {
            Some(token_name) => {
                format!("check the URL, or set {token_name} to a valid bearer token")
            }
            None => "check the URL".to_owned(),
        };
        let server =
            WebServer::new(web, &url, token_name.and_then(|name| read_variable(&name)), remedy)?;
        Ok(Self { server, url, name })
    }

    /// Pins the file by the given hash, else by a strong ETag, else by reading it.
    pub(crate) async fn pin(&self, sha256: Option<&str>) -> Result<RemoteFile, RemoteError> {
        let last_segment = self.url.path().rsplit('/').next().unwrap_or_default();
        let path = percent_decode_str(last_segment).decode_utf8().ok();
        let path = path.filter(|path| !path.contains('/') && path_fault(path).is_none());
        let path = path.map_or_else(|| "download".to_owned(), String::from);

        let pinned = match sha256 {
            Some(sha256) => RemoteFile { sha256: Some(sha256.to_owned()), ..RemoteFile::default() },
            None => retrying(|| self.inspect()).await?,
        };
        Ok(RemoteFile { path, ..pinned })
    }

    /// Uses GET, because a presigned URL allows no HEAD.
    async fn inspect(&self) -> Result<RemoteFile, RemoteError> {
        let mut response = self.server.get(self.url.clone(), &self.name, HeaderMap::new()).await?;
        if let (Some(etag), Some(size)) = (strong_etag(&response), response.content_length()) {
            return Ok(RemoteFile { size, etag: Some(etag.to_owned()), ..RemoteFile::default() });
        }

        let mut hasher = Context::new(&SHA256);
        let mut size = 0;
        while let Some(data) = (response.chunk().await).map_err(|error| {
            RemoteError::truncated(&self.name, size, &describe_http_error(&error))
        })? {
            hasher.update(&data);
            size += data.len() as u64;
        }
        Ok(RemoteFile { size, sha256: Some(hex::encode(hasher.finish())), ..RemoteFile::default() })
    }

    pub(crate) fn prepare_download(&self, file: &RemoteFile) -> FileDownload<'_> {
        let (size, check) = match file.sha256.clone() {
            Some(sha256) => (
                // The size is 0 if the file was pinned by a given hash, without a request.
                Some(file.size).filter(|size| *size > 0),
                ContentCheck::Hash(Box::new(Context::new(&SHA256)), sha256),
            ),
            None => (Some(file.size), ContentCheck::Etag(file.etag.clone().unwrap_or_default())),
        };

        FileDownload {
            name: self.name.clone(),
            size,
            check,
            supports_range_requests: false,
            send: Box::new(move |headers| {
                Box::pin(self.server.get(self.url.clone(), &self.name, headers))
            }),
        }
    }
}
