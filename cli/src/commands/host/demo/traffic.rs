//! Sends requests to the deployed model, singly or as a steady stream with statistics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_support::error_chain;
use runyard_transport::task;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Requests per second.
pub(super) const REQUESTS_PER_SECOND: u32 = 50;
/// A request that takes longer counts as lost.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A response from the example's model server.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Prediction {
    pub(super) digits: Vec<u64>,
    /// The model version that responded.
    pub(super) version: String,
}

/// An HTTP client for one deployment.
#[derive(Debug, Clone)]
pub(super) struct PredictionClient {
    client: Client<HttpConnector, Full<Bytes>>,
    uri: http::Uri,
    body: Bytes,
}

/// Statistics of a stream of requests.
#[derive(Debug, Clone, Default)]
pub(super) struct TrafficStats {
    pub(super) sent: u64,
    /// Successful responses with the correct digits.
    pub(super) succeeded: u64,
    /// Responses with an error status.
    pub(super) error_responses: u64,
    /// Requests with no response or a wrong one.
    pub(super) lost_or_wrong: u64,
    /// Correct responses by model version.
    pub(super) succeeded_by_version: BTreeMap<String, u64>,
    /// When the first error status arrived. `last_error_at` is the latest.
    pub(super) first_error_at: Option<Instant>,
    pub(super) last_error_at: Option<Instant>,
    /// A description of the most recent lost request.
    pub(super) last_lost_reason: String,
}

/// Sends a steady stream of requests until it is finished or dropped.
#[derive(Debug)]
pub(super) struct TrafficGenerator {
    stop: CancellationToken,
    tracker: TaskTracker,
    stats: Arc<Mutex<TrafficStats>>,
}

enum RequestOutcome {
    Success(Prediction),
    ErrorStatus(u16),
    Lost(String),
}

impl PredictionClient {
    pub(super) fn new(gateway: SocketAddr, deployment: &str, body: String) -> Result<Self> {
        let uri = format!("http://{gateway}/{deployment}/predict");
        let uri = uri.parse().context(CliErrorKind::Internal, || format!("invalid URL `{uri}`"))?;
        let client = Client::builder(TokioExecutor::new()).build_http();
        Ok(Self { client, uri, body: body.into() })
    }

    pub(super) fn uri(&self) -> &http::Uri {
        &self.uri
    }

    /// Requests one prediction.
    pub(super) async fn predict(&self) -> Result<Prediction> {
        match self.send_request().await {
            RequestOutcome::Success(prediction) => Ok(prediction),
            RequestOutcome::ErrorStatus(status) => {
                Err(CliError::failed(format!("POST {} returned HTTP {status}", self.uri)))
            }
            RequestOutcome::Lost(reason) => {
                Err(CliError::failed(format!("POST {} failed: {reason}", self.uri)))
            }
        }
    }

    async fn send_request(&self) -> RequestOutcome {
        let mut request = http::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.uri.clone();
        let json = http::HeaderValue::from_static("application/json");
        request.headers_mut().insert(http::header::CONTENT_TYPE, json);

        let exchange = async {
            let response =
                self.client.request(request).await.map_err(|error| error_chain(&error))?;
            let status = response.status();
            let body = response
                .into_body()
                .collect()
                .await
                .map_err(|error| error_chain(&error))?
                .to_bytes();
            Ok::<_, String>((status, body))
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
            Err(_) => {
                RequestOutcome::Lost(format!("timed out after {} s", REQUEST_TIMEOUT.as_secs()))
            }
            Ok(Err(reason)) => RequestOutcome::Lost(reason),
            Ok(Ok((status, body))) if status.is_success() => match serde_json::from_slice(&body) {
                Ok(prediction) => RequestOutcome::Success(prediction),
                Err(error) => RequestOutcome::Lost(format!("invalid response: {error}")),
            },
            Ok(Ok((status, _))) => RequestOutcome::ErrorStatus(status.as_u16()),
        }
    }

    /// Starts sending `REQUESTS_PER_SECOND` requests per second.
    pub(super) fn start_traffic(&self) -> TrafficGenerator {
        let traffic = TrafficGenerator {
            stop: CancellationToken::new(),
            tracker: TaskTracker::new(),
            stats: Arc::default(),
        };

        let (predictor, stop) = (self.clone(), traffic.stop.clone());
        let (stats, tracker) = (Arc::clone(&traffic.stats), traffic.tracker.clone());
        let send_loop = async move {
            let mut ticker = tokio::time::interval(Duration::from_secs(1) / REQUESTS_PER_SECOND);
            loop {
                // Cancel-safe: a tick that is not consumed is not lost, and none is needed after
                // the stop.
                tokio::select! {
                    _ = ticker.tick() => {}
                    () = stop.cancelled() => return,
                }

                lock(&stats).sent += 1;
                let (predictor, stats) = (predictor.clone(), Arc::clone(&stats));
                drop(task::spawn(
                    "request",
                    tracker.track_future(async move {
                        let outcome = predictor.send_request().await;
                        lock(&stats).add(outcome);
                    }),
                ));
            }
        };
        drop(task::spawn("traffic", traffic.tracker.track_future(send_loop)));
        traffic
    }
}

impl TrafficGenerator {
    /// Returns the statistics so far.
    pub(super) fn stats(&self) -> TrafficStats {
        lock(&self.stats).clone()
    }

    /// Stops sending, waits for the outstanding responses and returns the statistics.
    pub(super) async fn finish(self) -> TrafficStats {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
        lock(&self.stats).clone()
    }
}

impl Drop for TrafficGenerator {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl TrafficStats {
    fn add(&mut self, outcome: RequestOutcome) {
        match outcome {
            RequestOutcome::Success(prediction)
                if prediction.digits == super::files::EXPECTED_DIGITS =>
            {
                self.succeeded += 1;
                *self.succeeded_by_version.entry(prediction.version).or_default() += 1;
            }
            RequestOutcome::Success(prediction) => {
                self.lost_or_wrong += 1;
                self.last_lost_reason =
                    format!("version {} predicted {:?}", prediction.version, prediction.digits);
            }
            RequestOutcome::ErrorStatus(_) => {
                self.error_responses += 1;
                let now = Instant::now();
                self.first_error_at.get_or_insert(now);
                self.last_error_at = Some(now);
            }
            RequestOutcome::Lost(reason) => {
                self.lost_or_wrong += 1;
                self.last_lost_reason = reason;
            }
        }
    }
}

fn lock(stats: &Mutex<TrafficStats>) -> std::sync::MutexGuard<'_, TrafficStats> {
    stats.lock().unwrap_or_else(PoisonError::into_inner)
}
