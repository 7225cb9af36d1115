//! Settings of a deployment that the pipeline file, the replicated state and the gateway share.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::units::DurationMs;

/// The protocol between the gateway and the server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    #[default]
    Http,
    Grpc,
    /// A worker that takes no requests, such as a queue consumer. Gateways do not route to it.
    None,
}

/// How gateways route and limit a revision's requests. `None` selects the gateway's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficSettings {
    /// Host names that select the deployment, in lower case and without a port.
    pub hosts: Vec<String>,
    /// The request header, in lower case, whose value keeps a user on one revision.
    pub sticky_header: Option<String>,
    /// How long a replica may take to start its response.
    pub timeout: Option<DurationMs>,
    /// The longest pause within a response body.
    pub stream_timeout: Option<DurationMs>,
    /// The most requests that one gateway has in flight to one replica.
    pub max_concurrency: Option<u32>,
    /// The most requests that wait at one gateway for a replica.
    pub max_queue: Option<u32>,
    /// How long a request may wait for a busy replica.
    pub queue_timeout: Option<DurationMs>,
    /// A POST or PATCH may be sent again although a replica may have read it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retry_post: bool,
    /// The `model` that the server expects, if that is not the deployment's name. JSON needs no
    /// escapes for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_name: Option<String>,
}

/// What gateways compare between a revision and its predecessor, in addition to errors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchSettings {
    /// The time to the end of the response.
    pub latency: Option<LatencyWatch>,
    /// The time to the first byte of the response body.
    pub first_byte: Option<LatencyWatch>,
    pub feedback: Option<FeedbackWatch>,
    /// No rollout waits for scores, and without `feedback` they are ignored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_feedback_optional: bool,
    pub fields: Vec<FieldWatch>,
    /// The probability, in thousandths, that any test ever raises an alarm for a revision that
    /// behaves like its predecessor.
    pub false_alarm_permille: u16,
    pub on_alarm: OnAlarm,
    /// The least time between two alarms of a revision, and between two runs that alarms start.
    pub cool_down: DurationMs,
    /// For how long after its first request a replica's times are not compared. `None` selects a
    /// default that depends on the rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm_up: Option<DurationMs>,
    /// On by default, but like `drift` it has an effect only while traffic is captured.
    #[serde(skip_serializing_if = "is_on_with_defaults")]
    pub quality: Option<QualityWatch>,
    #[serde(skip_serializing_if = "is_on_with_defaults")]
    pub drift: Option<DriftWatch>,
}

impl Default for WatchSettings {
    fn default() -> Self {
        Self {
            latency: None,
            first_byte: None,
            feedback: None,
            is_feedback_optional: false,
            fields: Vec::new(),
            false_alarm_permille: 10,
            on_alarm: OnAlarm::Notify,
            cool_down: DurationMs(24 * 3_600_000),
            warm_up: None,
            quality: Some(QualityWatch::default()),
            drift: Some(DriftWatch::default()),
        }
    }
}

impl WatchSettings {
    /// Returns whether a score of 0 or less is a failed request, as it is by default before version
    /// 3 of the pipeline file.
    pub fn counts_scores_as_errors(&self) -> bool {
        self.feedback.is_none() && !self.is_feedback_optional
    }

    /// Returns `feedback` as gateways apply it. A file that lacks the key has stated no tolerance,
    /// whichever release has read it.
    pub fn effective_feedback(&self) -> Option<FeedbackWatch> {
        let feedback = self.feedback?;
        let is_tolerance_assumed = feedback.is_tolerance_assumed || self.is_feedback_optional;
        Some(FeedbackWatch { is_tolerance_assumed, ..feedback })
    }

    pub fn drift_window(&self) -> Option<DurationMs> {
        self.drift.as_ref()?.window
    }

    /// Returns whether `quality` or `drift` differs from its default.
    pub fn has_live_settings(&self) -> bool {
        !is_on_with_defaults(&self.quality) || !is_on_with_defaults(&self.drift)
    }
}

fn is_on_with_defaults<T: Default + PartialEq>(signal: &Option<T>) -> bool {
    *signal == Some(T::default())
}

/// Raises an alarm if a metric of the model's gate has fallen on labelled traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct QualityWatch {
    /// The accepted fall of every metric, in its unit. `None` selects the gate's margins.
    pub margin: Option<f64>,
}

// The parser accepts only finite margins.
impl Eq for QualityWatch {}

/// Raises an alarm if a field of the requests differs from the model's training data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriftWatch {
    /// The share of a column that may change, in thousandths.
    pub tolerance_permille: u16,
    /// The fields that are not compared.
    pub ignore: Vec<String>,
    /// The span of the requests that are compared. `None` selects a number of the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<DurationMs>,
}

impl Default for DriftWatch {
    fn default() -> Self {
        Self { tolerance_permille: 100, ignore: Vec::new(), window: None }
    }
}

/// Raises an alarm if a quantile of the response times exceeds the old revision's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyWatch {
    /// From 500 (the median) to 990.
    pub quantile_permille: u16,
    /// The accepted slowdown, in thousandths of the old revision's time.
    pub tolerance_permille: u32,
}

impl Default for LatencyWatch {
    fn default() -> Self {
        Self { quantile_permille: 950, tolerance_permille: 200 }
    }
}

/// Raises an alarm if feedback scores are lower than the old revision's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedbackWatch {
    /// The accepted rise in the share of scores at or below any one value, in thousandths.
    pub tolerance_permille: u16,
    /// The file has `feedback` without a `tolerance`, so a rare rate is also judged relative to its
    /// size. Up to release 0.5.0, this was stored like a stated 2%.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tolerance_assumed: bool,
}

impl FeedbackWatch {
    /// Returns the settings for a tolerance that the user has stated.
    pub fn with_tolerance(tolerance_permille: u16) -> Self {
        Self { tolerance_permille, is_tolerance_assumed: false }
    }
}

impl Default for FeedbackWatch {
    fn default() -> Self {
        Self { tolerance_permille: 20, is_tolerance_assumed: true }
    }
}

/// Raises an alarm if the distribution of a field in JSON responses differs from the old revision's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldWatch {
    /// Object keys and array indexes, separated by dots: `choices.0.finish_reason`.
    pub path: String,
    /// The accepted change in the share of one label, or of the numbers below one value, in
    /// thousandths.
    pub tolerance_permille: u16,
}

impl FieldWatch {
    pub const TOLERANCE_DEFAULT: u16 = 50;
}

/// What follows an alarm once the previous revision has stopped, so that traffic cannot simply move
/// back to it. Every choice sends a notification.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnAlarm {
    #[default]
    Notify,
    /// Restart the last good revision.
    Rollback,
    /// Start the pipeline that deployed the revision again.
    Run,
}

/// The start of each API key that the CLI generates.
pub const API_KEY_PREFIX: &str = "ryk_";
/// Separates a deployment from an API key in the first segment of a URL's path.
pub const URL_KEY_SEPARATOR: char = '~';

/// Returns whether other hosts can reach a gateway that listens on `IP:PORT`. Its `url`, which may be
/// empty, can be that of a proxy.
pub fn is_gateway_exposed(listen: &str, url: &str) -> bool {
    let is_loopback = |ip: IpAddr| ip.to_canonical().is_loopback();
    let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };

    let is_local_url = url.is_empty()
        || host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(is_loopback));
    !(is_local_url && listen.parse::<SocketAddr>().is_ok_and(|it| is_loopback(it.ip())))
}

/// Counts of the requests that replicas have answered, and of the tokens that they have reported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    pub requests: u64,
    pub prompt_tokens: u64,
    pub completion_tokens: u64,
    /// The successful completions and embeddings whose tokens are unknown.
    pub uncounted_answers: u64,
}

impl std::ops::AddAssign for RequestCounts {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.prompt_tokens = self.prompt_tokens.saturating_add(other.prompt_tokens);
        self.completion_tokens = self.completion_tokens.saturating_add(other.completion_tokens);
        self.uncounted_answers = self.uncounted_answers.saturating_add(other.uncounted_answers);
    }
}
