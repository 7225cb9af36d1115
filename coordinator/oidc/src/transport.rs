//! Sends the requests of `openidconnect` through the coordinator's HTTP client, which has the trust
//! store, the proxy settings and the limits.

use std::pin::Pin;

use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use runyard_forge::transport::{NETWORK_REMEDY, is_loopback, send_bytes};
use url::Url;

use crate::error::OidcError;

pub(crate) struct HttpClient;

impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = OidcError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, OidcError>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(send(request))
    }
}

pub(crate) async fn send(request: HttpRequest) -> Result<HttpResponse, OidcError> {
    let (head, body) = request.into_parts();
    let url = parse_secure_url(&head.uri.to_string())?;
    let origin = url.origin().ascii_serialization();

    let body = Some(body).filter(|body| !body.is_empty());
    let received = send_bytes(head.method, url, head.headers, body).await.map_err(|cause| {
        OidcError::Provider(format!(
            "failed to reach the identity provider at {origin}: {cause}; {NETWORK_REMEDY}"
        ))
    })?;

    let mut response = HttpResponse::new(received.body);
    *response.status_mut() = received.status;
    *response.headers_mut() = received.headers;
    Ok(response)
}

/// Parses a URL of the provider, to which it must be safe to send a secret.
pub(crate) fn parse_secure_url(text: &str) -> Result<Url, OidcError> {
    let is_secure =
        |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url));
    let url = Url::parse(text).ok().filter(is_secure).ok_or_else(|| {
        OidcError::Provider(format!(
            "the identity provider's address {text:?} must be an https:// URL; plain http works only on loopback"
        ))
    })?;

    if !url.username().is_empty() || url.password().is_some() {
        return Err(OidcError::Provider(
            "the identity provider's address must not contain a user or a password".to_owned(),
        ));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_allowed_only_on_loopback() {
        for url in ["https://id.example/realm", "http://127.0.0.1:3000", "http://localhost"] {
            parse_secure_url(url).expect(url);
        }
        for url in ["http://id.example", "id.example", "javascript:x", "https://a:b@id.example"] {
            parse_secure_url(url).expect_err(url);
        }
    }
}
