//! A reverse proxy for served models, with weighted routing, readiness probes, draining, canary
//! monitoring and local rollback.
//!
//! A request for `/DEPLOYMENT/rest` is forwarded as `/rest` to a replica of one of the deployment's
//! revisions. The daemon supplies the revisions and their traffic shares ([`Gateway::set_routes`]).
//! The gateway probes which are ready, shifts traffic without failing requests, monitors errors and
//! rolls back automatically.
//!
//! Invariant: on its own the gateway only rolls back, never forward, and it needs no coordinator to
//! do so. No client request reaches a revision before that revision has passed its readiness
//! checks.

mod body;
mod canary;
mod deployment;
mod exchange;
mod feedback;
mod gateway;
mod headers;
mod latch;
mod proxy;
mod readiness;
mod redirect;
mod replica;
mod response;
mod revision;
mod rollback;
mod route;
mod server;
mod traffic_split;
mod upgrade;
mod warm_up;

pub use gateway::{Gateway, GatewayError, GatewayOptions};
pub use latch::LatchError;
pub use revision::LATENCY_BUCKETS_MS;
pub use route::{ReadinessProbe, Replica, RevisionReport, Route, RouteRevision};
