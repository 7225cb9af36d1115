//! Authentication and authorization of users, agents and joining hosts.
//!
//! [`middleware`] checks every request against its row in [`rpc_policy`](crate::rpc_policy) before a service sees it.

mod audit_fields;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod blob_access;
pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod failure_limiter;
pub(crate) mod join_token;
pub(crate) mod login_codes;
pub(crate) mod middleware;
mod request_peek;
pub(crate) mod revocation;
mod split_prefix_body;
#[cfg(test)]
mod tests;
