//! Direct transfers: packs go to and from the object store by presigned URL.
//!
//! They only save time. After any failure the caller goes through the coordinator, which also
//! reports the cause if it is a real one.

mod download;
mod upload;

use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use reqwest::{Method, RequestBuilder, Url};
use runyard_s3::{HttpClients, describe_http_error};

use crate::service::are_direct_transfers_on;

/// Short, because a firewall that drops packets delays a transfer by this much.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long transfers go through the coordinator after direct ones have failed.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(300);
/// Attempts without progress, each with a new URL.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A client's connections to the object store, and its memory of whether they work.
#[derive(Debug)]
pub struct DirectRoute {
    /// Lazy, because it parses certificates and most clients transfer nothing directly.
    http: LazyLock<HttpClients>,
    paused_until: Mutex<Option<Instant>>,
}

impl Default for DirectRoute {
    fn default() -> Self {
        Self { http: LazyLock::new(http_clients), paused_until: Mutex::new(None) }
    }
}

fn http_clients() -> HttpClients {
    let bundle = std::env::var("AWS_CA_BUNDLE").ok();
    let http = bundle.and_then(|path| HttpClients::with_ca_bundle(&path).ok());
    http.unwrap_or_default().with_connect_timeout(CONNECT_TIMEOUT)
}

/// Why one attempt failed. It never contains a URL.
#[derive(Debug)]
enum DirectFailure {
    /// The store cannot be reached, so another attempt would only wait again.
    Unreachable(String),
    /// A new URL may work: this one has expired, its pack has moved, or the store had a fault.
    Retryable(String),
    /// The coordinator refused, or gave nothing to transfer. This says nothing about the route.
    Declined,
}

impl From<reqwest::Error> for DirectFailure {
    fn from(error: reqwest::Error) -> Self {
        let cause = describe_http_error(&error);
        if error.is_connect() || error.is_timeout() || error.is_builder() {
            Self::Unreachable(cause)
        } else {
            Self::Retryable(cause)
        }
    }
}

impl DirectRoute {
    /// Returns the route that this process's clients share, unless it is switched off.
    pub(super) fn process_wide() -> Option<Arc<Self>> {
        static ROUTE: LazyLock<Option<Arc<DirectRoute>>> =
            LazyLock::new(|| are_direct_transfers_on().then(Arc::default));
        ROUTE.clone()
    }

    /// Returns whether transfers go through the coordinator because direct ones failed recently.
    pub fn is_paused(&self) -> bool {
        let until = *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether to make another attempt, after waiting for it. Otherwise pauses the route if
    /// the failure was its own.
    async fn should_retry(&self, failure: DirectFailure, failed_attempts: u32) -> bool {
        let cause = match failure {
            DirectFailure::Declined => return false,
            DirectFailure::Retryable(cause) if failed_attempts < ATTEMPTS_MAX => {
                tracing::debug!(cause, "retrying direct transfer");
                tokio::time::sleep(RETRY_DELAY * failed_attempts).await;
                return true;
            }
            DirectFailure::Retryable(cause) | DirectFailure::Unreachable(cause) => cause,
        };

        if !self.is_paused() {
            tracing::info!(cause, "direct transfer failed; relaying through the coordinator");
            let until = Some(Instant::now() + PAUSE_AFTER_FAILURE);
            *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) = until;
        }
        false
    }

    fn request(
        &self,
        method: Method,
        url: &str,
        body_bytes: u64,
    ) -> Result<RequestBuilder, DirectFailure> {
        let url = Url::parse(url).map_err(|error| DirectFailure::Unreachable(error.to_string()))?;
        let body_bytes = usize::try_from(body_bytes).unwrap_or(usize::MAX);
        Ok(self.http.client(&url, body_bytes)?.request(method, url))
    }
}

fn check_status(response: &reqwest::Response) -> Result<(), DirectFailure> {
    match response.status() {
        status if status.is_success() => Ok(()),
        status => Err(DirectFailure::Retryable(format!("the object store answered {status}"))),
    }
}
