//! Integration tests of the gateway: readiness, traffic and rollback.

mod capture;
mod common;
mod drain;
mod grpc;
mod headers;
mod health;
mod http1;
mod keys;
mod openai_address;
mod overload;
mod python_servers;
mod readiness;
mod relay;
mod replay;
mod restart;
mod rollback;
mod routing;
mod scaling;
mod shadow;
mod tokens;
mod traffic;
mod watch;
