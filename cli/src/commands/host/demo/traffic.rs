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
use runyard_transport::task;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Requests per second.
pub(super) const RATE: u32 = 50;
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
    pub(super) answered: u64,
    /// Responses with an error status.
    pub(super) errors: u64,
    /// Requests with no response or a wrong one.
    pub(super) lost: u64,
    /// Correct responses by model version.
    pub(super) versions: BTreeMap<String, u64>,
    /// When the first error status arrived. `error_last` is the latest.
    pub(super) error_first: Option<Instant>,
    pub(super) error_last: Option<Instant>,
    /// A description of the most recent lost request.
    pub(super) note: String,
}

/// Sends a steady stream of requests until it is finished or dropped.
#[derive(Debug)]
pub(super) struct TrafficGenerator {
    stop: CancellationToken,
    tracker: TaskTracker,
    tally: Arc<Mutex<TrafficStats>>,
}

enum RequestOutcome {
    Good(Prediction),
    Status(u16),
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
    pub(super) async fn ask(&self) -> Result<Prediction> {
        match self.outcome().await {
            RequestOutcome::Good(prediction) => Ok(prediction),
            RequestOutcome::Status(status) => {
                Err(CliError::failed(format!("POST {} returned HTTP {status}", self.uri)))
            }
            RequestOutcome::Lost(why) => {
                Err(CliError::failed(format!("POST {} failed: {why}", self.uri)))
            }
        }
    }

    async fn outcome(&self) -> RequestOutcome {
        let mut request = http::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.uri.clone();
        let json = http::HeaderValue::from_static("application/json");
        request.headers_mut().insert(http::header::CONTENT_TYPE, json);
        let exchange = async {
            let answer = self.client.request(request).await.map_err(|error| chain(&error))?;
            let status = answer.status();
            let body =
                answer.into_body().collect().await.map_err(|error| chain(&error))?.to_bytes();
            Ok::<_, String>((status, body))
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
            Err(_) => {
                RequestOutcome::Lost(format!("timed out after {} s", REQUEST_TIMEOUT.as_secs()))
            }
            Ok(Err(why)) => RequestOutcome::Lost(why),
            Ok(Ok((status, body))) if status.is_success() => match serde_json::from_slice(&body) {
                Ok(prediction) => RequestOutcome::Good(prediction),
                Err(error) => RequestOutcome::Lost(format!("invalid response: {error}")),
            },
            Ok(Ok((status, _))) => RequestOutcome::Status(status.as_u16()),
        }
    }

    /// Starts sending `RATE` requests per second.
    pub(super) fn stream(&self) -> TrafficGenerator {
        let traffic = TrafficGenerator {
            stop: CancellationToken::new(),
            tracker: TaskTracker::new(),
            tally: Arc::default(),
        };
        let (asker, stop) = (self.clone(), traffic.stop.clone());
        let (tally, tracker) = (Arc::clone(&traffic.tally), traffic.tracker.clone());
        let stream = async move {
            let mut beat = tokio::time::interval(Duration::from_secs(1) / RATE);
            loop {
                // Cancel-safe: a tick that is not consumed is not lost, and none is needed after
                // the stop.
                tokio::select! {
                    _ = beat.tick() => {}
                    () = stop.cancelled() => return,
                }
                lock(&tally).sent += 1;
                let (asker, tally) = (asker.clone(), Arc::clone(&tally));
                drop(task::spawn(
                    "request",
                    tracker.track_future(async move {
                        let outcome = asker.outcome().await;
                        lock(&tally).add(outcome);
                    }),
                ));
            }
        };
        drop(task::spawn("traffic", traffic.tracker.track_future(stream)));
        traffic
    }
}

impl TrafficGenerator {
    /// Returns the statistics so far.
    pub(super) fn now(&self) -> TrafficStats {
        lock(&self.tally).clone()
    }

    /// Stops sending, waits for the outstanding responses and returns the statistics.
    pub(super) async fn finish(self) -> TrafficStats {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
        lock(&self.tally).clone()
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
            RequestOutcome::Good(prediction) if prediction.digits == super::files::DIGITS => {
                self.answered += 1;
                *self.versions.entry(prediction.version).or_default() += 1;
            }
            RequestOutcome::Good(prediction) => {
                self.lost += 1;
                self.note =
                    format!("version {} predicted {:?}", prediction.version, prediction.digits);
            }
            RequestOutcome::Status(_) => {
                self.errors += 1;
                let now = Instant::now();
                self.error_first.get_or_insert(now);
                self.error_last = Some(now);
            }
            RequestOutcome::Lost(why) => {
                self.lost += 1;
                self.note = why;
            }
        }
    }
}

fn lock(tally: &Mutex<TrafficStats>) -> std::sync::MutexGuard<'_, TrafficStats> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}
