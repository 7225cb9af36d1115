//! The coordinator's side of the agent protocol: enrolment, sessions, reports, logs, and requests that agents answer.
//!
//! Invariant: what a session holds in memory can be lost, because the agent reports it again.

pub mod callbacks;
pub mod capture_upload;
mod clone_detection;
pub mod connectivity;
pub mod context;
mod devices;
pub mod enrol;
pub mod exec_tunnel;
mod gateway_certificate;
pub mod hangs;
pub mod ingest;
pub mod input_lookup;
mod kept_files;
mod log_sealing;
pub mod logs;
pub mod lost_logs;
mod orphans;
pub mod predictions;
mod push;
mod repeated_hello;
mod report_stream;
mod request_usage;
mod secrets;
pub mod service;
mod takeover;
#[cfg(test)]
mod testing;
pub mod tracking_tunnel;
