//! The process-wide HTTP clients, with limits on time and response size.

use std::error::Error;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::{HeaderMap, Method, StatusCode};
use reqwest::Client;
use url::{Host, Url};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Covers the whole request, including the response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A page of 100 comments of GitHub's maximum length takes 26 MB in four-byte characters.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

pub(crate) const NETWORK_REMEDY: &str = "check that the server is up and that the coordinator can \
     reach it; set HTTPS_PROXY for a proxy, or SSL_CERT_FILE for a private CA";

pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl HttpResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Sends one request and follows no redirect. The error can name the host, but not the URL.
pub(crate) async fn send(
    method: Method,
    url: Url,
    headers: HeaderMap,
    json: Option<String>,
) -> Result<HttpResponse, String> {
    let mut request = client_for(&url)?.request(method, url).headers(headers);
    if let Some(json) = json {
        request = request.header("content-type", "application/json").body(json);
    }
    let mut response = request.send().await.map_err(describe_error)?;

    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(HttpResponse { status: response.status(), headers: response.headers().clone(), body })
}

/// Returns the shared client for this kind of URL. Loopback bypasses proxies, and plain HTTP to it
/// needs no CA certificates. A failure is not cached, so installing certificates needs no restart.
fn client_for(url: &Url) -> Result<Client, String> {
    static CLIENTS: Mutex<[Option<Client>; 4]> = Mutex::new([const { None }; 4]);
    let is_loopback = is_loopback(url);
    let is_tls = url.scheme() == "https";
    let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    let slot = &mut clients[usize::from(is_loopback) * 2 + usize::from(is_tls)];
    if let Some(client) = slot {
        return Ok(client.clone());
    }

    // This fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = || {
        Client::builder()
            .user_agent(concat!("runyard/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
    };

    let client = match (is_loopback, is_tls) {
        // A new local connection is cheap, and an idle one is tied to the runtime that opened it.
        (true, true) => builder().no_proxy().pool_max_idle_per_host(0).build(),
        (true, false) => builder().no_proxy().pool_max_idle_per_host(0).tls_certs_only([]).build(),
        (false, true) => builder().build(),
        // Plain HTTP needs certificates only for a proxy that uses TLS.
        (false, false) => builder().build().or_else(|_| builder().tls_certs_only([]).build()),
    };
    Ok(slot.insert(client.map_err(describe_error)?).clone())
}

fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

fn describe_error(error: reqwest::Error) -> String {
    if error.is_timeout() {
        let (timeout, awaited_event) = if error.is_connect() {
            (CONNECT_TIMEOUT, "a connection")
        } else {
            (REQUEST_TIMEOUT, "the response")
        };
        return format!("timed out after {}s waiting for {awaited_event}", timeout.as_secs());
    }

    let error = error.without_url();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.last().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
