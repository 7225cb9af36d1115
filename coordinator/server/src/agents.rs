//! The coordinator's side of the agent protocol: enrolment, sessions, reports, logs, and requests that agents answer.

pub(crate) mod callbacks;
pub(crate) mod capture_upload;
mod clone_detection;
pub(crate) mod connectivity;
pub(crate) mod context;
mod devices;
pub(crate) mod enrol;
pub(crate) mod exec_tunnel;
mod gateway_certificate;
pub(crate) mod hangs;
pub(crate) mod ingest;
pub(crate) mod input_lookup;
mod kept_files;
mod log_sealing;
pub(crate) mod logs;
pub(crate) mod lost_logs;
mod orphans;
mod push;
mod secrets;
pub(crate) mod service;
mod takeover;
pub(crate) mod tracking_tunnel;
