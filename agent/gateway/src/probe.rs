//! The gateway's own requests to a replica: probes and warm-up requests.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use runyard_support::error_chain;
use socket2::TcpKeepalive;
use tokio::time::timeout;

use crate::body::BoxError;
use crate::dial::Dialer;
use crate::health::{HealthTiming, LikelyCause, ProbeFailure};
use crate::route::{ReplicaPath, RouteRevision};
use crate::warm_up::{self, WarmUpRequest};
use crate::{grpc, upstream};

/// Maximum size of the response to a gRPC health check.
const HEALTH_RESPONSE_MAX: usize = 4 * 1024;
/// A probe waits for as long as a server works on a long request. TCP keepalives end that wait if
/// the host dies meanwhile.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_RETRIES: u32 = 3;
/// Timeout for one warm-up request if the revision sets no limit. It is long because the first
/// request may load a model.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// Probes an unrouted server once and warms it up, as a gateway does with a new replica.
///
/// # Errors
/// Returns why the server at `address`, which is `HOST:PORT`, is not ready.
pub async fn probe_server(spec: &RouteRevision, address: &str) -> Result<(), ProbeFailure> {
    let warm_ups = warm_up::parse(&spec.readiness_probe.warm_up)
        .map_err(|error| ProbeFailure::definite(error.to_string()))?;
    let dialer = Dialer::new(address, ReplicaPath::Direct, /* tls */ None);
    let prober = Prober::new(spec, &dialer);
    prober.probe_and_warm_up(&warm_ups, HealthTiming::default().probe_timeout, None).await
}

impl ProbeFailure {
    pub(crate) fn late(operation: &str, after: Duration) -> Self {
        let problem = format!("{operation}: timed out after {} ms", after.as_millis());
        Self { is_late: true, likely_cause: Some(LikelyCause::Loading), ..Self::definite(problem) }
    }

    pub(crate) fn definite(problem: String) -> Self {
        Self {
            problem,
            likely_cause: None,
            is_late: false,
            is_unreachable: false,
            is_host_silent: false,
        }
    }

    fn from_error(operation: &str, error: &(dyn Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(error), |&error| error.source());
        let kinds = causes.clone().filter_map(|error| error.downcast_ref().map(io::Error::kind));

        // A server whose accept queue is full lets connections time out.
        let is_late = kinds.clone().any(|kind| kind == io::ErrorKind::TimedOut);
        let is_host_silent = is_late
            || kinds.clone().any(|kind| {
                matches!(kind, io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)
            });
        let is_refused = kinds.clone().any(|kind| kind == io::ErrorKind::ConnectionRefused);
        let is_unreachable =
            is_refused || kinds.clone().any(|kind| kind == io::ErrorKind::ConnectionReset);
        // A container engine accepts connections to a published port, and closes them if nothing
        // listens behind it.
        let is_closed = causes
            .filter_map(|error| error.downcast_ref::<hyper::Error>())
            .any(|error| error.is_incomplete_message() || error.is_canceled());

        let cause = if is_refused { "connection refused".to_owned() } else { error_chain(error) };
        let problem = format!("{operation}: {cause}");
        let likely_cause = (is_unreachable || is_closed).then_some(LikelyCause::NotListening);
        Self { problem, likely_cause, is_late, is_unreachable, is_host_silent }
    }
}

/// Sends requests to one replica, with no time limit. Dropping it closes its connections, so that
/// they do not occupy a single-threaded server.
pub(crate) struct Prober<'a> {
    spec: &'a RouteRevision,
    dialer: &'a Dialer,
    client: Client<Dialer, Full<Bytes>>,
}

impl<'a> Prober<'a> {
    pub(crate) fn new(spec: &'a RouteRevision, dialer: &'a Dialer) -> Self {
        let keepalive = TcpKeepalive::new()
            .with_time(KEEPALIVE_INTERVAL)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_RETRIES);
        let client = upstream::hyper_client(dialer.with_keepalive(keepalive), spec.grpc);
        Self { spec, dialer, client }
    }

    /// Returns what [`Self::probe`] does, for messages.
    pub(crate) fn operation(&self) -> String {
        if self.spec.readiness_probe.checked_by_agent {
            "failed to connect".into()
        } else if self.spec.grpc {
            "gRPC health check".into()
        } else {
            format!("GET {}", self.path())
        }
    }

    pub(crate) async fn probe(&self) -> Result<(), ProbeFailure> {
        let result = if self.spec.readiness_probe.checked_by_agent {
            self.dialer.connect().await.map(drop).map_err(BoxError::from)
        } else if self.spec.grpc {
            self.check_grpc().await
        } else {
            return self.check_path().await;
        };
        result.map_err(|error| ProbeFailure::from_error(&self.operation(), &*error))
    }

    /// Probes once and sends the warm-up requests. No step takes longer than `remaining`.
    pub(crate) async fn probe_and_warm_up(
        &self,
        warm_ups: &[WarmUpRequest],
        probe_timeout: Duration,
        remaining: Option<Duration>,
    ) -> Result<(), ProbeFailure> {
        let capped = |limit: Duration| remaining.map_or(limit, |remaining| remaining.min(limit));
        let limit = capped(probe_timeout);
        let probed = timeout(limit, self.probe()).await;
        probed.map_err(|_| ProbeFailure::late(&self.operation(), limit))??;

        for (index, request) in warm_ups.iter().enumerate() {
            let line = format!("{} {}", request.method, request.path);
            let limit = capped(WARM_UP_TIMEOUT);
            let sent = timeout(limit, self.send(request)).await;
            let sent = sent.map_err(|_| ProbeFailure::late(&line, limit))?;
            // The server has just passed its probe, so its address is right.
            let status = sent.map_err(|failure| ProbeFailure { likely_cause: None, ..failure })?;

            let expected = request.expect_status;
            if !expected.map_or((200..300).contains(&status), |expected| status == expected) {
                let expected = expected.map_or("2xx".to_owned(), |code| code.to_string());
                return Err(ProbeFailure::definite(format!(
                    "warm-up request {} ({line}) returned {status}, expected {expected}",
                    index + 1
                )));
            }
        }
        Ok(())
    }

    /// Sends a request, reads the whole response and returns its status code.
    pub(crate) async fn send(&self, request: &WarmUpRequest) -> Result<u16, ProbeFailure> {
        self.exchange(request).await.map_err(|error| {
            ProbeFailure::from_error(&format!("{} {}", request.method, request.path), &*error)
        })
    }

    fn path(&self) -> &str {
        let path = &self.spec.readiness_probe.path;
        if path.is_empty() { "/" } else { path }
    }

    /// Expects a 2xx status. Without a path, any status below 500 from `/` is enough, and so is the
    /// 501 of a server that has no `GET`.
    async fn check_path(&self) -> Result<(), ProbeFailure> {
        let request = WarmUpRequest {
            method: Method::GET,
            path: self.path().to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
            expect_status: None,
        };
        let status = self.send(&request).await?;
        let accepts_any = self.spec.readiness_probe.path.is_empty();
        if (200..300).contains(&status) || accepts_any && (status < 500 || status == 501) {
            return Ok(());
        }

        let cause = match status {
            300..=399 | 401 | 403..=405 | 501 => LikelyCause::WrongPath,
            _ => LikelyCause::Loading,
        };
        let problem = format!("GET {} returned {status}", self.path());
        Err(ProbeFailure { likely_cause: Some(cause), ..ProbeFailure::definite(problem) })
    }

    async fn check_grpc(&self) -> Result<(), BoxError> {
        let service = &self.spec.readiness_probe.health_service;
        let request = Request::post(format!("http://{}{}", self.dialer.address, grpc::HEALTH_PATH))
            .header(header::CONTENT_TYPE, grpc::CONTENT_TYPE)
            .header(header::TE, "trailers")
            .body(Full::new(grpc::health_request(service)))?;

        let (head, body) = self.client.request(request).await?.into_parts();
        let body = Limited::new(body, HEALTH_RESPONSE_MAX).collect().await?;
        let metadata = body.trailers().cloned().unwrap_or(head.headers);
        Ok(grpc::check_health(service, &metadata, &body.to_bytes())?)
    }

    async fn exchange(&self, request: &WarmUpRequest) -> Result<u16, BoxError> {
        let mut message = Request::new(Full::new(request.body.clone()));
        *message.method_mut() = request.method.clone();
        *message.uri_mut() =
            format!("http://{}{}", self.dialer.address, request.path).parse::<Uri>()?;
        message.headers_mut().extend(request.headers.iter().cloned());

        let (head, mut body) = self.client.request(message).await?.into_parts();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        Ok(head.status.as_u16())
    }
}
