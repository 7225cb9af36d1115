//! A client of one bucket.

use std::fmt::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::Method;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer};
use object_store::client::HttpRequestBody;
use object_store::path::Path;
use object_store::{BackoffConfig, RetryConfig};
use percent_encoding::utf8_percent_encode;
use url::Url;

use crate::error::{S3Error, S3ErrorKind, diagnose, diagnose_response, explain};
use crate::http_clients::{HttpClients, describe_http_error, is_loopback};
use crate::location::{S3Location, is_bucket_name};
use crate::settings::S3Settings;
use crate::upload_url::{KEY_ESCAPES, QUERY_ESCAPES, UploadGrant};

const ERROR_BODY_BYTES_MAX: usize = 64 << 10;

/// A client of one bucket, which dereferences to `object_store`'s. Clones share connections.
///
/// Paths are relative to the bucket: get them from [`Self::path`]. Convert errors with
/// [`Self::explain_error`], because `object_store`'s own text can repeat a signed request.
#[derive(Clone)]
pub struct S3Client {
    store: AmazonS3,
    shared: Arc<ClientSettings>,
}

struct ClientSettings {
    location: S3Location,
    settings: S3Settings,
    bucket_url: String,
    /// The scheme, host and port, for messages.
    origin: String,
    is_on_loopback: bool,
    http: HttpClients,
}

/// Creates a client without sending a request.
pub fn connect(location: &S3Location, settings: &S3Settings) -> Result<S3Client, S3Error> {
    let invalid =
        |cause: String, remedy: &str| S3Error::new(S3ErrorKind::InvalidSettings, cause, remedy);
    let bucket_url = settings.bucket_url(&location.bucket);
    let url = match Url::parse(&bucket_url) {
        Ok(url) if is_bucket_name(&location.bucket) => url,
        _ => {
            let cause = format!("{bucket_url} is not a valid address of a bucket");
            return Err(invalid(cause, "check the bucket's name and RUNYARD_S3_ADDRESSING"));
        }
    };
    let http = match &settings.ca_bundle {
        Some(path) => HttpClients::with_ca_bundle(path)
            .map_err(|cause| invalid(cause, "check AWS_CA_BUNDLE"))?,
        None => HttpClients::default(),
    };

    let builder = AmazonS3Builder::new()
        .with_bucket_name(&location.bucket)
        .with_region(&settings.region)
        // In this style the endpoint is used as it is, and it already names the bucket.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(&bucket_url)
        .with_s3_express(settings.express_zone(&location.bucket).is_some())
        // TLS protects the body, so hashing it for the signature would only cost time.
        .with_unsigned_payload(url.scheme() == "https")
        // A bulk delete is a POST, which is not retried after a connection reset.
        .with_disable_bulk_delete(true)
        .with_http_connector(http.clone())
        .with_retry(RetryConfig {
            backoff: BackoffConfig {
                init_backoff: Duration::from_millis(100),
                max_backoff: Duration::from_secs(5),
                base: 3.0,
            },
            max_retries: settings.retries,
            retry_timeout: Duration::from_secs(45),
        });
    let builder = settings.options.configure(builder);
    let store = settings.authenticate(builder).build().map_err(|error| {
        invalid(
            format!("cannot set up a client of {location}: {error}"),
            "check the AWS_ variables",
        )
    })?;

    let origin = url.origin().ascii_serialization();
    // Linux also routes these names and addresses to the machine itself.
    let is_loopback_alias =
        |host: &str| host.ends_with(".localhost") || ["0.0.0.0", "[::]"].contains(&host);
    let is_on_loopback = is_loopback(&url) || url.host_str().is_some_and(is_loopback_alias);
    let (location, settings) = (location.clone(), settings.clone());
    let shared =
        Arc::new(ClientSettings { location, settings, bucket_url, origin, is_on_loopback, http });
    Ok(S3Client { store, shared })
}

impl S3Client {
    pub fn store(&self) -> &AmazonS3 {
        &self.store
    }

    pub fn location(&self) -> &S3Location {
        &self.shared.location
    }

    pub fn settings(&self) -> &S3Settings {
        &self.shared.settings
    }

    /// Returns whether the server's address means a different host on each machine.
    pub fn is_on_loopback(&self) -> bool {
        self.shared.is_on_loopback
    }

    /// Returns whether a client with nothing but a presigned URL can read and write the bucket. The
    /// session of a directory bucket ends before such a URL does.
    pub fn accepts_presigned_urls(&self) -> bool {
        let is_directory_bucket = self.settings().express_zone(&self.location().bucket).is_some();
        self.settings().options.allow_presigned_urls() && !is_directory_bucket
    }

    /// Returns the path of `name` below the location's prefix.
    pub fn path(&self, name: &str) -> Path {
        let key = self.location().key(name);
        // `parse` keeps the key as it is. `from` escapes what `parse` refuses, such as `..`.
        Path::parse(&key).unwrap_or_else(|_| Path::from(key))
    }

    /// Explains a failed operation. `operation` is a verb, such as `read`, and `key` is relative to
    /// the bucket.
    pub fn explain_error(
        &self,
        operation: &str,
        key: impl AsRef<str>,
        error: &object_store::Error,
    ) -> S3Error {
        let (kind, detail) = diagnose(error);
        self.failure(operation, key.as_ref(), kind, detail)
    }

    /// Sends one signed request without a body, and returns the response whatever its status. It
    /// does not retry. Unlike `object_store`, it takes `key` literally, relative to the bucket.
    pub async fn send(
        &self,
        method: Method,
        key: &str,
        query: &[(&str, &str)],
        headers: http::HeaderMap,
    ) -> Result<reqwest::Response, S3Error> {
        let operation = if key.is_empty() { "list" } else { "read" };
        let fail = |kind, detail: String| self.failure(operation, key, kind, detail);
        // A URL parser would resolve these, and so address another object or bucket.
        if key.split('/').any(|part| matches!(part, "." | "..")) {
            return Err(fail(S3ErrorKind::Other, "the key has a `.` or `..` part".to_owned()));
        }

        let mut url_text = self.shared.bucket_url.clone();
        if !key.is_empty() {
            url_text = format!("{url_text}/{}", utf8_percent_encode(key, KEY_ESCAPES));
        }
        for (index, (name, value)) in query.iter().enumerate() {
            let separator = if index == 0 { '?' } else { '&' };
            let _ =
                write!(url_text, "{separator}{name}={}", utf8_percent_encode(value, QUERY_ESCAPES));
        }
        let url =
            Url::parse(&url_text).map_err(|error| fail(S3ErrorKind::Other, error.to_string()))?;

        let mut request = http::Request::builder()
            .method(method.clone())
            .uri(url.as_str())
            .body(HttpRequestBody::empty())
            .map_err(|error| fail(S3ErrorKind::Other, error.to_string()))?;
        *request.headers_mut() = headers;
        if !key.is_empty() {
            self.settings().options.add_customer_key(request.headers_mut());
        }
        if !self.settings().is_anonymous() {
            let credential = self.store.credentials().get_credential().await;
            let credential =
                credential.map_err(|error| self.explain_error(operation, key, &error))?;
            AwsAuthorizer::new(&credential, "s3", &self.settings().region)
                .with_request_payer(self.settings().options.requester_pays)
                .try_authorize(&mut request, None)
                .map_err(|error| self.explain_error(operation, key, &error))?;
        }

        let unreachable = |error| fail(S3ErrorKind::Unreachable, describe_http_error(&error));
        let body_bytes = 0;
        let client = self.shared.http.client(&url, body_bytes).map_err(unreachable)?;
        let headers = std::mem::take(request.headers_mut());
        client.request(method, url).headers(headers).send().await.map_err(unreachable)
    }

    /// Returns a URL that takes a PUT of exactly `size` bytes to `path`. The names in `query` must
    /// need no escaping.
    pub async fn presign_upload(
        &self,
        path: &Path,
        query: &[(&str, &str)],
        size: u64,
        ttl: Duration,
    ) -> object_store::Result<Url> {
        let url = Url::parse(&format!(
            "{}/{}",
            self.shared.bucket_url,
            utf8_percent_encode(path.as_ref(), KEY_ESCAPES)
        ));
        let url = url
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;

        let credential = self.store.credentials().get_credential().await?;
        let date = humantime::format_rfc3339_seconds(SystemTime::now())
            .to_string()
            .replace(['-', ':'], "");
        let header = ("content-length", size.to_string());
        Ok(UploadGrant { url, query, header, date: &date, ttl }
            .sign(&credential, &self.settings().region))
    }

    /// Explains an unsuccessful response of [`Self::send`].
    pub async fn response_error(
        &self,
        operation: &str,
        key: &str,
        mut response: reqwest::Response,
    ) -> S3Error {
        let mut body = Vec::new();
        while body.len() < ERROR_BODY_BYTES_MAX
            && let Ok(Some(part)) = response.chunk().await
        {
            body.extend_from_slice(&part);
        }

        let (kind, detail) =
            diagnose_response(response.status().as_u16(), &String::from_utf8_lossy(&body));
        self.failure(operation, key, kind, detail)
    }

    fn failure(&self, operation: &str, key: &str, kind: S3ErrorKind, detail: String) -> S3Error {
        let (summary, remedy) = explain(kind, self.settings().is_anonymous());
        let cause = format!(
            "cannot {operation} s3://{}/{key} at {}: {summary} ({})",
            self.location().bucket,
            self.shared.origin,
            self.settings().redact(detail),
        );
        S3Error::new(kind, cause, remedy)
    }
}

impl Deref for S3Client {
    type Target = AmazonS3;

    fn deref(&self) -> &AmazonS3 {
        &self.store
    }
}

impl std::fmt::Debug for S3Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "S3Client({} at {})", self.location(), self.shared.origin)
    }
}
