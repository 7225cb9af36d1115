//! Integration tests of the gateway: readiness, traffic and rollback.

mod common;
mod readiness;
mod rollback;
mod traffic;
