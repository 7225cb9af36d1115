//! HTTP clients for large transfers.

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::{Certificate, Client};
use url::{Host, Url};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest silence before or within a response. A download has no limit on its total time.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// reqwest counts the time to send a body as silence. This lets 64 MiB go at 110 KiB/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// A larger request body gets [`UPLOAD_TIMEOUT`].
const SMALL_BODY_BYTES_MAX: usize = 1 << 20;

/// Lazily built HTTP/1.1 clients, which follow no redirects. Clones share their connections, which
/// belong to the runtime that opened them.
///
/// HTTP/2 is off, because parallel transfers are faster on separate connections.
#[derive(Clone, Default)]
pub struct HttpClients {
    /// Trusted in addition to the system's CAs.
    roots: Arc<Vec<Certificate>>,
    connect_timeout: Option<Duration>,
    /// One client for each combination of loopback, TLS and a large request body.
    clients: Arc<Mutex<[Option<Client>; 8]>>,
}

impl std::fmt::Debug for HttpClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpClients").field("roots", &self.roots.len()).finish_non_exhaustive()
    }
}

impl HttpClients {
    /// Returns clients that also trust the CAs in a PEM file.
    pub fn with_ca_bundle(path: &str) -> Result<Self, String> {
        let pem = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
        match Certificate::from_pem_bundle(&pem) {
            Ok(roots) if !roots.is_empty() => Ok(Self { roots: roots.into(), ..Self::default() }),
            _ => Err(format!("{path} holds no valid PEM certificates")),
        }
    }

    /// Returns new clients that wait this long for a connection. The default is 5 s.
    pub fn with_connect_timeout(self, timeout: Duration) -> Self {
        Self { roots: self.roots, connect_timeout: Some(timeout), clients: Arc::default() }
    }

    /// Returns the client for a request to `url` with a body of this size. Loopback bypasses
    /// proxies, and plain HTTP works on a machine without CA certificates.
    pub fn client(&self, url: &Url, body_bytes: usize) -> reqwest::Result<Client> {
        let is_local = is_loopback(url);
        let is_tls = url.scheme() == "https";
        let has_large_body = body_bytes > SMALL_BODY_BYTES_MAX;

        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let index =
            usize::from(is_local) * 4 + usize::from(is_tls) * 2 + usize::from(has_large_body);
        let slot = &mut clients[index];
        if let Some(client) = slot {
            return Ok(client.clone());
        }

        // This fails only if a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = || {
            let builder = Client::builder()
                .user_agent(concat!("runyard/", env!("CARGO_PKG_VERSION")))
                .redirect(reqwest::redirect::Policy::none())
                .http1_only()
                .connect_timeout(self.connect_timeout.unwrap_or(CONNECT_TIMEOUT))
                .read_timeout(if has_large_body { UPLOAD_TIMEOUT } else { READ_TIMEOUT })
                // AWS closes idle connections after 20 s.
                .pool_idle_timeout(Duration::from_secs(15));
            if is_local { builder.no_proxy() } else { builder }
        };

        let roots = || self.roots.iter().cloned();
        let client = match (is_local, is_tls) {
            (_, true) => builder().tls_certs_merge(roots()).build(),
            (true, false) => builder().tls_certs_only([]).build(),
            // Plain HTTP needs certificates only for a proxy that uses TLS.
            (false, false) => builder()
                .tls_certs_merge(roots())
                .build()
                .or_else(|_| builder().tls_certs_only([]).build()),
        };
        Ok(slot.insert(client?).clone())
    }
}

impl HttpConnector for HttpClients {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for HttpClients {
    // The signature that `#[async_trait]` generates.
    fn call<'this, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let url = Url::parse(&request.uri().to_string())
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            let client = self
                .client(&url, request.body().content_length())
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            HttpService::call(&client, request).await
        })
    }
}

pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// Returns the innermost cause of a failed request. It never has the URL, which can be presigned.
pub fn describe_http_error(error: &(dyn Error + 'static)) -> String {
    let mut description = "the request failed".to_owned();
    for cause in std::iter::successors(Some(error), |&cause| cause.source()) {
        match cause.downcast_ref::<reqwest::Error>() {
            Some(http) if http.is_timeout() && http.is_connect() => {
                return "timed out waiting for a connection".to_owned();
            }
            Some(http) if http.is_timeout() => return "timed out waiting for data".to_owned(),
            None if cause.source().is_none() => description = cause.to_string(),
            _ => {}
        }
    }
    description
}
