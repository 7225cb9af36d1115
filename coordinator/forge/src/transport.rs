//! The process-wide HTTP clients, with limits on time and response size.

use std::error::Error;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, StatusCode};
use reqwest::Client;
use url::{Host, Url};

use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Covers the whole request, including the response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A page of 100 comments of GitHub's maximum length takes 26 MB in four-byte characters.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

pub const NETWORK_REMEDY: &str = "check that the server is up and that the coordinator can \
     reach it; set HTTPS_PROXY for a proxy, or SSL_CERT_FILE to a file that holds the system's CAs and \
     the server's CA or self-signed certificate";

/// The clients, by whether the host is loopback and whether the URL is https.
static CLIENTS: Mutex<[Option<Client>; 4]> = Mutex::new([const { None }; 4]);

#[derive(Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl HttpResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Like [`send_bytes`], with an optional JSON body.
pub(crate) async fn send(
    method: Method,
    url: Url,
    mut headers: HeaderMap,
    json: Option<String>,
) -> Result<HttpResponse, String> {
    if json.is_some() {
        headers.insert("content-type", HeaderValue::from_static("application/json"));
    }
    send_bytes(method, url, headers, json.map(String::into_bytes)).await
}

/// Sends one request and follows no redirect. The error can name the host, but not the URL.
pub async fn send_bytes(
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Option<Vec<u8>>,
) -> Result<HttpResponse, String> {
    let slot = client_slot(&url);
    let mut request = client_for(&url)?.request(method, url).headers(headers);
    if let Some(body) = body {
        request = request.body(body);
    }
    let mut response = request.send().await.map_err(|error| {
        if error.is_connect() {
            // The next request reads the certificates again, as git does, so adding one needs no restart.
            CLIENTS.lock().unwrap_or_else(PoisonError::into_inner)[slot] = None;
        }
        describe_error(error)
    })?;

    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(HttpResponse { status: response.status(), headers: response.headers().clone(), body })
}

/// Returns the shared client for this kind of URL. Loopback bypasses proxies.
fn client_for(url: &Url) -> Result<Client, String> {
    let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    let slot = &mut clients[client_slot(url)];
    if let Some(client) = slot {
        return Ok(client.clone());
    }

    // This fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder()
        .user_agent(concat!("runyard/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    if is_loopback(url) {
        // A new local connection is cheap, and an idle one is tied to the runtime that opened it.
        builder = builder.no_proxy().pool_max_idle_per_host(0);
    }

    let is_plain = url.scheme() == "http";
    // Plain HTTP needs certificates only for a proxy that uses TLS.
    let needs_certificates = !is_plain || !is_loopback(url);
    builder = match needs_certificates.then(tls::client_config) {
        Some(Ok(config)) => builder.tls_backend_preconfigured(config),
        Some(Err(cause)) if !is_plain => return Err(cause),
        _ => builder.tls_certs_only([]),
    };
    Ok(slot.insert(builder.build().map_err(describe_error)?).clone())
}

fn client_slot(url: &Url) -> usize {
    usize::from(is_loopback(url)) * 2 + usize::from(url.scheme() == "https")
}

/// Returns whether the URL names this machine.
pub fn is_loopback(url: &Url) -> bool {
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
