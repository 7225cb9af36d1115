//! Deployment settings: the command that serves a model, its readiness probe and its rollout.

use runyard_types::{DeploymentName, DurationMs};
use serde::{Deserialize, Serialize};

use crate::model::ModelRef;

/// A deployment that serves a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deploy {
    pub name: DeploymentName,
    pub model: ModelRef,
    /// The server command, which must listen on `$HOST:$PORT`. If empty, the command of the stage's
    /// image is used.
    pub run: String,
    /// The port on which the server listens inside a container with its own network. With `None`,
    /// the server uses the host's network and the port assigned to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    pub ready: Ready,
    pub replicas: u32,
    /// The canary step; `None` if all traffic moves at once.
    #[serde(default)]
    pub canary: Option<Canary>,
    #[serde(default)]
    pub protocol: Protocol,
    /// The drain timeout: how long in-flight requests and streams may take to finish.
    pub drain: DurationMs,
    /// How long the old revision is kept warm after the new one receives all traffic.
    pub keep_warm: DurationMs,
}

/// The readiness probe that a replica must pass before it receives traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// The HTTP path that returns 2xx when the server is ready.
    pub path: String,
    /// The timeout from start to readiness.
    pub within: DurationMs,
    /// A snapshot file of warm-up requests that must get the expected responses before any traffic
    /// is sent.
    #[serde(default)]
    pub warm_up: Option<String>,
}

/// The canary step of a rollout, in which a new revision receives part of the traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// The canary's traffic share in thousandths, from 1 to 999.
    pub weight_permille: u16,
    /// How long the canary is monitored at that share.
    pub hold: DurationMs,
}

/// The protocol between the gateway and the server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    #[default]
    Http,
}
