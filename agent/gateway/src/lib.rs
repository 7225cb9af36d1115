//! A reverse proxy for served models, with weighted routing, health checks, API keys, overload
//! protection, draining, canary monitoring and local rollback.
//!
//! A request for `/DEPLOYMENT/rest` is forwarded as `/rest` to a replica of one of the deployment's
//! revisions. The daemon supplies the revisions and their traffic shares ([`Gateway::set_routes`]).
//! The gateway probes which are ready, shifts traffic without failing requests, monitors responses
//! and rolls back automatically. A request for `/v1/…` goes to the deployment that its body names
//! (`openai_address`).
//!
//! A request passes `server`, `proxy` (with `routing` and `keys`), `retry`, `admission` and
//! `upstream`. Its response returns through `tracked_body`, which reports the outcome to `watch`.
//! If the deployment captures its traffic, `capture` follows the request along that path. `dial`
//! connects to a replica, through its `relay` if it is on another node.
//!
//! Invariant: on its own the gateway only rolls back, never forward, and it needs no coordinator to
//! do so. No client request reaches a revision before that revision has passed its readiness
//! checks.

mod admission;
mod answer_window;
mod body;
mod capture;
mod concurrency;
mod connection_pool;
mod connections;
mod decoder;
mod deployment;
mod dial;
mod drain;
mod exchange;
mod feedback;
mod gateway;
mod grpc;
mod handover;
mod headers;
mod health;
mod hold;
mod key_store;
mod keys;
mod latch;
mod latency_buckets;
mod max_forwards;
mod mirror;
mod model_field;
mod openai_address;
mod options;
mod outcome;
mod poll;
mod preflight;
mod probe;
mod proxy;
mod readiness;
mod recent_responses;
mod redirect;
mod relay;
mod replay;
mod replica;
mod request_body;
mod response;
mod retry;
mod revision;
mod rng;
mod rollback;
mod route;
mod route_store;
mod routing;
mod server;
mod server_start;
mod slots;
mod threads;
mod tokens;
mod tracked_body;
mod traffic_split;
mod upgrade;
mod upstream;
mod usage;
mod warm_up;
mod watch;
mod websocket;
mod whole_body;

pub use answer_window::RecentAnswers;
pub use capture::{CaptureSpools, SegmentUpload, SpoolName, UploadResult, remove_capture_spools};
pub use gateway::{Gateway, GatewayError};
pub use handover::ListenerSlot;
pub use health::{HealthTiming, ProbeFailure};
pub use latch::LatchError;
pub use latency_buckets::LATENCY_BUCKETS_MS;
pub use options::GatewayOptions;
pub use outcome::Outcomes;
pub use probe::probe_server;
pub use relay::serve_relay;
pub use replay::{ReplayAnswer, ReplayRequest, RevisionUnavailable};
pub use route::{
    RateLimit, ReadinessProbe, Replica, ReplicaPath, ReplicaReport, RevisionReport, Route,
    RouteKey, RouteRevision, WatchSignal,
};
pub use route_store::remove_stored_routes;
pub use server_start::StartProbePacing;
pub use tokens::TokenCounts;
pub use usage::Caller;
