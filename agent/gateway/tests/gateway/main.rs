//! Integration tests of the gateway: readiness, traffic and rollback.

mod common;
mod python_servers;
mod readiness;
mod rollback;
mod traffic;
