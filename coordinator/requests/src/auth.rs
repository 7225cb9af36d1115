//! Authentication and authorization of users, agents and joining hosts.
//!
//! [`middleware`] checks every request against its row in [`rpc_policy`](crate::rpc_policy) before a service sees it.

mod audit_fields;
pub mod authentication;
pub mod authorization;
pub mod blob_access;
pub mod captured_reads;
pub mod context;
pub mod credentials;
pub mod failure_limiter;
pub mod join_token;
pub mod login_codes;
pub mod middleware;
mod request_peek;
pub mod revocation;
mod split_prefix_body;
