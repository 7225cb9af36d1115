//! Real S3 servers on loopback, and a proxy that injects faults in front of them.

mod client;
mod launch;
mod message;
mod proxy;
mod server;

pub use proxy::{FaultProxy, ProxiedRequest, ProxyFaults};
pub use server::{S3Object, S3Server};
