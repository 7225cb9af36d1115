//! GET requests that follow redirects and keep a token to one origin.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Response, StatusCode};
use runyard_s3::{HttpClients, describe_http_error};
use url::{Origin, Url};

use crate::download::header;
use crate::error::{RemoteError, RemoteErrorKind, RetryBudget};
use crate::notices::Notices;
use crate::rate_limit::requested_wait;

const REDIRECTS_MAX: usize = 10;

/// What the requests to all web servers share.
#[derive(Clone, Default)]
pub(crate) struct WebClient {
    http: HttpClients,
    pub(crate) notices: Notices,
    /// When the last wait that was announced ends.
    wait_end: Arc<Mutex<Option<Instant>>>,
}

impl WebClient {
    /// Announces a wait once, although many requests meet the same rate limit.
    fn announce_wait(&self, url: &Url, wait: Duration) {
        let mut wait_end = self.wait_end.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if wait > RetryBudget::RATE_LIMIT_WAIT_MAX || wait_end.is_some_and(|end| end > now) {
            return;
        }
        *wait_end = Some(now + wait);
        drop(wait_end);

        let (host, seconds) = (url.host_str().unwrap_or_default(), wait.as_secs());
        self.notices.show(&format!("reached the rate limit of {host}; waiting {seconds} s"));
    }
}

/// A web server, with the bearer token for it.
pub(crate) struct WebServer {
    client: WebClient,
    origin: Origin,
    authorization: Option<HeaderValue>,
    /// The remedy for status 401 and 403.
    access_remedy: String,
}

impl WebServer {
    pub(crate) fn new(
        client: &WebClient,
        url: &Url,
        token: Option<String>,
        access_remedy: String,
    ) -> Result<Self, RemoteError> {
        let header = token.map(|token| HeaderValue::try_from(format!("Bearer {token}")));
        let mut authorization = header.transpose().map_err(|_| {
            let cause = "the token has a control character";
            RemoteError::new(RemoteErrorKind::Invalid, cause, &access_remedy)
        })?;
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        Ok(Self { client: client.clone(), origin: url.origin(), authorization, access_remedy })
    }

    /// Returns a successful response, without retrying. `name` stands for the URL in errors.
    pub(crate) async fn get(
        &self,
        mut url: Url,
        name: &str,
        mut headers: HeaderMap,
    ) -> Result<Response, RemoteError> {
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        // Once another server has chosen the address, the token is not sent again.
        let mut authorization = self.authorization.clone();
        for _ in 0..=REDIRECTS_MAX {
            if url.origin() != self.origin {
                authorization = None;
            }
            let mut headers = headers.clone();
            if let Some(value) = &authorization {
                headers.insert(AUTHORIZATION, value.clone());
            }

            let unreachable = |error: reqwest::Error| {
                let host = url.host_str().unwrap_or_default();
                let reason = describe_http_error(&error);
                RemoteError::new(
                    RemoteErrorKind::Unavailable,
                    format!("cannot reach {host} for {name}: {reason}"),
                    "check the address and the network; set HTTPS_PROXY for a proxy, or \
                     SSL_CERT_FILE for a private CA",
                )
            };
            let body_bytes = 0;
            let client = self.client.http.client(&url, body_bytes).map_err(unreachable)?;
            let response =
                client.get(url.clone()).headers(headers).send().await.map_err(unreachable)?;

            match (response.status().as_u16(), header(&response, "location")) {
                (200 | 206, _) => return Ok(response),
                (301..=303 | 307 | 308, Some(location)) => {
                    url = resolve_server_link(&url, location, name)?
                }
                _ => return Err(self.status_error(&response, name)),
            }
        }
        Err(RemoteError::invalid_response(name, "it redirects more than 10 times"))
    }

    fn status_error(&self, response: &Response, name: &str) -> RemoteError {
        use RemoteErrorKind::*;
        if response.status() == StatusCode::TOO_MANY_REQUESTS
            && let Some(wait) = requested_wait(response.headers())
        {
            self.client.announce_wait(response.url(), wait);
            return RemoteError::rate_limited(name, wait);
        }

        let (kind, remedy) = match response.status().as_u16() {
            401 | 403 => (Denied, self.access_remedy.as_str()),
            404 | 410 => (NotFound, "check the name"),
            416 => (Changed, "the file has become shorter; start a new run to use it as it is now"),
            408 | 429 | 500 | 502.. => (Unavailable, "try again later"),
            _ => (Invalid, "check the address"),
        };

        // The Hugging Face Hub says here whether the repository, revision or file is missing.
        let code = header(response, "x-error-code").map(|code| format!(" ({code:.60})"));
        let code = code.unwrap_or_default();
        let status = response.status();
        RemoteError::new(kind, format!("cannot get {name}: HTTP {status}{code}"), remedy)
    }
}

/// Resolves a link that a server sent. It must not drop TLS or bring a password.
pub(crate) fn resolve_server_link(from: &Url, link: &str, name: &str) -> Result<Url, RemoteError> {
    let is_safe = |url: &Url| {
        [from.scheme(), "https"].contains(&url.scheme())
            && (url.username(), url.password()) == ("", None)
    };
    from.join(link).ok().filter(is_safe).ok_or_else(|| {
        RemoteError::invalid_response(
            name,
            "it points to an address that is not a plain https:// URL",
        )
    })
}
