//! Addresses for servers that cannot report which port they chose.

use std::net::{Ipv4Addr, SocketAddr};

pub use runyard_devcluster::reserve_address;

/// Returns a loopback address on which nothing listens, and which no other test gets for a minute.
///
/// # Panics
/// Panics if no port is free.
pub fn free_address() -> SocketAddr {
    reserve_address(Ipv4Addr::LOCALHOST.into()).expect("a free port")
}
