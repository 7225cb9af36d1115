//! What the coordinator's request handlers share, whether they serve gRPC, the web UI, MLflow clients or CI.
//!
//! Invariant: a request that has no row in [`rpc_policy`] is refused.
//!
//! | Modules | Step of a request |
//! |---|---|
//! | [`rpc_policy`], [`admission`], [`auth`] | Decide whether it reaches its handler |
//! | [`grpc_service!`] | Calls its handler |
//! | [`names`], [`projects`] | Resolve what it names |
//! | [`proposals`], [`new_version`] | Make its change at most once |
//! | [`grpc_status`], [`http_error`], [`event_view`] | Convert errors and events for its response |
//! | [`audit`], [`latency`], [`metrics`] | Record it |

pub mod admission;
pub mod audit;
pub mod auth;
pub mod event_view;
pub mod grpc_service;
pub mod grpc_status;
pub mod http_error;
pub mod latency;
pub mod metrics;
pub mod names;
pub mod new_version;
pub mod old_programs;
pub mod projects;
pub mod proposals;
pub mod rpc_policy;
