//! Sends a request to one replica: gRPC over HTTP/2, and everything else over HTTP/1.1.
//!
//! The HTTP/1.1 client is the gateway's own. It is faster than hyper's only for large bodies; see
//! `docs/benchmarks.md`. Unlike hyper's, it waits for `100 Continue`, and asks the kernel whether an
//! idle connection is open before it sends a request that cannot be repeated.
//!
//! An *attempt* here is one try of a request. Its *observation* is what it adds to the statistics
//! that decide a rollback.

mod decode;
mod encode;
mod http1;
mod http2;

use std::time::Duration;

use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Incoming;
use runyard_types::DurationMs;

pub(crate) use self::http1::Http1Exchange;
pub(crate) use self::http2::hyper_client;
use crate::exchange::RequestAttempt;
use crate::grpc::GrpcCall;
use crate::headers;
use crate::model_field::{ModelField, Renaming};
use crate::outcome::RequestEnding;
use crate::request_body::{AwaitedParty, ReplayableBody};
use crate::revision::Revision;
use crate::route::to_ms;

pub(crate) type UpstreamBody = Either<Http1Exchange, Incoming>;

/// A request prepared for forwarding, which can be sent again on a retry.
#[derive(Debug)]
pub(crate) struct UpstreamRequest {
    pub(crate) parts: Parts,
    pub(crate) body: ReplayableBody,
    pub(crate) is_upgrade: bool,
    pub(crate) grpc: Option<GrpcCall>,
    /// Set for a request to `/v1` that names no adapter. Its body is one frame.
    pub(crate) model: Option<ModelField>,
}

impl UpstreamRequest {
    /// Returns whether the request may be sent again after a replica of `revision` may have read it.
    pub(crate) fn is_repeatable(&self, revision: &Revision) -> bool {
        let method = &self.parts.method;
        !self.is_upgrade
            && (method.is_idempotent()
                || matches!(*method, Method::POST | Method::PATCH)
                    && revision.spec().traffic.retry_post)
    }

    /// Returns the change that the attempt's revision needs, because it has another `served-name`.
    fn renaming(&self, attempt: &RequestAttempt) -> Option<Box<Renaming>> {
        let (model, spec) = (self.model.as_ref()?, attempt.revision.spec());
        let own_name = spec.traffic.served_name.as_deref();
        model.renaming(own_name.unwrap_or(attempt.deployment.name.as_str()))
    }

    /// Returns the failure that the head of `response` shows, if any.
    pub(crate) fn failure(&self, response: &Response<UpstreamBody>) -> Option<RequestEnding> {
        let (status, headers) = (response.status(), response.headers());
        if status.is_server_error() || headers::text(headers, headers::ERROR) == Some("1") {
            return Some(RequestEnding::ServerError);
        }

        let refusal = (status.as_u16() >= 400).then_some(RequestEnding::ClientError);
        self.grpc.and_then(|call| call.failure(headers)).or(refusal)
    }
}

/// Why an attempt produced no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The request never reached the replica, so it can be retried even if it is not idempotent.
    #[error("{0}")]
    Unreachable(String),
    /// The exchange failed after the replica may have received the request.
    #[error("{0}")]
    Broken(String),
    #[error("timed out after {0}")]
    Timeout(DurationMs),
    #[error("failed to read the request body: {0}")]
    ClientBroken(String),
    #[error("timed out after {0} waiting for the request body")]
    ClientTimeout(DurationMs),
}

impl SendError {
    /// Returns the status for the client. It is 4xx if the replica is not at fault.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Unreachable(_) | Self::Broken(_) => StatusCode::BAD_GATEWAY,
            Self::Timeout(_) => StatusCode::GATEWAY_TIMEOUT,
            Self::ClientBroken(_) => StatusCode::BAD_REQUEST,
            Self::ClientTimeout(_) => StatusCode::REQUEST_TIMEOUT,
        }
    }

    pub(crate) fn ending(&self) -> RequestEnding {
        match self {
            Self::Unreachable(_) | Self::Broken(_) => RequestEnding::Disconnected,
            Self::Timeout(_) => RequestEnding::TimedOut,
            Self::ClientBroken(_) | Self::ClientTimeout(_) => RequestEnding::ClientError,
        }
    }
}

/// The settings shared by all requests to replicas.
#[derive(Debug)]
pub(crate) struct Upstream {
    timeout_default: Duration,
}

impl Upstream {
    pub(crate) fn new(timeout_default: Duration) -> Self {
        Self { timeout_default }
    }

    /// Returns how long a replica may take to start its response.
    pub(crate) fn timeout(&self, revision: &Revision) -> Duration {
        revision.response_timeout(self.timeout_default)
    }

    /// Sends the request to the attempt's replica and waits for the head of the response.
    pub(crate) async fn send(
        &self,
        request: &UpstreamRequest,
        attempt: &mut RequestAttempt,
    ) -> Result<Response<UpstreamBody>, SendError> {
        let (started, timeout) = (attempt.started, self.timeout(&attempt.revision));
        // Cancel-safe: dropping the request closes its connection or stream, and the other branch
        // holds no state. Biased, so that a response that has arrived wins.
        let result = tokio::select! {
            biased;
            result = Self::exchange(request, attempt) => result,
            awaited = request.body.idle_timeout(started, timeout) => Err(match awaited {
                AwaitedParty::Client => SendError::ClientTimeout(to_ms(timeout)),
                AwaitedParty::Replica => SendError::Timeout(to_ms(timeout)),
            }),
        };

        match &result {
            Ok(response) => {
                let path = request.parts.uri.path();
                attempt.record_response_head(path, response.status(), response.headers());
            }
            Err(SendError::Unreachable(problem)) => attempt.mark_unreachable(problem),
            Err(SendError::Broken(problem)) if request.body.has_client_failed() => {
                return Err(SendError::ClientBroken(problem.clone()));
            }
            // The revision never promised to speak HTTP/2, so this must not count towards a rollback.
            Err(_) if request.grpc.is_some() && !attempt.revision.spec().grpc => {
                attempt.observation = None;
            }
            Err(_) => {}
        }
        result
    }

    async fn exchange(
        request: &UpstreamRequest,
        attempt: &mut RequestAttempt,
    ) -> Result<Response<UpstreamBody>, SendError> {
        if request.grpc.is_none() {
            return Ok(http1::send(request, attempt).await?.map(Either::Left));
        }
        let call = http2::send(request, &attempt.replica);
        Ok(Box::pin(call).await?.map(Either::Right))
    }
}
